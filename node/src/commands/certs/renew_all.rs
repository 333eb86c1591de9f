//! `meshkit-node certs renew-all`: finds all nodes and the witness from any one node, and renews their certificates.
//!
//! Each host proves in the TLS handshake that it has the key of a certificate from this CA. The command signs that key
//! and its names again. So no private key leaves its machine, and neither a token nor a quorum is needed.

use std::collections::{BTreeMap, BTreeSet};

use api_input::validity;
use futures::future::join_all;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use super::{CaFiles, validate_id};
use crate::certs::authority::Authority;
use crate::certs::identity::{self, Identity};
use crate::certs::issue;
use crate::commands::printing::{eprintln, println};
use crate::config::address::host_and_port;
use crate::exit::{Exit, Failure};
use crate::machine::clock;
use crate::running::credentials::protocol::{self, CALL_TIMEOUT, Report, Request};
use crate::running::tls::{RenewerDial, expiry};

/// The port of an endpoint that names none: the default of `api.listen`.
const DEFAULT_PORT: u16 = 7401;
/// Maximum number of addresses that one run calls.
const ADDRESSES_MAX: usize = 1_024;

/// Arguments of `certs renew-all`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    ca: CaFiles,
    /// The mesh's id.
    #[arg(long)]
    mesh: String,
    /// The API address of any node, as HOST or HOST:PORT. Separate several with commas, in case one is down.
    #[arg(long, required = true, value_delimiter = ',', value_parser = parse_endpoint)]
    endpoints: Vec<String>,
    /// Days until the certificates expire; never later than the CA.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

fn parse_endpoint(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    let address = if api_input::address::is_ipv6(bare) {
        format!("[{bare}]:{DEFAULT_PORT}")
    } else if bare.ends_with(']') || !bare.contains(':') {
        format!("{bare}:{DEFAULT_PORT}")
    } else {
        bare.to_owned()
    };
    host_and_port(&address)?;
    Ok(address)
}

/// Renews every host that can be reached, and prints a line for each.
///
/// # Errors
/// A host was missed. The others are renewed all the same.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let ca = options.ca.load()?;
    let dial = RenewerDial::new(&ca, validate_id("mesh", &options.mesh)?);
    let dial = dial.map_err(|error| Failure::new(Exit::Config, format!("cannot use the CA: {error}")))?;

    let found = FoundHosts::search(&dial, &options.endpoints).await;
    let mut missed = found.absent();
    let mut renewed = 0;
    for (name, host) in &found.hosts {
        match renew(&dial, &ca, &found, host, options.days).await {
            Ok(expires_s) => {
                println!("renewed {name} at {} until {}", host.address, validity::date(expires_s));
                renewed += 1;
            }
            Err(why) => drop(missed.insert(name.clone(), format!("{}: {why}", host.address))),
        }
    }

    for (name, why) in &missed {
        eprintln!("missed {name}: {why}");
    }
    if missed.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(missed.into_keys()).join(", ");
    let message = format!("renewed {renewed}, but missed {names}. Remove the cause, and run this command again");
    Err(Failure::new(Exit::Failed, message))
}

/// Renews one host. Returns the new expiry, in seconds since 1970.
async fn renew(dial: &RenewerDial, ca: &Authority, found: &FoundHosts, host: &Host, days: u32) -> Result<u64, String> {
    found.check_current(host)?;
    let certificate = issue::extend(ca, &host.leaf, days).map_err(|error| error.to_string())?;
    let chain = api_input::pem::certificates(certificate.as_bytes()).map_err(|problem| problem.to_string())?;
    let expires_s = expiry::not_after(chain.first().ok_or("the CA signed nothing")?)?.as_secs();

    call(dial, &host.address, &Request::Install { certificate }).await?;

    if expires_s + 3_600 < clock::wall().as_secs() + u64::from(days) * 86_400 {
        eprintln!(
            "warning: the CA ends the certificate of {} early: replace the CA",
            host.identity.host_name()
        );
    }
    if matches!(host.identity, Identity::Witness { .. }) {
        record_witness(dial, found, expires_s).await?;
    }
    Ok(expires_s)
}

/// Has the first node that can record the witness's renewal in its cluster's trail.
async fn record_witness(dial: &RenewerDial, found: &FoundHosts, expires_s: u64) -> Result<(), String> {
    for node in found.hosts.values().filter(|host| host.cluster().is_some()) {
        let answer = call(dial, &node.address, &Request::RecordWitness { expires_s }).await;
        if answer.is_ok() {
            return Ok(());
        }
    }
    Err("it is renewed, but no node could record that".to_owned())
}

/// A node or the witness, as it answered.
struct Host {
    address: String,
    identity: Identity,
    leaf: CertificateDer<'static>,
    report: Report,
}

impl Host {
    fn cluster(&self) -> Option<&str> {
        match &self.identity {
            Identity::Node { cluster, .. } => Some(cluster),
            _ => None,
        }
    }
}

