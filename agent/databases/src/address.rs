//! The URL of a store, and the way in which this process and Litestream reach it.

use std::{collections::BTreeMap, env, fs, path::PathBuf, sync::Arc, time::Duration};

use api_client::{Error, Result};
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::profile;

const EXAMPLES: &str =
    "write s3://BUCKET/PREFIX, s3://BUCKET/PREFIX?endpoint=https://HOST&region=NAME, or file:///FOLDER";
/// A call is repeated for this long, so that it fails with its cause before a deadline ends it.
const RETRY_FOR: Duration = Duration::from_millis(2_500);

/// The variable that names a file with the authorities of a store's certificate.
pub(crate) const AUTHORITIES: &str = "AWS_CA_BUNDLE";

pub(crate) fn authorities_file() -> Option<PathBuf> {
    std::path::absolute(env::var_os(AUTHORITIES)?).ok()
}

/// Returns true if a variable of the environment may give access to the store. The service must not get it.
#[must_use]
pub fn is_credential_variable(name: &str) -> bool {
    name.starts_with("AWS_") || name.starts_with("LITESTREAM_")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Folder(PathBuf),
    Bucket(Bucket),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bucket {
    name: String,
    prefix: Path,
    endpoint: Option<String>,
    region: String,
}

impl Address {
    /// Reads a URL. The environment and AWS's profile add what it leaves out.
    pub fn parse(url: &str) -> Result<Self> {
        let profile = profile::read();
        let setting = |variables: &[&str], name: &str| {
            let mut values = variables.iter().filter_map(|variable| env::var(variable).ok());
            values.find(|value| !value.is_empty()).or(profile.get(name).cloned())
        };
        let endpoint = setting(
            &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
            "endpoint_url",
        );
        let region = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region");

        // The message must not repeat the URL, which may have a secret by mistake.
        Self::with_defaults(url.trim(), endpoint, region)
            .map_err(|why| Error::invalid(format!("cannot use the store's URL: {why}"), EXAMPLES))
    }

    fn with_defaults(
        url: &str,
        mut endpoint: Option<String>,
        mut region: Option<String>,
    ) -> std::result::Result<Self, &'static str> {
        if let Some(path) = url.strip_prefix("file://") {
            let path = std::path::absolute(decode(path)).map_err(|_| "it names no folder")?;
            return Ok(Self::Folder(path));
        }

        let rest = url
            .strip_prefix("s3://")
            .ok_or("it begins with neither s3:// nor file://")?;
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=') {
                Some(("endpoint", value)) => endpoint = Some(decode(value)),
                Some(("region", value)) => region = Some(decode(value)),
                Some(_) | None => return Err("it has another parameter than endpoint and region"),
            }
        }

        if place.contains('@') || endpoint.as_ref().is_some_and(|endpoint| endpoint.contains('@')) {
            return Err("credentials belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"./_-".contains(&byte);
        let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
        if name.is_empty() || !place.bytes().all(is_plain) {
            return Err(
                "it needs a bucket, and may have only letters, digits, `.`, `_`, `-` and `/` before its parameters",
            );
        }
        if endpoint.as_deref().is_some_and(|endpoint| !is_web_address(endpoint)) {
            return Err("its endpoint is no address that begins with https:// or http://");
        }

        Ok(Self::Bucket(Bucket {
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(|_| "its prefix has an empty part, `.` or `..`")?,
            endpoint,
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
        }))
    }

    /// Returns a client for the objects under the address. It makes no call yet.
    pub fn connect(&self) -> object_store::Result<Arc<dyn ObjectStore>> {
        match self {
            Self::Folder(path) => {
                let folder = LocalFileSystem::new_with_prefix(path)?;
                Ok(Arc::new(folder.with_automatic_cleanup(true).with_fsync(true)))
            }
            Self::Bucket(bucket) => bucket.connect(),
        }
    }

    /// Returns Litestream's settings for a replica in a folder of the store.
    pub fn replica(&self, folder: &Path) -> Value {
        match self {
            Self::Folder(path) => json!({"type": "file", "path": path.join(folder.as_ref()).to_string_lossy()}),
            Self::Bucket(bucket) => json!({
                "type": "s3",
                "bucket": bucket.name,
                "path": Path::from_iter(bucket.prefix.parts().chain(folder.parts())).as_ref(),
                "endpoint": bucket.endpoint.as_deref().unwrap_or_default(),
                "region": bucket.region,
            }),
        }
    }
}

