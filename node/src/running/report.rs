//! The node's diagnostic report: configuration, disk, certificates and recent log lines.
//!
//! The report never contains a key or a token. Key files are not opened, and the configuration has only their paths.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api_server::ports::{Inspect, LogLevel, Section};
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::VERSION;
use crate::config::{Config, print};
use crate::running::tls::Certificates;
use crate::telemetry::logs::Levels;

const CONFIG_BYTES_MAX: usize = 64 << 10;
const DISK_BYTES_MAX: usize = 64 << 10;
const CERTIFICATES_BYTES_MAX: usize = 256 << 10;
const PROCESS_BYTES_MAX: usize = 16 << 10;
/// The size of the in-memory log buffer.
const LOG_BYTES_MAX: usize = 1 << 20;

/// Maximum number of files that are counted. The report marks a larger directory as partly unread.
const FILES_MAX: usize = 100_000;
/// Maximum number of certificates described per file.
const CERTIFICATES_MAX: usize = 64;

/// Builds the report.
pub struct Reporter {
    /// The configuration at startup, without later reloads.
    pub config: Config,
    /// The certificates in use.
    pub certificates: Arc<Certificates>,
    /// The log levels and recent lines.
    pub levels: Levels,
    /// When the process started.
    pub started: SystemTime,
}

impl Inspect for Reporter {
    fn sections(&self) -> Vec<Section> {
        let (log, is_truncated) = self.levels.lines();
        let mut log = Section::tail("log.txt", log, LOG_BYTES_MAX);
        log.truncated |= is_truncated;
        let pretty = |value: &Value| format!("{value:#}\n");
        vec![
            Section::head("process.json", pretty(&self.process()), PROCESS_BYTES_MAX),
            Section::head("config.toml", print::minimal(&self.config), CONFIG_BYTES_MAX),
            Section::head(
                "disk.json",
                pretty(&describe_disk(&self.config.node.data_dir)),
                DISK_BYTES_MAX,
            ),
            Section::head(
                "certificates.json",
                pretty(&self.certificates()),
                CERTIFICATES_BYTES_MAX,
            ),
            log,
        ]
    }

    fn log_level(&self, change: Option<(&str, Duration)>) -> Result<LogLevel, String> {
        self.levels.set(change)
    }
}

impl Reporter {
    fn process(&self) -> Value {
        let (filter, until) = self.levels.active_filter();
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let open_files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let status_field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.map(|value| value.trim_start_matches(':').trim().to_owned())
        };
        json!({
            "version": VERSION,
            "pid": std::process::id(),
            "startedAt": unix_s(self.started),
            "now": unix_s(SystemTime::now()),
            "log": { "filter": filter, "until": until.map(unix_s) },
            "memory": { "rss": status_field("VmRSS"), "peak": status_field("VmHWM") },
            "threads": status_field("Threads"),
            "openFiles": fs::read_dir("/proc/self/fd").map(Iterator::count).ok(),
            "openFilesLimit": open_files.and_then(|limits| limits.split_whitespace().next()),
        })
    }

    fn certificates(&self) -> Value {
        let tls = &self.config.tls;
        let in_use = self.certificates.expiries().into_iter().map(|expiry| {
            json!({ "of": expiry.kind.as_str(), "fingerprint": expiry.fingerprint, "notAfter": expiry.unix_s() })
        });
        json!({
            "inUse": in_use.collect::<Vec<_>>(),
            "certFile": describe_certificates(&tls.cert_file),
            "caFile": describe_certificates(&tls.ca_file),
            // Report only the metadata: the content is secret.
            "keyFile": describe_file(&tls.key_file),
        })
    }
}

