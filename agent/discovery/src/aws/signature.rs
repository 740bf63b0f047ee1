//! Signs AWS requests with Signature Version 4.
//!
//! See "Signature Version 4 signing process" in the AWS docs.

use aws_lc_rs::{digest, hmac};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::credentials::AwsCredentials;

/// The signed parts of a request.
pub(super) struct SignedParts<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    /// Query string, percent-encoded and sorted by parameter name.
    pub(super) query: &'a str,
    /// Headers, sorted by lowercase name. Must include `x-amz-date`.
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) body: &'a [u8],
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

/// Computes the `Authorization` header for a request.
pub(super) fn authorization(
    request: &SignedParts<'_>,
    scope: &SigningScope<'_>,
    credentials: &AwsCredentials,
) -> String {
    let names: Vec<&str> = request.headers.iter().map(|(name, _)| *name).collect();
    let names = names.join(";");
    let headers = request.headers.iter();
    let headers: String = headers
        .map(|(name, value)| format!("{name}:{value}\n"))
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
