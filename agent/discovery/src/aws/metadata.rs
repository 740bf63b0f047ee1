//! The metadata service of EC2 instances.
//!
//! Source: AWS docs, "Use the Instance Metadata Service to access instance metadata" (version 2).

use http::{Request, StatusCode};

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, shortened};

/// Lifetime of the session for one value, in seconds.
const SESSION_SECONDS: &str = "60";

pub(super) struct InstanceMetadata<'a> {
    client: CloudHttpClient,
    base: &'a str,
    is_disabled: bool,
}

impl<'a> InstanceMetadata<'a> {
    pub(super) fn new(context: &'a DiscoveryContext) -> Result<Self, DiscoveryError> {
        let mode = context.variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE"]);
        let usual = match mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6")) {
            true => &context.endpoints.aws_metadata_ipv6,
            false => &context.endpoints.aws_metadata,
        };
        let disabled = context.variable(&["AWS_EC2_METADATA_DISABLED"]);
        Ok(Self {
            client: CloudHttpClient::for_metadata()?,
            base: context
                .variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"])
                .map_or(usual, |url| url.trim_end_matches('/')),
            is_disabled: disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")),
        })
    }

    /// A value below `/latest/meta-data/`.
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
            return Err(response.refused(OPERATION, shortened(&response.text()), remedy));
        }
        Ok(response.text())
    }
}
