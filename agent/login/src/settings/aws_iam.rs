//! Settings of an `aws-iam` auth method.
//!
//! See "AWS IAM auth method" in the Consul docs.

use http::HeaderName;
use weft_base::excerpt;

use super::reader::SettingsReader;
use crate::error::LoginError;
use crate::provider::ProviderAddress;

const GLOBAL_STS: &str = "https://sts.amazonaws.com";
const GLOBAL_IAM: &str = "https://iam.amazonaws.com";

pub(crate) struct AwsIamSettings {
    /// The `BoundIAMPrincipalARNs` setting. An ARN may end with `*`.
    principals: Vec<String>,
    pub(crate) has_entity_details: bool,
    pub(crate) entity_tags: Vec<String>,
    pub(crate) server_id: Option<String>,
    pub(crate) retries_max: u32,
    /// The only address to which `sts:GetCallerIdentity` is sent.
    pub(crate) sts: ProviderAddress,
    /// The only address to which `iam:GetRole` and `iam:GetUser` are sent.
    pub(crate) iam: ProviderAddress,
    /// The `AllowedSTSHeaderValues` setting, which lists header names.
    pub(crate) allowed_headers: Vec<String>,
}

impl AwsIamSettings {
    pub(super) fn read(reader: &SettingsReader<'_>) -> Result<Self, LoginError> {
        let has_entity_details = reader.flag("EnableIAMEntityDetails")?;
        let principals = reader.texts("BoundIAMPrincipalARNs")?;
        if principals.is_empty() {
            return Err(LoginError::invalid_method(
                "BoundIAMPrincipalARNs is required and must have at least 1 entry",
            ));
        }
        for arn in &principals {
            check_principal(arn, has_entity_details).map_err(LoginError::invalid_method)?;
        }
        let entity_tags = reader.texts("IAMEntityTags")?;
        if !entity_tags.is_empty() && !has_entity_details {
            return Err(LoginError::invalid_method(
                "Must set EnableIAMEntityDetails=true to use IAMEntityTags",
            ));
        }
        let allowed_headers = reader.texts("AllowedSTSHeaderValues")?;
        let mut names = allowed_headers.iter();
        if let Some(name) = names.find(|name| HeaderName::try_from(*name).is_err()) {
            return Err(LoginError::invalid_method(format!(
                "AllowedSTSHeaderValues has {:?}, which is not the name of a header",
                excerpt(name)
            )));
        }
        Ok(Self {
            principals,
            has_entity_details,
            entity_tags,
            server_id: Some(reader.text("ServerIDHeaderValue")?).filter(|id| !id.is_empty()),
            retries_max: reader.count("MaxRetries")?,
            sts: endpoint(reader, "STSEndpoint", &default_sts(reader)?)?,
            iam: endpoint(reader, "IAMEndpoint", GLOBAL_IAM)?,
            allowed_headers,
        })
    }

    pub(crate) fn trusts(&self, arn: &str) -> bool {
        self.principals
            .iter()
            .any(|bound| match bound.strip_suffix('*') {
                Some(prefix) => arn.starts_with(prefix),
                None => arn == bound,
            })
    }
}

/// Returns `true` if `text` has the form of an AWS region, such as `eu-west-1` or `us-gov-east-1`.
#[must_use]
pub fn is_aws_region(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase());
    text.rsplit_once('-').is_some_and(|(words, number)| {
        words.contains('-') && words.split('-').all(is_word) && number.parse::<u8>().is_ok()
    })
}

fn check_principal(arn: &str, has_entity_details: bool) -> Result<(), String> {
    if arn.contains('*') && !has_entity_details {
        return Err(
            "Must set EnableIAMEntityDetails=true to use wildcards in BoundIAMPrincipalARNs".into(),
        );
    }
    if arn.strip_suffix('*').unwrap_or(arn).contains('*') {
        return Err(format!(
            "Only one wildcard is allowed at the end of the bound IAM principal ARN: {:?}",
            excerpt(arn)
        ));
    }
    // With all six parts present, a wildcard cannot match another account.
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "iam" | "sts", _, _, _] => Ok(()),
        _ => Err(format!(
            "Invalid principal ARN: {:?}. Use the form arn:aws:iam::ACCOUNT:role/NAME",
            excerpt(arn)
        )),
    }
}

/// Returns the endpoint of `STSRegion`, a setting of Consul 1.12, or else the global endpoint.
fn default_sts(reader: &SettingsReader<'_>) -> Result<String, LoginError> {
    match reader.text("STSRegion")?.as_str() {
        "" => Ok(GLOBAL_STS.to_owned()),
        region if !is_aws_region(region) => Err(LoginError::invalid_method(format!(
            "STSRegion is {:?}, which is not a region such as eu-west-1",
            excerpt(region)
        ))),
        region if region.starts_with("cn-") => Ok(format!("https://sts.{region}.amazonaws.com.cn")),
        region => Ok(format!("https://sts.{region}.amazonaws.com")),
    }
}

fn endpoint(
    reader: &SettingsReader<'_>,
    name: &str,
    default: &str,
) -> Result<ProviderAddress, LoginError> {
    let invalid = |why: &str| LoginError::invalid_method(format!("{name} is invalid: {why}"));
    let url = reader.text(name)?;
    if url.contains(['?', '#']) {
        return Err(invalid("the URL must not have a query or a fragment"));
    }
    let url = if url.is_empty() { default } else { &url };
    ProviderAddress::new(url, "").map_err(|why| invalid(&why))
}