impl Bucket {
    fn connect(&self) -> object_store::Result<Arc<dyn ObjectStore>> {
        // It fails only if the process has this provider already.
        rustls::crypto::aws_lc_rs::default_provider().install_default().ok();

        let retries = RetryConfig {
            backoff: BackoffConfig {
                max_backoff: Duration::from_millis(500),
                ..BackoffConfig::default()
            },
            max_retries: 30,
            retry_timeout: RETRY_FOR,
        };
        let mut builder = with_profile(AmazonS3Builder::from_env(), &profile::read())?
            .with_bucket_name(&self.name)
            .with_region(&self.region)
            .with_retry(retries)
            .with_client_options(client_options()?);
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        Ok(Arc::new(PrefixStore::new(builder.build()?, self.prefix.clone())))
    }
}

fn client_options() -> object_store::Result<ClientOptions> {
    // Only an endpoint that says so is called without TLS. Each call has a deadline that suits its size.
    let options = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
    let Some(path) = authorities_file() else {
        return Ok(options);
    };

    let bundle = fs::read(&path).map_err(|error| refusal(format!("cannot read {AUTHORITIES}: {error}")))?;
    let authorities = Certificate::from_pem_bundle(&bundle)?;
    Ok(authorities
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}

fn refusal(why: String) -> object_store::Error {
    object_store::Error::Generic {
        store: "S3",
        source: why.into(),
    }
}

/// Adds the profile's keys, unless the environment has credentials. Without any, the machine's role is used.
fn with_profile(
    mut builder: AmazonS3Builder,
    profile: &BTreeMap<String, String>,
) -> object_store::Result<AmazonS3Builder> {
    let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some();
    if has(&builder, AmazonS3ConfigKey::AccessKeyId) || has(&builder, AmazonS3ConfigKey::WebIdentityTokenFile) {
        return Ok(builder);
    }

    for name in ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"] {
        if let Some(value) = profile.get(name) {
            builder = builder.with_config(name.parse()?, value);
        }
    }

    let sources = [
        AmazonS3ConfigKey::AccessKeyId,
        AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
        AmazonS3ConfigKey::ContainerCredentialsFullUri,
    ];
    let may_ask_machine = !env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true"));
    if may_ask_machine || sources.into_iter().any(|key| has(&builder, key)) {
        return Ok(builder);
    }
    Err(refusal(
        "no credentials were found in AWS_ACCESS_KEY_ID or in AWS's profile".to_owned(),
    ))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn is_web_address(text: &str) -> bool {
    let uri = text.parse::<http::Uri>();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(url: &str) -> std::result::Result<Value, &'static str> {
        let address = Address::with_defaults(url, Some("https://usual.example".to_owned()), None)?;
        Ok(address.replica(&"keys/a".into()))
    }

    #[test]
    fn litestream_gets_the_same_place_as_the_agent() {
        let expected = json!({
            "type": "s3", "bucket": "b", "path": "sites/keys/a", "endpoint": "http://127.0.0.1:9000", "region": "auto",
        });
        assert_eq!(
            replica("s3://b/sites/?endpoint=http%3A//127.0.0.1:9000&region=auto"),
            Ok(expected)
        );
        assert_eq!(replica("s3://b").unwrap()["path"], "keys/a");
        assert_eq!(replica("s3://b").unwrap()["endpoint"], "https://usual.example");
        assert_eq!(replica("file:///mnt/my%20data").unwrap()["path"], "/mnt/my data/keys/a");
    }

    #[test]
    fn wrong_url_is_refused_with_its_cause() {
        for (url, cause) in [
            ("/mnt/data", "neither s3:// nor file://"),
            ("s3://id:secret@b/sites", "credentials belong"),
            ("s3://b?endpoint=https://id:secret@host", "credentials belong"),
            ("s3://b?endpoint=localhost:9000", "https://"),
            ("s3://b?secret=1", "another parameter"),
            ("s3:///sites", "needs a bucket"),
            ("s3://b/../sites", "its prefix"),
        ] {
            assert!(replica(url).unwrap_err().contains(cause), "{url}");
        }
    }
}
