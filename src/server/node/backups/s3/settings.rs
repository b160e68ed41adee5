//! Configures the client from the `AWS_*` variables. Only those named here are read.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::{BackoffConfig, RetryConfig};
use url::Url;

use super::credentials::{Keys, variable};
use super::transport::Transport;

const ENCRYPTION: [&str; 4] = [
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_SSE_BUCKET_KEY_ENABLED",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
];

const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(250),
        max_backoff: Duration::from_secs(5),
        base: 3.0,
    },
    // Only the time limits the retries.
    max_retries: 240,
    retry_timeout: Duration::from_secs(45),
};

pub(super) struct Settings {
    /// Has everything but the bucket's URL.
    pub(super) builder: AmazonS3Builder,
    pub(super) credentials: AwsCredentialProvider,
    pub(super) transport: Transport,
    /// The URL of the bucket, and another one if the endpoint can be read in two ways.
    pub(super) urls: Vec<String>,
}

impl Settings {
    /// Checks the variables, without contacting the store.
    pub(super) fn read(bucket: &str) -> io::Result<Settings> {
        let region =
            variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        if !region.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it)) {
            return Err(io::Error::other("AWS_REGION must be a region such as us-east-1"));
        }
        let given = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let style =
            variable(&["AWS_S3_ADDRESSING_STYLE"]).unwrap_or_else(|| "auto".to_owned()).to_lowercase();
        // Amazon's certificate does not cover a host name with further dots.
        let style =
            if style == "auto" && given.is_none() && !bucket.contains('.') { "virtual" } else { &style };
        let endpoint = url("AWS_ENDPOINT_URL", &given.unwrap_or_else(|| amazon("s3", &region)))?;
        let transport = transport(&endpoint)?;

        let base = AmazonS3Builder::new().with_bucket_name(bucket).with_region(&region).with_retry(RETRIES);
        let credentials = provider(&base, &region)?;
        let builder = with_encryption(base)?
            .with_credentials(Arc::clone(&credentials))
            .with_http_connector(transport.clone())
            // The client then takes its endpoint as the bucket's URL, whichever style that has.
            .with_virtual_hosted_style_request(true)
            // Google's store lacks this call.
            .with_disable_bulk_delete(true);
        builder.clone().build().map_err(|error| io::Error::other(format!("{}: {error}", ENCRYPTION[0])))?;
        Ok(Settings { builder, credentials, transport, urls: bucket_urls(&endpoint, bucket, style)? })
    }
}

fn amazon(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}")
}

fn url(name: &str, text: &str) -> io::Result<Uri> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && !url.authority().contains('@') && url.query().is_none()
    };
    let url = Url::parse(text).ok().filter(is_plain).and_then(|url| url.as_str().parse().ok());
    url.ok_or_else(|| io::Error::other(format!("{name} must be a URL such as https://s3.example.com")))
}

fn transport(url: &Uri) -> io::Result<Transport> {
    Transport::new(url, variable(&["AWS_CA_BUNDLE"]).as_deref().map(Path::new))
}

fn bucket_urls(endpoint: &Uri, bucket: &str, style: &str) -> io::Result<Vec<String>> {
    let base = endpoint.to_string().trim_end_matches('/').to_owned();
    let in_path = format!("{base}/{bucket}");
    // The bucket `minio` at `minio.example.com` shows that this may be chance.
    let starts_with_bucket = endpoint.host().is_some_and(|host| host.starts_with(&format!("{bucket}.")));
    match (style, starts_with_bucket) {
        ("auto", true) => Ok(vec![in_path, base]),
        ("auto" | "path", _) => Ok(vec![in_path]),
        ("virtual", true) => Ok(vec![base]),
        ("virtual", false) => {
            let in_host = base.replacen("://", &format!("://{bucket}."), 1);
            url("with the bucket in its host name, AWS_ENDPOINT_URL", &in_host)?;
            Ok(vec![in_host])
        }
        _ => Err(io::Error::other("AWS_S3_ADDRESSING_STYLE must be auto, path or virtual")),
    }
}

fn with_encryption(mut builder: AmazonS3Builder) -> io::Result<AmazonS3Builder> {
    let [kind, ..] = ENCRYPTION;
    for name in ENCRYPTION {
        let Some(value) = variable(&[name]) else { continue };
        // The client would ignore the key, and store the backups without it.
        let needed = if name.contains("CUSTOMER") { "sse-c" } else { "aws:kms" };
        if name != kind && !variable(&[kind]).is_some_and(|kind| kind.starts_with(needed)) {
            return Err(io::Error::other(format!("{name} needs {kind}={needed}")));
        }
        builder = builder.with_config(config_key(name), value);
    }
    Ok(builder)
}

fn config_key(variable: &str) -> AmazonS3ConfigKey {
    variable.to_lowercase().parse().expect("the client has a setting for this variable")
}

/// The keys, or else a web identity. A client with neither would ask a metadata service, so none is built without them.
fn provider(base: &AmazonS3Builder, region: &str) -> io::Result<AwsCredentialProvider> {
    let no_keys = match Keys::new() {
        Ok(keys) => return Ok(Arc::new(keys)),
        Err(error) => error,
    };
    let mut builder = base.clone();
    for name in ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"] {
        let Some(value) = variable(&[name]) else { return Err(no_keys) };
        builder = builder.with_config(config_key(name), value);
    }
    let session = variable(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| "dkv".to_owned());
    let service =
        variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]).unwrap_or_else(|| amazon("sts", region));
    let service = url("AWS_ENDPOINT_URL_STS", &service)?;
    let client = builder
        .with_config(config_key("AWS_ROLE_SESSION_NAME"), session)
        .with_config(config_key("AWS_ENDPOINT_URL_STS"), service.to_string())
        .with_http_connector(transport(&service)?)
        .build()?;
    Ok(Arc::clone(client.credentials()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_goes_into_the_path_or_the_host_name() {
        let urls = |endpoint, style| bucket_urls(&url("", endpoint)?, "b", style).map(|urls| urls.join(" "));
        for (endpoint, style, expected) in [
            ("https://store.test:9000/", "auto", "https://store.test:9000/b"),
            ("HTTPS://Store.test:443", "virtual", "https://b.store.test"),
            ("http://b.store.test", "virtual", "http://b.store.test"),
            ("http://b.store.test", "path", "http://b.store.test/b"),
            ("http://b.store.test", "auto", "http://b.store.test/b http://b.store.test"),
        ] {
            assert_eq!(urls(endpoint, style).expect(endpoint), expected);
        }
        for (endpoint, style) in [
            ("store.test:9000", "auto"),
            ("http://key:secret@store.test", "auto"),
            ("http://127.0.0.1", "virtual"),
            ("http://store.test", "host"),
        ] {
            assert!(urls(endpoint, style).is_err(), "{endpoint} {style}");
        }
    }
}
