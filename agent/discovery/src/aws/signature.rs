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
    /// SHA-256 of the body, in hexadecimal.
    body_hash: &'a str,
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
    let body_hash = sha256_hex(form.as_bytes());
    add_signature("POST", &uri, &mut headers, &body_hash, scope, credentials);
    Ok(headers)
}

/// Adds the time, the session token and the signature to `headers`, which have lowercase names. The path and the query
/// of `uri` must be percent-encoded, and the query must be sorted by name.
pub(super) fn add_signature(
    method: &str,
    uri: &http::Uri,
    headers: &mut BTreeMap<String, String>,
    body_hash: &str,
    scope: &SigningScope<'_>,
    credentials: &AwsCredentials,
) {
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
        method,
        path: uri.path(),
        query: uri.query().unwrap_or_default(),
        headers: &all,
        body_hash,
    };
    let signature = authorization(&request, scope, credentials);
    headers.insert("authorization".to_owned(), signature);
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
        request.method, request.path, request.query, request.body_hash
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

pub(super) fn sha256_hex(data: &[u8]) -> String {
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
            body_hash: &sha256_hex(b""),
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

    /// Uses the `GetObject` example from the Amazon S3 API reference.
    #[test]
    fn signature_of_ranged_get_matches_s3_documentation_example() {
        let body_hash = sha256_hex(b"");
        let mut headers = BTreeMap::from([
            ("range".to_owned(), "bytes=0-9".to_owned()),
            ("x-amz-content-sha256".to_owned(), body_hash.clone()),
        ]);
        let scope = SigningScope {
            region: "us-east-1",
            service: "s3",
            timestamp: "20130524T000000Z",
        };
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let credentials = AwsCredentials::new(Some("AKIDEXAMPLE"), Some(secret), None).unwrap();
        let uri = http::Uri::from_static("https://examplebucket.s3.amazonaws.com/test.txt");
        add_signature("GET", &uri, &mut headers, &body_hash, &scope, &credentials);
        assert_eq!(
            headers["authorization"],
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20130524/us-east-1/s3/aws4_request, \
             SignedHeaders=host;range;x-amz-content-sha256;x-amz-date, \
             Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
        );
    }
}
