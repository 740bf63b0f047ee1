//! The errors of S3 requests, and the remedies for them.

use std::io;

use http::StatusCode;
use roxmltree::Document;
use weft_proto::clock::from_http_date;
use weft_proto::ids::UnixMillis;

use super::settings::is_region_name;
use crate::aws::child_text;
use crate::error::DiscoveryError;
use crate::http_client::CloudResponse;

/// Maximum difference between the clocks at which S3 accepts a signature, in minutes.
const CLOCK_SKEW_MINUTES_MAX: u64 = 15;

/// Error returned by [`S3Client`](super::S3Client). Every operation is safe to repeat.
#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    /// A URL or a setting is invalid. No request was sent to the storage.
    #[error("{0}")]
    Setting(String),
    /// The credentials, the profile or the CA file could not be loaded.
    #[error(transparent)]
    Environment(#[from] DiscoveryError),
    /// No response arrived. The storage may have executed the request.
    #[error("cannot reach {host}: {cause}")]
    Unreachable { host: String, cause: String },
    /// The storage responded with an error.
    #[error("{operation} failed with status {}: {answer}", .status.as_u16())]
    Refused {
        operation: &'static str,
        status: StatusCode,
        answer: String,
        kind: S3RefusalKind,
    },
    #[error("invalid response to {operation}: {cause}")]
    InvalidResponse {
        operation: &'static str,
        cause: String,
    },
    /// The object was stored, but possibly without the requested encryption.
    #[error("the storage did not confirm the encryption {0}")]
    NotEncrypted(&'static str),
    #[error("the object has {0} bytes, which exceeds the limit of 78 GiB")]
    TooLarge(u64),
    #[error("cannot read the data to upload: {0}")]
    Source(io::Error),
}

/// The reason for which the storage refused a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum S3RefusalKind {
    NoBucket,
    NoObject,
    UnknownAccessKey,
    WrongSignature,
    /// The session token is invalid or has expired.
    InvalidSession,
    /// The credentials lack this IAM action.
    Denied(&'static str),
    /// The bucket is in another region, which the response may name.
    WrongRegion(Option<String>),
    /// The clocks differ, by this number of minutes if the response has a date.
    WrongClock(Option<u64>),
    /// The object was replaced during a download.
    Replaced,
    /// The storage is overloaded or has an internal error.
    Unavailable,
    /// The response has an error code without a specific remedy, or is not an S3 error.
    Unrecognized,
}

impl S3Error {
    pub(super) fn invalid_response(operation: &'static str, cause: impl Into<String>) -> Self {
        Self::InvalidResponse {
            operation,
            cause: cause.into(),
        }
    }

    /// Returns what the user can do about the error, unless the message already contains that.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let text = match self {
            Self::Refused { kind, .. } => return Some(kind.remedy()),
            Self::Unreachable { cause, .. } if is_certificate_error(cause) => {
                "if the storage has a private CA, set -s3-ca-file or AWS_CA_BUNDLE. The certificate must be valid for \
                 the host name, and at this machine's time"
            }
            Self::Unreachable { .. } | Self::InvalidResponse { .. } => ENDPOINT_REMEDY,
            Self::NotEncrypted(_) => {
                "enable server-side encryption in the storage, or remove -s3-encryption and -s3-kms-key"
            }
            _ => return None,
        };
        Some(text.to_owned())
    }
}

const ENDPOINT_REMEDY: &str =
    "check the endpoint (-s3-endpoint, AWS_ENDPOINT_URL_S3), the region and -s3-addressing";

/// The error is matched by its message, because the HTTP client returns errors as strings.
pub(super) fn is_certificate_error(cause: &str) -> bool {
    cause.contains("invalid peer certificate")
}

impl S3RefusalKind {
    fn remedy(&self) -> String {
        let text = match self {
            Self::NoBucket => "check the bucket's name and the endpoint, or create the bucket",
            Self::NoObject => {
                "`weft snapshot list` shows the archives under a prefix; the URL of a prefix ends \
                 with a slash"
            }
            Self::UnknownAccessKey => {
                "check AWS_ACCESS_KEY_ID, and that the key belongs to this endpoint"
            }
            Self::WrongSignature => {
                "check AWS_SECRET_ACCESS_KEY and the region. A proxy in front of the storage must \
                 not change the Host header"
            }
            Self::InvalidSession => "renew the temporary credentials, including AWS_SESSION_TOKEN",
            Self::Denied(action) => {
                &format!("check the bucket's name, and allow {action} for these credentials")
            }
            Self::WrongRegion(Some(region)) => {
                &format!("the bucket is in {region}: set -s3-region or AWS_REGION to {region}")
            }
            Self::WrongRegion(None) => {
                "set -s3-region or AWS_REGION to the bucket's region, and check the endpoint"
            }
            Self::WrongClock(Some(minutes)) => &format!(
                "the clocks of this machine and of the storage differ by {minutes} minutes: \
                 correct the wrong clock"
            ),
            Self::WrongClock(None) => {
                "the clocks of this machine and of the storage differ: correct the wrong clock"
            }
            Self::Replaced => "the object was replaced during the download: repeat the command",
            Self::Unavailable => "repeat the command later, or see the log of the storage",
            Self::Unrecognized => ENDPOINT_REMEDY,
        };
        text.to_owned()
    }
}

