//! Consul's encoding of signed AWS requests as a bearer token.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::json;
use weft_base::excerpt;

use super::invalid_token;
use crate::error::LoginError;

/// The signed header that binds a bearer token to the auth methods with the same `ServerIDHeaderValue`.
pub const AWS_SERVER_ID_HEADER: &str = "x-consul-iam-serverid";

/// Headers of the STS request that contain the parts of the IAM request.
const ENTITY_METHOD: &str = "x-consul-iam-getentity-method";
const ENTITY_URL: &str = "x-consul-iam-getentity-url";
const ENTITY_HEADERS: &str = "x-consul-iam-getentity-headers";
const ENTITY_BODY: &str = "x-consul-iam-getentity-body";

/// Maximum size of a bearer token. A token with two requests and session tokens has about 6 KiB.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// A POST request to AWS, with the signature in its headers. The type is not `Debug`, because a signed request is a
/// credential.
pub struct SignedAwsRequest {
    pub url: String,
    /// Header values, by lowercase name.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

/// All fields except the method are in base64.
#[derive(Deserialize)]
struct RawAwsBearerToken {
    iam_http_request_method: String,
    iam_request_url: String,
    iam_request_headers: String,
    iam_request_body: String,
}

impl SignedAwsRequest {
    /// Encodes an `sts:GetCallerIdentity` request as a bearer token.
    #[must_use]
    pub fn to_bearer_token(&self) -> String {
        let token = json!({
            "iam_http_request_method": "POST",
            "iam_request_url": STANDARD.encode(&self.url),
            "iam_request_headers": STANDARD.encode(self.headers_json()),
            "iam_request_body": STANDARD.encode(&self.body),
        });
        token.to_string()
    }

    /// Encodes an `iam:GetRole` or `iam:GetUser` request as headers for the `sts:GetCallerIdentity` request.
    #[must_use]
    pub fn to_entity_headers(&self) -> [(String, String); 4] {
        [
            (ENTITY_METHOD.to_owned(), "POST".to_owned()),
            (ENTITY_URL.to_owned(), self.url.clone()),
            (ENTITY_HEADERS.to_owned(), self.headers_json()),
            (ENTITY_BODY.to_owned(), self.body.clone()),
        ]
    }

    /// Encodes the headers as Go's `http.Header`. Consul looks headers up by their canonical names, such as
    /// `X-Amz-Date`.
    fn headers_json(&self) -> String {
        let headers = self.headers.iter();
        let headers: BTreeMap<String, [&String; 1]> = headers
            .map(|(name, value)| (canonical_name(name), [value]))
            .collect();
        json!(headers).to_string()
    }

    pub(super) fn from_bearer_token(bearer: &str) -> Result<Self, LoginError> {
        if bearer.len() > TOKEN_BYTES_MAX {
            return Err(invalid_token(format!(
                "it has more than {TOKEN_BYTES_MAX} bytes"
            )));
        }
        // Omit the parser's message, which may quote the credential.
        let raw: RawAwsBearerToken = serde_json::from_str(bearer).map_err(|_| {
            invalid_token(
                "it is not a JSON object with iam_http_request_method, iam_request_url, iam_request_headers and \
                 iam_request_body. Log in with -aws-auto-bearer-token",
            )
        })?;
        require_post(&raw.iam_http_request_method)?;
        let headers = decode("iam_request_headers", &raw.iam_request_headers)?;
        Ok(Self {
            url: decode("iam_request_url", &raw.iam_request_url)?,
            headers: parse_headers(&headers)?,
            body: decode("iam_request_body", &raw.iam_request_body)?,
        })
    }

    /// Returns the IAM request that is embedded in this request's headers.
    pub(super) fn entity_request(&self) -> Result<Self, LoginError> {
        let part = |name: &str| {
            self.headers.get(name).ok_or_else(|| {
                invalid_token(format!(
                    "missing header {name:?}. The auth method has EnableIAMEntityDetails: log in with \
                     -aws-include-entity"
                ))
            })
        };
        require_post(part(ENTITY_METHOD)?)?;
        Ok(Self {
            url: part(ENTITY_URL)?.clone(),
            headers: parse_headers(part(ENTITY_HEADERS)?)?,
            body: part(ENTITY_BODY)?.clone(),
        })
    }
}

/// Returns `true` if the lowercase `name` is one of the headers that Consul's format defines.
pub(super) fn is_login_header(name: &str) -> bool {
    matches!(
        name,
        AWS_SERVER_ID_HEADER | ENTITY_METHOD | ENTITY_URL | ENTITY_HEADERS | ENTITY_BODY
    )
}

fn canonical_name(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let mut letters = word.chars();
        let first = letters.next().map(|first| first.to_ascii_uppercase());
        first.into_iter().chain(letters).collect::<String>()
    });
    words.collect::<Vec<_>>().join("-")
}

fn require_post(method: &str) -> Result<(), LoginError> {
    if method == "POST" {
        return Ok(());
    }
    Err(invalid_token("the method of a request must be POST"))
}

fn decode(field: &str, encoded: &str) -> Result<String, LoginError> {
    let bytes = STANDARD.decode(encoded).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| invalid_token(format!("{field} is not text in base64")))
}

/// Parses Go's `http.Header`. Rejects repeated headers, of which weft and AWS might read different values.
fn parse_headers(text: &str) -> Result<BTreeMap<String, String>, LoginError> {
    let lists: BTreeMap<String, Vec<String>> = serde_json::from_str(text)
        .map_err(|_| invalid_token("the headers are not a JSON object with lists of strings"))?;
    let mut headers = BTreeMap::new();
    for (name, values) in lists {
        let is_single = <[String; 1]>::try_from(values)
            .is_ok_and(|[value]| headers.insert(name.to_ascii_lowercase(), value).is_none());
        if !is_single {
            return Err(invalid_token(format!(
                "the header {:?} must have exactly one value",
                excerpt(&name)
            )));
        }
    }
    Ok(headers)
}
