//! Determines the address, the region and the encryption of a bucket.
//!
//! Each setting comes from a flag, an environment variable or the AWS profile, in that order.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use weft_base::excerpt;

use super::error::S3Error;
use crate::aws::metadata::InstanceMetadata;
use crate::aws::{partition_domain, profile};
use crate::context::DiscoveryContext;

/// The region that S3-compatible servers expect unless they are configured otherwise.
const CUSTOM_ENDPOINT_REGION: &str = "us-east-1";
/// The header that requests server-side encryption, and that confirms it in the response.
pub(super) const ENCRYPTION_HEADER: &str = "x-amz-server-side-encryption";
const KMS_KEY_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// Options for [`S3Client`](super::S3Client), which correspond to the `-s3-…` flags of `weft snapshot`.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    /// The URL of Amazon S3, with the placeholders of [`CloudEndpoints::aws_ec2`](crate::CloudEndpoints::aws_ec2). It
    /// applies if no other endpoint is configured.
    pub amazon_endpoint: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub addressing: Option<S3Addressing>,
    /// Path of a PEM file with CA certificates, which are trusted in addition to the operating system's.
    pub ca_file: Option<String>,
    pub encryption: Option<S3Encryption>,
    pub kms_key: Option<String>,
}

/// The part of a request's URL that contains the bucket's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Addressing {
    /// The host name at Amazon S3 if the bucket's name allows that, and otherwise the path.
    Auto,
    Path,
    Virtual,
}

impl FromStr for S3Addressing {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "path" => Ok(Self::Path),
            "virtual" => Ok(Self::Virtual),
            _ => Err("expected auto, path or virtual"),
        }
    }
}

/// A kind of server-side encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Encryption {
    /// The storage manages the key (SSE-S3).
    Aes256,
    /// A key management service has the key (SSE-KMS).
    Kms,
}

impl S3Encryption {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Aes256 => "AES256",
            Self::Kms => "aws:kms",
        }
    }
}

impl FromStr for S3Encryption {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut kinds = [Self::Aes256, Self::Kms].into_iter();
        kinds
            .find(|kind| kind.name() == text)
            .ok_or("expected AES256 or aws:kms")
    }
}

/// The validated settings for one bucket.
#[derive(Debug)]
pub(super) struct BucketSettings {
    /// The URL to which a slash and a key are appended.
    pub(super) base_url: String,
    pub(super) region: String,
    pub(super) ca_file: Option<String>,
    pub(super) encryption: Option<S3Encryption>,
    kms_key: Option<String>,
}

impl BucketSettings {
    pub(super) async fn resolve(
        context: &DiscoveryContext,
        options: &S3Options,
        bucket: &str,
    ) -> Result<Self, S3Error> {
        let profile_name = context.variable(&["AWS_PROFILE"]).unwrap_or("default");
        let profile = profile::read(context, profile_name)?;
        let setting = |flag: Option<&str>, variables: &[&str], key: &str| {
            flag.or_else(|| context.variable(variables))
                .or_else(|| profile.get(key).map(String::as_str))
                .map(str::to_owned)
        };
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
        let custom = setting(options.endpoint.as_deref(), &variables, "endpoint_url");
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        let region = match setting(options.region.as_deref(), &variables, "region") {
            Some(region) => region,
            None if custom.is_some() => CUSTOM_ENDPOINT_REGION.to_owned(),
            None => instance_region(context).await?,
        };
        check_region(&region)?;
        let style = setting(None, &["WEFT_S3_ADDRESSING"], "addressing_style");
        let addressing = flag_or_text(
            options.addressing,
            style.as_deref(),
            "WEFT_S3_ADDRESSING or the profile's addressing_style",
        )?;
        let is_virtual = match addressing.unwrap_or(S3Addressing::Auto) {
            // Amazon's wildcard certificate does not cover a name with dots.
            S3Addressing::Auto => custom.is_none() && is_dns_label(bucket),
            chosen => chosen == S3Addressing::Virtual,
        };
        let endpoint = custom.unwrap_or_else(|| {
            let in_region = options.amazon_endpoint.replace("{region}", &region);
            in_region.replace("{domain}", partition_domain(&region))
        });
        let kms_key = options.kms_key.as_deref();
        let kms_key = kms_key.or_else(|| context.variable(&["WEFT_S3_KMS_KEY"]));
        Ok(Self {
            base_url: base_url(&endpoint, bucket, is_virtual)?,
            region,
            ca_file: setting(options.ca_file.as_deref(), &["AWS_CA_BUNDLE"], "ca_bundle"),
            encryption: encryption(context, options.encryption, kms_key)?,
            kms_key: kms_key.map(str::to_owned),
        })
    }

    /// Returns the headers that request the configured encryption for a new object.
    pub(super) fn encryption_headers(&self) -> BTreeMap<String, String> {
        let headers = [
            (ENCRYPTION_HEADER, self.encryption.map(S3Encryption::name)),
            (KMS_KEY_HEADER, self.kms_key.as_deref()),
        ];
        headers
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect()
    }
}