/// The fields of an XML error document that are safe to show. Other fields may repeat the request's credentials.
#[derive(Debug, Default)]
pub(super) struct S3ErrorBody {
    pub(super) code: String,
    pub(super) message: String,
    region: Option<String>,
}

impl S3ErrorBody {
    /// Returns `None` if the body is not an error document.
    pub(super) fn parse(response: &CloudResponse) -> Option<Self> {
        let text = response.text();
        let document = Document::parse(&text).ok()?;
        let root = document.root_element();
        let field = |name| child_text(root, name).map(str::to_owned);
        (root.tag_name().name() == "Error").then(|| Self {
            code: field("Code").unwrap_or_default(),
            message: field("Message").unwrap_or_default(),
            region: field("Region"),
        })
    }

    /// Classifies the error. The request needed the IAM action `action`, and was signed for `region` at `now`.
    pub(super) fn kind(
        &self,
        response: &CloudResponse,
        action: &'static str,
        region: &str,
        now: UnixMillis,
    ) -> S3RefusalKind {
        let skew_minutes = response
            .header("date")
            .and_then(from_http_date)
            .map(|theirs| (theirs.get().abs_diff(now.get()) + 30_000) / 60_000);
        let other_region = response
            .header("x-amz-bucket-region")
            .or(self.region.as_deref())
            .filter(|theirs| *theirs != region && is_region_name(theirs))
            .map(str::to_owned);
        match (self.code.as_str(), response.status.as_u16()) {
            ("NoSuchBucket", _) => S3RefusalKind::NoBucket,
            ("NoSuchKey", _) => S3RefusalKind::NoObject,
            ("InvalidAccessKeyId", _) => S3RefusalKind::UnknownAccessKey,
            ("RequestTimeTooSkewed", _) => S3RefusalKind::WrongClock(skew_minutes),
            // Some products report a wrong clock as a wrong signature or as a missing permission.
            (_, 403) if skew_minutes.is_some_and(|minutes| minutes > CLOCK_SKEW_MINUTES_MAX) => {
                S3RefusalKind::WrongClock(skew_minutes)
            }
            ("SignatureDoesNotMatch", _) => S3RefusalKind::WrongSignature,
            ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => {
                S3RefusalKind::InvalidSession
            }
            (
                "PermanentRedirect"
                | "AuthorizationHeaderMalformed"
                | "IllegalLocationConstraintException"
                | "InvalidRegion",
                _,
            ) => S3RefusalKind::WrongRegion(other_region),
            (_, 301 | 307 | 400) if other_region.is_some() => {
                S3RefusalKind::WrongRegion(other_region)
            }
            (_, 401 | 403) => S3RefusalKind::Denied(action),
            (_, 412) => S3RefusalKind::Replaced,
            ("InternalError" | "SlowDown" | "RequestTimeout", _)
            | (_, 429 | 500 | 502 | 503 | 504) => S3RefusalKind::Unavailable,
            _ => S3RefusalKind::Unrecognized,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    /// Returns the remedy for a response to a request that was signed for `us-east-1` at noon.
    fn remedy(status: u16, fields: &str, header: Option<(&'static str, &str)>) -> String {
        let mut headers = HeaderMap::new();
        if let Some((name, value)) = header {
            headers.insert(name, value.parse().unwrap());
        }
        let response = CloudResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers,
            body: format!("<Error>{fields}</Error>").into(),
        };
        let noon = from_http_date("Mon, 04 Jan 2027 12:00:00 GMT").unwrap();
        let body = S3ErrorBody::parse(&response).unwrap();
        body.kind(&response, "s3:PutObject", "us-east-1", noon)
            .remedy()
    }

    #[test]
    fn remedy_names_the_setting_to_change() {
        let elsewhere = Some(("x-amz-bucket-region", "eu-west-1"));
        let here = Some(("x-amz-bucket-region", "us-east-1"));
        let later = Some(("date", "Mon, 04 Jan 2027 13:00:00 GMT"));
        let on_time = Some(("date", "Mon, 04 Jan 2027 12:01:00 GMT"));
        for (status, code, header, expected) in [
            (404, "NoSuchBucket", None, "create the bucket"),
            (404, "NoSuchKey", None, "weft snapshot list"),
            (403, "InvalidAccessKeyId", later, "AWS_ACCESS_KEY_ID"),
            (403, "SignatureDoesNotMatch", None, "AWS_SECRET_ACCESS_KEY"),
            (400, "ExpiredToken", None, "AWS_SESSION_TOKEN"),
            (403, "AccessDenied", on_time, "allow s3:PutObject"),
            (403, "AccessDenied", later, "differ by 60 minutes"),
            (403, "RequestTimeTooSkewed", None, "correct the wrong clock"),
            (301, "PermanentRedirect", elsewhere, "is in eu-west-1"),
            (307, "TemporaryRedirect", elsewhere, "is in eu-west-1"),
            (400, "InvalidArgument", here, "check the endpoint"),
            (412, "PreconditionFailed", None, "was replaced"),
            (200, "InternalError", None, "later"),
        ] {
            let remedy = remedy(status, &format!("<Code>{code}</Code>"), header);
            assert!(remedy.contains(expected), "{code}: {remedy}");
        }
        let fields = "<Code>AuthorizationHeaderMalformed</Code><Region>fr-par</Region>";
        assert!(remedy(400, fields, None).ends_with("AWS_REGION to fr-par"));
    }
}
