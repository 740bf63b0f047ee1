//! Fetches the keys of a `jwt-provider` from their configured source.
//!
//! Performs a single fetch with a timeout. Retries and caching are left to the caller.
//!
//! See the Consul docs, "JWT provider", `JSONWebKeySet`.

use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, LOCATION};
use http::{Request, Uri};
use weft_base::platform;
use weft_catalog::config_entry::mesh::{JwtProvider, RemoteJwtKeys, TrustedCa};
use weft_catalog::config_entry::quantity::GoDuration;
use weft_identity::jwt::KeySet;
use weft_outbound::ProviderClient;
use weft_proto::duration;
use weft_proto::json::decode;

/// Default for `RequestTimeoutMs`. Configured values are capped at `REQUEST_TIMEOUT_MAX`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Default for `CacheDuration`, the time after which keys are fetched again. Matches Envoy's default.
const CACHE_DURATION: Duration = Duration::from_secs(5 * 60);
/// Interval at which a local key file is re-read.
const FILE_INTERVAL: Duration = Duration::from_secs(10);
/// Default initial backoff after a failed fetch, growing up to `RETRY_AFTER_MAX`. `RetryPolicyBackOff` overrides both
/// values.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a key set file or CA certificate file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The source of a provider's keys.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ProviderKeySource {
    /// A key set embedded in the config entry, already in the form that the proxies use.
    Entry(String),
    /// A file on this machine.
    File(String),
    Remote(Box<RemoteJwtKeys>),
}

impl ProviderKeySource {
    /// Returns the key source of a provider, or an error message if the key set in the config entry is unusable.
    pub(crate) fn of(provider: &JwtProvider) -> Result<Self, String> {
        let keys = provider.key_set.as_ref().ok_or("it has no key set")?;
        if let Some(remote) = &keys.remote {
            return Ok(Self::Remote(Box::new(remote.clone())));
        }
        let local = keys.local.as_ref().ok_or("it has no key set")?;
        if !local.filename.is_empty() {
            return Ok(Self::File(local.filename.clone()));
        }
        let json = decode::base64(local.jwks.trim());
        let json = json.map_err(|_| "JSONWebKeySet.Local.JWKS is not base64")?;
        KeySet::compact(&json)
            .map(Self::Entry)
            .map_err(|why| format!("JSONWebKeySet.Local.JWKS: {why}"))
    }

    /// Returns the URL or file path of the source, for display.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Entry(_) => "",
            Self::File(path) => path,
            Self::Remote(remote) => &remote.uri,
        }
    }

    /// Returns how long keys are cached before they are fetched again.
    pub(crate) fn cache_duration(&self) -> Duration {
        match self {
            Self::Entry(_) | Self::File(_) => FILE_INTERVAL,
            Self::Remote(remote) => positive(remote.cache_duration).unwrap_or(CACHE_DURATION),
        }
    }

    /// Returns the backoff delay after `failures` consecutive failed fetches.
    pub(crate) fn back_off(&self, failures: u32) -> Duration {
        let configured = match self {
            Self::Remote(remote) => remote.retry_policy.as_ref(),
            Self::Entry(_) | Self::File(_) => None,
        };
        let configured = configured.and_then(|policy| policy.back_off.as_ref());
        let base = configured.and_then(|back_off| positive(back_off.base));
        let max = configured.and_then(|back_off| positive(back_off.max));
        let base = base.unwrap_or(RETRY_AFTER).max(RETRY_AFTER);
        weft_base::Backoff::new(base, max.unwrap_or(RETRY_AFTER_MAX).max(base))
            .pause_after(failures.saturating_sub(1))
    }

    /// Fetches the key set. Returns a human-readable message on failure.
    pub(crate) async fn fetch(&self, client: &dyn ProviderClient) -> Result<String, String> {
        let json: Bytes = match self {
            Self::Entry(keys) => return Ok(keys.clone()),
            Self::File(path) => read_file(path).await?.into(),
            Self::Remote(remote) => request(remote, client).await?,
        };
        KeySet::compact(&json)
    }
}