async fn instance_region(context: &DiscoveryContext) -> Result<String, S3Error> {
    let metadata = InstanceMetadata::new(context)?;
    metadata.get("placement/region").await.map_err(|error| {
        S3Error::Setting(format!(
            "the bucket's region is unknown: set -s3-region or AWS_REGION, or -s3-endpoint \
             for storage outside of AWS ({error})"
        ))
    })
}

/// Accepts any name that cannot change the meaning of a host name or a signature, because other products have regions
/// such as `auto` and `fr-par`.
fn check_region(region: &str) -> Result<(), S3Error> {
    if is_region_name(region) {
        return Ok(());
    }
    Err(S3Error::Setting(format!(
        "{:?} is not a region such as eu-west-1 (-s3-region, AWS_REGION)",
        excerpt(region)
    )))
}

pub(super) fn is_region_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Returns `flag` if it is set, and otherwise parses `text`. `source` names the origin of `text` in the error.
fn flag_or_text<T: FromStr<Err = &'static str>>(
    flag: Option<T>,
    text: Option<&str>,
    source: &str,
) -> Result<Option<T>, S3Error> {
    let (None, Some(text)) = (&flag, text) else {
        return Ok(flag);
    };
    text.parse().map(Some).map_err(|expected| {
        S3Error::Setting(format!("{source} is {:?}: {expected}", excerpt(text)))
    })
}

fn encryption(
    context: &DiscoveryContext,
    flag: Option<S3Encryption>,
    kms_key: Option<&str>,
) -> Result<Option<S3Encryption>, S3Error> {
    const VARIABLE: &str = "WEFT_S3_ENCRYPTION";
    let chosen = flag_or_text(flag, context.variable(&[VARIABLE]), VARIABLE)?;
    let invalid = |why| S3Error::Setting(format!("-s3-kms-key (WEFT_S3_KMS_KEY) {why}"));
    match (chosen, kms_key) {
        (_, None) => Ok(chosen),
        (Some(S3Encryption::Aes256), Some(_)) => {
            Err(invalid("needs the encryption aws:kms, not AES256"))
        }
        (_, Some(key)) if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(invalid("must be the ID, alias or ARN of a key"))
        }
        (_, Some(_)) => Ok(Some(S3Encryption::Kms)),
    }
}

fn base_url(endpoint: &str, bucket: &str, is_virtual: bool) -> Result<String, S3Error> {
    // The endpoint is not quoted, because it may contain a password.
    let invalid = || {
        S3Error::Setting(
            "the S3 endpoint (-s3-endpoint, AWS_ENDPOINT_URL_S3) must be a URL such as https://storage.example:9000, \
             without credentials or parameters"
                .to_owned(),
        )
    };
    let uri: http::Uri = endpoint.parse().map_err(|_| invalid())?;
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority())
    else {
        return Err(invalid());
    };
    let host = authority.host();
    let has_invalid_port = authority.as_str() != host && authority.port_u16().is_none();
    if host.is_empty() || has_invalid_port || endpoint.contains(['@', '?', '#']) {
        return Err(invalid());
    }
    let path = uri.path().trim_end_matches('/');
    if !is_virtual {
        return Ok(format!("{scheme}://{authority}{path}/{bucket}"));
    }
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_address || !bucket.split('.').all(is_dns_label) {
        return Err(S3Error::Setting(format!(
            "{bucket}.{host} is not a host name: use -s3-addressing=path"
        )));
    }
    Ok(format!("{scheme}://{bucket}.{authority}{path}"))
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_placed_in_the_path_or_in_the_host_name() {
        for (endpoint, is_virtual, expected) in [
            ("http://[::1]:9000/", false, "http://[::1]:9000/backups"),
            ("https://a.test/s3/", false, "https://a.test/s3/backups"),
            ("https://a.test:9000", true, "https://backups.a.test:9000"),
        ] {
            assert_eq!(base_url(endpoint, "backups", is_virtual).unwrap(), expected);
        }
        for (endpoint, bucket) in [("http://127.0.0.1", "backups"), ("http://a.test", "A_b")] {
            let error = base_url(endpoint, bucket, true).unwrap_err().to_string();
            assert!(error.ends_with("use -s3-addressing=path"), "{error}");
        }
    }

    #[test]
    fn invalid_endpoint_is_rejected_without_being_quoted() {
        for endpoint in [
            "",
            "hunter2.test:9000",
            "ftp://hunter2.test",
            "https://hunter2.test:99999",
            "https://id:hunter2@a.test",
            "https://a.test/?key=hunter2",
        ] {
            let error = base_url(endpoint, "b", false).unwrap_err().to_string();
            assert!(error.contains("must be a URL") && !error.contains("hunter2"));
        }
    }
}