async fn call(dial: &RenewerDial, address: &str, request: &Request) -> Result<Host, String> {
    let exchange = async {
        let (stream, leaf) = dial.dial(address).await?;
        let identity = Identity::parse(&identity::spiffe_id(&leaf)?).ok_or("its certificate names no host")?;
        Ok(Host {
            address: address.to_owned(),
            identity,
            leaf,
            report: protocol::call(stream, request).await?,
        })
    };
    let answer = timeout(CALL_TIMEOUT, exchange).await;
    answer.unwrap_or_else(|_| Err(format!("no response within {} s", CALL_TIMEOUT.as_secs())))
}

/// The result of calling the endpoints, and every address that an answer names.
#[derive(Default)]
struct FoundHosts {
    /// By name.
    hosts: BTreeMap<String, Host>,
    /// The errors, by address.
    silent: BTreeMap<String, String>,
}

impl FoundHosts {
    async fn search(dial: &RenewerDial, endpoints: &[String]) -> Self {
        let mut found = Self::default();
        let mut called = BTreeSet::new();
        let mut next = BTreeSet::from_iter(endpoints.iter().cloned());
        while !next.is_empty() && called.len() + next.len() <= ADDRESSES_MAX {
            let answers = join_all(next.iter().map(|address| call(dial, address, &Request::Report))).await;
            for (address, answer) in next.iter().zip(answers) {
                match answer {
                    // A host's later address comes from its cluster, so it replaces one that the operator gave.
                    Ok(host) => drop(found.hosts.insert(host.identity.host_name(), host)),
                    Err(why) => drop(found.silent.insert(address.clone(), why)),
                }
            }

            called.append(&mut next);
            for (_, report) in found.reports() {
                let named = report.member_addresses().chain(report.remote_addresses());
                next.extend(named.filter(|address| !called.contains(*address)).cloned());
            }
        }
        found
    }

    /// Returns each node's cluster and report.
    fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        self.hosts
            .values()
            .filter_map(|host| Some((host.cluster()?, &host.report)))
    }

    /// Returns the hosts and whole clusters that should exist but did not answer, each with the reason.
    fn absent(&self) -> BTreeMap<String, String> {
        let mut absent = BTreeMap::new();
        for (cluster, report) in self.reports() {
            for (node, member) in &report.members {
                let name = format!("{cluster}/{node}");
                if !self.hosts.contains_key(&name) && !self.is_removed(cluster, *node) {
                    absent.insert(name, self.describe_silence([&member.address]));
                }
            }
            for (other, addresses) in &report.clusters {
                if self.reports().all(|(reporting, _)| reporting != other) {
                    absent.insert(format!("cluster {other}"), self.describe_silence(addresses));
                }
            }
            if report.witness.is_some() && !self.hosts.contains_key("witness") {
                absent.insert("witness".to_owned(), self.describe_silence(&report.witness));
            }
        }

        if self.reports().all(|(_, report)| report.members.is_empty()) {
            let mut why = "no endpoint lists them".to_owned();
            if !self.silent.is_empty() {
                why = format!("{why}: {}", self.describe_silence(self.silent.keys()));
            }
            absent.insert("the nodes".to_owned(), why);
        }
        absent
    }

    fn describe_silence<'a>(&self, addresses: impl IntoIterator<Item = &'a String>) -> String {
        let reasons = BTreeSet::from_iter(addresses).into_iter().map(|address| {
            let why = self.silent.get(address);
            format!(
                "{address}: {}",
                why.map_or("the host there does not report as this one", String::as_str)
            )
        });
        Vec::from_iter(reasons).join("; ")
    }

    fn is_removed(&self, cluster: &str, node: u64) -> bool {
        self.reports()
            .any(|(reporting, report)| reporting == cluster && report.removed.contains(&node))
    }

    /// Refuses a node that its cluster has removed, or whose key it has replaced.
    fn check_current(&self, host: &Host) -> Result<(), String> {
        let Identity::Node { cluster, node, .. } = &host.identity else {
            return Ok(());
        };
        if self.is_removed(cluster, *node) {
            return Err("its cluster has removed it: stop it".to_owned());
        }

        let presented = expiry::member_key(&host.leaf)?;
        let of_cluster = self.reports().filter(|(reporting, _)| reporting == cluster);
        let mut recorded = of_cluster.filter_map(|(_, report)| report.members.get(node)?.key.as_ref());
        if recorded.any(|key| !key.accepts(&presented)) {
            return Err(
                "its key was replaced by a later one: give it a new key with `meshkit-node certs node`".to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_may_omit_its_scheme_and_its_port() {
        for (given, address) in [
            ("a.example.com", "a.example.com:7401"),
            ("https://a.example.com:8000/", "a.example.com:8000"),
            ("::1", "[::1]:7401"),
            ("[::1]", "[::1]:7401"),
            ("[::1]:8000", "[::1]:8000"),
        ] {
            assert_eq!(parse_endpoint(given).as_deref(), Ok(address));
        }
        assert!(parse_endpoint("http://a:1").is_err() && parse_endpoint("").is_err());
    }
}