fn unix_s(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

fn describe_file(path: &Path) -> Value {
    match fs::metadata(path) {
        Ok(metadata) => json!({
            "path": path.display().to_string(),
            "mode": format!("{:o}", metadata.mode() & 0o7777),
            "user": metadata.uid(),
            "changedAt": metadata.mtime(),
        }),
        Err(error) => json!({ "path": path.display().to_string(), "error": error.to_string() }),
    }
}

/// Describes the certificates that a PEM file currently holds.
fn describe_certificates(path: &Path) -> Value {
    let mut report = describe_file(path);
    let parsed = fs::read(path)
        .map_err(|error| error.to_string())
        .and_then(|file| api_input::pem::certificates(&file).map_err(|problem| problem.to_string()));
    match parsed {
        Ok(certificates) => {
            let certificates = certificates.iter().take(CERTIFICATES_MAX);
            report["certificates"] = certificates.map(|der| describe_certificate(der)).collect();
        }
        Err(why) => {
            report["certificates"] = json!([]);
            report["error"] = why.into();
        }
    }
    report
}

fn describe_certificate(der: &[u8]) -> Value {
    let hash = digest(&SHA256, der);
    let fingerprint: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let Ok((_, parsed)) = X509Certificate::from_der(der) else {
        return json!({ "sha256": fingerprint, "error": "not a certificate" });
    };
    let names = parsed.subject_alternative_name().ok().flatten();
    let names = names.map(|names| names.value.general_names.iter().map(format_name).collect::<Vec<_>>());
    json!({
        "subject": parsed.subject().to_string(),
        "issuer": parsed.issuer().to_string(),
        "serial": parsed.raw_serial_as_string(),
        "names": names.unwrap_or_default(),
        "notBefore": parsed.validity().not_before.timestamp(),
        "notAfter": parsed.validity().not_after.timestamp(),
        "authority": parsed.is_ca(),
        "sha256": fingerprint,
    })
}

fn format_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::IPAddress([a, b, c, d]) => format!("{a}.{b}.{c}.{d}"),
        GeneralName::IPAddress(bytes) => match <[u8; 16]>::try_from(*bytes) {
            Ok(bytes) => std::net::Ipv6Addr::from(bytes).to_string(),
            Err(_) => "invalid IP address".to_owned(),
        },
        GeneralName::DNSName(text) | GeneralName::URI(text) | GeneralName::RFC822Name(text) => (*text).to_owned(),
        other => other.to_string(),
    }
}

/// Describes the size of the data directory, and the free space of its file system.
fn describe_disk(directory: &Path) -> Value {
    let mut parts = serde_json::Map::new();
    match fs::read_dir(directory) {
        Ok(entries) => {
            let mut budget = FILES_MAX;
            for entry in entries.flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                parts.insert(name, measure_size(entry.path(), &mut budget));
            }
        }
        Err(error) => drop(parts.insert("error".to_owned(), error.to_string().into())),
    }
    let file_system = match rustix::fs::statvfs(directory) {
        Ok(stats) => json!({
            "bytes": stats.f_blocks.saturating_mul(stats.f_frsize),
            "freeBytes": stats.f_bavail.saturating_mul(stats.f_frsize),
            "files": stats.f_files,
            "freeFiles": stats.f_favail,
        }),
        Err(error) => json!({ "error": error.to_string() }),
    };
    json!({
        "directory": directory.display().to_string(),
        "parts": parts,
        "fileSystem": file_system,
    })
}

/// Counts the files and bytes under a path. Does not follow links.
fn measure_size(path: PathBuf, budget: &mut usize) -> Value {
    let (mut files, mut bytes, mut unread) = (0_u64, 0_u64, 0_u64);
    let mut pending = vec![path];
    while let Some(path) = pending.pop() {
        let Some(rest) = budget.checked_sub(1) else {
            unread += 1;
            break;
        };
        *budget = rest;
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.flatten().take(FILES_MAX).map(|entry| entry.path())),
                Err(_) => unread += 1,
            },
            Ok(metadata) => (files, bytes) = (files + 1, bytes.saturating_add(metadata.len())),
            // The file is unreadable, or the store has deleted it in the meantime.
            Err(_) => unread += 1,
        }
    }
    json!({ "files": files, "bytes": bytes, "unread": unread })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_measured() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        fs::create_dir_all(path.join("log/deeper")).unwrap();
        fs::write(path.join("log/one"), [0; 100]).unwrap();
        fs::write(path.join("log/deeper/two"), [0; 23]).unwrap();
        fs::write(path.join("LOCK"), "").unwrap();
        let report = describe_disk(path);
        assert_eq!(report["parts"]["log"], json!({ "files": 2, "bytes": 123, "unread": 0 }));
        assert_eq!(report["parts"]["LOCK"], json!({ "files": 1, "bytes": 0, "unread": 0 }));
        assert!(report["fileSystem"]["freeBytes"].as_u64().unwrap() > 0);
        let report = describe_disk(&path.join("nowhere"));
        assert!(report["parts"]["error"].is_string() && report["fileSystem"]["error"].is_string());
    }

    #[test]
    fn private_key_in_certificate_file_is_not_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("wrong.crt");
        fs::write(
            &path,
            "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n",
        )
        .unwrap();
        let report = describe_certificates(&path).to_string();
        assert!(
            !report.contains("c2VjcmV0") && report.contains("\"certificates\":[]"),
            "{report}"
        );
        let report = describe_certificates(&directory.path().join("none")).to_string();
        assert!(report.contains("error"), "{report}");
    }
}
