//! Signs AWS requests with Signature Version 4.
//!
//! See "Signature Version 4 signing process" in the AWS docs.

use std::collections::BTreeMap;

use aws_lc_rs::{digest, hmac};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::credentials::AwsCredentials;
use crate::error::DiscoveryError;
use crate::http_client::parse_url;

pub(super) const FORM: &str = "application/x-www-form-urlencoded; charset=utf-8";

/// The signed parts of a request.
struct SignedParts<'a> {
    method: &'a str,
    path: &'a str,
    /// Query string, percent-encoded and sorted by parameter name.
    query: &'a str,
    /// Headers, sorted by lowercase name. Must include `x-amz-date`.
    headers: &'a [(&'a str, &'a str)],
    body: &'a [u8],
}

/// Region, service and time for which a signature is valid.
pub(super) struct SigningScope<'a> {
    pub(super) region: &'a str,
    pub(super) service: &'a str,
    /// Request time, formatted by [`timestamp`].
    pub(super) timestamp: &'a str,
}

/// Formats a time in the AWS format, for example `20150830T123600Z`.
pub(super) fn timestamp(at: UnixMillis) -> String {
    let text = rfc3339(at);
    let seconds = text.split('.').next().unwrap_or_default();
    format!("{}Z", seconds.replace(['-', ':'], ""))
}

/// Returns the headers of a signed POST of `form` to `url`, except `Host`, which follows from the URL. `headers` has
/// additional headers to sign, by lowercase name.
pub(super) fn signed_headers(
    url: &str,
    form: &str,
    mut headers: BTreeMap<String, String>,
    scope: &SigningScope<'_>,
    credentials: &AwsCredentials,
) -> Result<BTreeMap<String, String>, DiscoveryError> {
    let uri = parse_url(url)?;
    headers.insert("content-type".to_owned(), FORM.to_owned());
    headers.insert("x-amz-date".to_owned(), scope.timestamp.to_owned());
    if let Some(token) = &credentials.session_token {
        headers.insert("x-amz-security-token".to_owned(), token.reveal().clone());
    }
    let mut all: Vec<(&str, &str)> = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain(uri.authority().map(|host| ("host", host.as_str())))
        .collect();
    all.sort_unstable();
    let request = SignedParts {
        method: "POST",
        path: uri.path(),
        query: "",
        headers: &all,
        body: form.as_bytes(),
    };
    let signature = authorization(&request, scope, credentials);
    headers.insert("authorization".to_owned(), signature);
    Ok(headers)
}

/// Computes the `Authorization` header for a request.
fn authorization(
    request: &SignedParts<'_>,
    scope: &SigningScope<'_>,
    credentials: &AwsCredentials,
) -> String {
    let names: Vec<&str> = request.headers.iter().map(|(name, _)| *name).collect();
    let names = names.join(";");
    let headers = request.headers.iter();
    let headers: String = headers
        .map(|(name, value)| {
            let words: Vec<&str> = value.split_ascii_whitespace().collect();
            format!("{name}:{}\n", words.join(" "))
        })
        .collect();
    let canonical = format!(
        "{}\n{}\n{}\n{headers}\n{names}\n{}",
        request.method,
        request.path,
        request.query,
        sha256_hex(request.body)
    );
    let day = scope.timestamp.split('T').next().unwrap_or_default();
    let parts = [day, scope.region, scope.service, "aws4_request"];
    let scope_text = parts.join("/");
    let text = format!(
        "AWS4-HMAC-SHA256\n{}\n{scope_text}\n{}",
        scope.timestamp,
        sha256_hex(canonical.as_bytes())
    );
    let secret = format!("AWS4{}", credentials.secret_access_key.reveal());
    let key = parts
        .iter()
        .fold(secret.into_bytes(), |key, part| hmac_sha256(&key, part));
    let signature = hex::encode(hmac_sha256(&key, &text));
    format!(
        "AWS4-HMAC-SHA256 Credential={}/{scope_text}, SignedHeaders={names}, Signature={signature}",
        credentials.access_key_id
    )
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}

fn sha256_hex(data: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, data))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the IAM `ListUsers` example from the AWS documentation.
    #[test]
    fn signature_matches_aws_documentation_example() {
        let timestamp = timestamp(UnixMillis(1_440_938_160_000));
        assert_eq!(timestamp, "20150830T123600Z");
        let request = SignedParts {
            method: "GET",
            path: "/",
            query: "Action=ListUsers&Version=2010-05-08",
            headers: &[
                (
                    "content-type",
                    "application/x-www-form-urlencoded; charset=utf-8",
                ),
                ("host", "iam.amazonaws.com"),
                ("x-amz-date", timestamp.as_str()),
            ],
            body: b"",
        };
        let scope = SigningScope {
            region: "us-east-1",
            service: "iam",
            timestamp: &timestamp,
        };
        let credentials = AwsCredentials {
            access_key_id: "AKIDEXAMPLE".to_owned(),
            secret_access_key: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned().into(),
            session_token: None,
        };
        assert_eq!(
            authorization(&request, &scope, &credentials),
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/iam/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date, \
             Signature=5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7"
        );
    }
}