async fn request(remote: &RemoteJwtKeys, client: &dyn ProviderClient) -> Result<Bytes, String> {
    let uri: Uri = remote.uri.parse().map_err(|_| "it is not a valid URL")?;
    let authority = uri.authority().ok_or("the URL has no host")?;
    if authority.as_str().contains('@') {
        return Err("a URL with a user name or password is not supported".to_owned());
    }
    let timeout = match remote.request_timeout_ms {
        0 => REQUEST_TIMEOUT,
        millis => Duration::from_millis(millis.into()).min(REQUEST_TIMEOUT_MAX),
    };
    let certificates = ca_certificates(remote).await?;
    let request = Request::get(uri)
        .header(ACCEPT, "application/json")
        .body(Bytes::new());
    let request = request.map_err(|error| error.to_string())?;
    let sending = tokio::time::timeout(timeout, client.send(request, &certificates));
    let response = sending
        .await
        .map_err(|_| format!("no response within {}", duration::format(timeout)))??;
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    let location = response
        .headers()
        .get(LOCATION)
        .filter(|_| status.is_redirection());
    Err(match location.and_then(|value| value.to_str().ok()) {
        Some(to) => format!("it redirects to {to:?}, which is not followed"),
        None => format!("status {status}"),
    })
}

/// Returns the PEM-encoded CA certificates for verifying the host. An empty string selects the system's trust store.
async fn ca_certificates(remote: &RemoteJwtKeys) -> Result<String, String> {
    let tls = remote.cluster.as_ref();
    let tls = tls.and_then(|cluster| cluster.tls_certificates.as_ref());
    let Some(ca) = tls.and_then(|tls| tls.trusted_ca.as_ref()) else {
        return Ok(String::new());
    };
    let TrustedCa {
        filename,
        environment_variable,
        inline_string,
        inline_bytes,
    } = ca;
    let not_text = |what: &str| format!("{what} of TrustedCA is not text in PEM format");
    if !filename.is_empty() {
        let text = String::from_utf8(read_file(filename).await?);
        return text.map_err(|_| not_text("Filename"));
    }
    if !environment_variable.is_empty() {
        let text = std::env::var(environment_variable);
        return text.map_err(|_| not_text("EnvironmentVariable"));
    }
    if !inline_bytes.is_empty() {
        // Go encodes bytes as base64.
        let text = decode::base64(inline_bytes).ok();
        let text = text.and_then(|bytes| String::from_utf8(bytes).ok());
        return text.ok_or_else(|| not_text("InlineBytes"));
    }
    Ok(inline_string.clone())
}

async fn read_file(path: &str) -> Result<Vec<u8>, String> {
    let owned = path.to_owned();
    let reading = tokio::task::spawn_blocking(move || {
        // Opening a named pipe would wait for a writer.
        let file = platform::open_without_blocking(
            platform::FileOptions::new().read(true),
            owned.as_ref(),
        );
        let file = file.map_err(|error| error.to_string())?;
        let metadata = file.metadata().map_err(|error| error.to_string())?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(format!(
                "it is not a file of at most {FILE_BYTES_MAX} bytes"
            ));
        }
        let mut content = Vec::new();
        let read = file.take(FILE_BYTES_MAX).read_to_end(&mut content);
        read.map_err(|error| error.to_string())?;
        Ok(content)
    });
    let content = reading.await.map_err(|error| error.to_string());
    content
        .flatten()
        .map_err(|why| format!("cannot read {path}: {why}"))
}

/// Converts a Go duration. Returns `None` if it is zero or negative.
fn positive(time: GoDuration) -> Option<Duration> {
    let nanos = u64::try_from(time.nanos).ok().filter(|nanos| *nanos > 0);
    nanos.map(Duration::from_nanos)
}
