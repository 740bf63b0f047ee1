//! URLs of the form `s3://BUCKET/KEY`.

use std::fmt;
use std::str::FromStr;

use super::error::S3Error;

/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 1_024;

/// The URL of an object, or of a prefix if the key is empty or ends with a slash.
///
/// As in the AWS CLI, the key is literal text, and is not percent-decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Url {
    bucket: String,
    key: String,
}

impl S3Url {
    #[must_use]
    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    #[must_use]
    pub fn is_prefix(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// Returns the URL of the object `name` under this prefix.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        Self {
            bucket: self.bucket.clone(),
            key: format!("{}{name}", self.key),
        }
    }
}

impl FromStr for S3Url {
    type Err = S3Error;

    /// The error never quotes `text`, which may contain a password or a signature.
    fn from_str(text: &str) -> Result<Self, S3Error> {
        let invalid = |why: &str| S3Error::Setting(format!("invalid S3 URL: {why}"));
        let rest = text
            .strip_prefix("s3://")
            .ok_or_else(|| invalid("it must begin with s3://"))?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        match bucket_problem(bucket).or_else(|| key_problem(key)) {
            Some(why) => Err(invalid(why)),
            None => Ok(Self {
                bucket: bucket.to_owned(),
                key: key.to_owned(),
            }),
        }
    }
}

impl fmt::Display for S3Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.key)
    }
}

/// Accepts more names than AWS does for new buckets, because older buckets and other products have such names.
fn bucket_problem(bucket: &str) -> Option<&'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if bucket.contains([':', '@']) {
        Some(
            "it must not contain credentials or a port. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and pass \
             the server's address with -s3-endpoint",
        )
    } else if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !bucket.bytes().all(is_allowed)
    {
        Some(
            "s3:// must be followed by a bucket name of letters, digits, dots, hyphens and underscores",
        )
    } else {
        None
    }
}

fn key_problem(key: &str) -> Option<&'static str> {
    // Some servers and proxies normalize such paths, which would change the key.
    let is_ambiguous = |segment| matches!(segment, "" | "." | "..");
    if key.contains(['?', '#']) {
        Some("it cannot have parameters. Use flags such as -s3-region and -s3-endpoint")
    } else if key.contains(char::is_control) {
        Some("the key contains a control character")
    } else if key.split_terminator('/').any(is_ambiguous) {
        Some("the key contains an empty segment, `.` or `..`")
    } else if key.len() > KEY_BYTES_MAX {
        Some("the key has more than 1,024 bytes")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_a_prefix_if_it_ends_with_a_slash_or_has_no_key() {
        for (text, key, is_prefix) in [
            ("s3://backups", "", true),
            ("s3://backups/", "", true),
            ("s3://backups/weft/dc1/", "weft/dc1/", true),
            ("s3://backups/weft/a b%20.snap", "weft/a b%20.snap", false),
        ] {
            let url: S3Url = text.parse().unwrap();
            assert_eq!(
                (url.bucket(), url.key(), url.is_prefix()),
                ("backups", key, is_prefix)
            );
        }
    }

    #[test]
    fn invalid_url_is_rejected_without_being_quoted() {
        let long = format!("s3://backups/hunter2{}", "a".repeat(KEY_BYTES_MAX));
        for (text, why) in [
            ("s3://id:hunter2@backups/a", "credentials"),
            ("s3://id:hun/ter2@backups/a", "credentials"),
            ("s3://storage:9000/backups", "-s3-endpoint"),
            ("s3:///hunter2", "bucket name"),
            ("s3://../hunter2", "bucket name"),
            ("s3://backups/a?secret=hunter2", "parameters"),
            ("s3://backups//hunter2", "empty segment"),
            ("s3://backups/hunter2/../b", "empty segment"),
            ("s3://backups/hunter2\n", "control character"),
            (long.as_str(), "1,024 bytes"),
        ] {
            let error = text.parse::<S3Url>().unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("ter2"), "{error}");
        }
    }
}
