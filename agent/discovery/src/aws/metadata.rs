//! Client for the EC2 instance metadata service (IMDSv2).
//!
//! See "Use the Instance Metadata Service to access instance metadata" in the AWS docs.

use http::{Request, StatusCode};
use weft_base::{BOOLEAN_VALUES, excerpt, parse_bool};

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, truncate_message};

/// TTL of an IMDSv2 session token, in seconds. A new token is requested for each value.
const SESSION_SECONDS: &str = "60";

pub(super) struct InstanceMetadata<'a> {
    client: CloudHttpClient,
    base: &'a str,
    is_disabled: bool,
}

impl<'a> InstanceMetadata<'a> {
    pub(super) fn new(context: &'a DiscoveryContext) -> Result<Self, DiscoveryError> {
        let is_ipv6 = switch(
            context,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE",
            parse_is_ipv6,
            "IPv4 or IPv6",
        )?;
        let usual = if is_ipv6 {
            &context.endpoints.aws_metadata_ipv6
        } else {
            &context.endpoints.aws_metadata
        };
        let is_disabled = switch(
            context,
            "AWS_EC2_METADATA_DISABLED",
            parse_bool,
            BOOLEAN_VALUES,
        )?;
        Ok(Self {
            client: CloudHttpClient::for_metadata()?,
            base: context
                .variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"])
                .map_or(usual, |url| url.trim_end_matches('/')),
            is_disabled,
        })
    }

    /// Fetches the value at `path` under `/latest/meta-data/`.
    pub(super) async fn get(&self, path: &str) -> Result<String, DiscoveryError> {
        const OPERATION: &str = "a request to the metadata service of EC2";
        if self.is_disabled {
            let message = "AWS_EC2_METADATA_DISABLED turns the instance's metadata off";
            return Err(DiscoveryError::Setting(message.to_owned()));
        }
        let session = Request::put(format!("{}/latest/api/token", self.base))
            .header("x-aws-ec2-metadata-token-ttl-seconds", SESSION_SECONDS);
        let session = self.client.send(session, "").await?;
        let request = Request::get(format!("{}/latest/meta-data/{path}", self.base))
            .header("x-aws-ec2-metadata-token", session.text());
        let response = match session.status {
            StatusCode::OK => self.client.send(request, "").await?,
            _ => session,
        };
        if response.status != StatusCode::OK {
            let remedy = format!("The instance may have no {path}, or no metadata service");
            return Err(response.refused(OPERATION, truncate_message(&response.text()), remedy));
        }
        Ok(response.text())
    }
}

/// Reads a two-valued environment variable, ignoring case as the AWS SDKs do. Returns `false` if the variable is unset.
fn switch(
    context: &DiscoveryContext,
    name: &str,
    parse: fn(&str) -> Option<bool>,
    accepted: &str,
) -> Result<bool, DiscoveryError> {
    let Some(value) = context.variable(&[name]) else {
        return Ok(false);
    };
    parse(&value.to_ascii_lowercase()).ok_or_else(|| {
        DiscoveryError::Setting(format!(
            "{name} is {:?}, but must be {accepted}",
            excerpt(value)
        ))
    })
}

fn parse_is_ipv6(mode: &str) -> Option<bool> {
    match mode {
        "ipv4" => Some(false),
        "ipv6" => Some(true),
        _ => None,
    }
}
