//! Assumes IAM roles through the AWS Security Token Service (STS).
//!
//! See `AssumeRole` and `AssumeRoleWithWebIdentity` in the STS API reference.

use std::path::Path;

use http::Request;
use http::header::CONTENT_TYPE;
use roxmltree::Document;
use weft_outbound::form_encoded;

use super::credentials::AwsCredentials;
use super::signature::{FORM, timestamp};
use super::{AwsCaller, api_url, refusal};
use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};
use crate::http_client::CloudHttpClient;

/// The credentials used to assume a role.
pub(super) enum AssumeRoleSource<'a> {
    /// Path to the pod's service account token.
    WebIdentity(&'a Path),
    /// Source credentials, plus the external id if the role requires one.
    Credentials(AwsCredentials, Option<&'a str>),
}

pub(super) async fn assume(
    context: &DiscoveryContext,
    region: &str,
    role: &str,
    proof: AssumeRoleSource<'_>,
) -> Result<AwsCredentials, DiscoveryError> {
    const OPERATION: &str = "sts:AssumeRole";
    let client = CloudHttpClient::with_aws_ca_bundle(context)?;
    let url = api_url(context, "STS", &context.endpoints.aws_sts, region);
    let session = context
        .variable(&["AWS_ROLE_SESSION_NAME"])
        .unwrap_or("weft");
    let mut fields = vec![
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        ("RoleSessionName", session),
    ];
    let response = match proof {
        AssumeRoleSource::WebIdentity(file) => {
            let token = read_file(file)?;
            fields.extend([
                ("Action", "AssumeRoleWithWebIdentity"),
                ("WebIdentityToken", token.trim()),
            ]);
            client
                .send(
                    Request::post(url).header(CONTENT_TYPE, FORM),
                    form_encoded(&fields),
                )
                .await?
        }
        AssumeRoleSource::Credentials(credentials, external_id) => {
            fields.push(("Action", "AssumeRole"));
            fields.extend(external_id.map(|id| ("ExternalId", id)));
            let caller = AwsCaller {
                client,
                credentials,
                url,
                region: region.to_owned(),
                service: "sts",
            };
            caller
                .call(&form_encoded(&fields), &timestamp(context.clock.wall()))
                .await?
        }
    };
    if !response.status.is_success() {
        return Err(refusal(OPERATION, &response));
    }
    let text = response.text();
    let document =
        Document::parse(&text).map_err(|error| DiscoveryError::unusable(OPERATION, error))?;
    let field = |name: &str| {
        document
            .descendants()
            .find(|node| node.tag_name().name() == name)?
            .text()
    };
    let found = AwsCredentials::new(
        field("AccessKeyId"),
        field("SecretAccessKey"),
        field("SessionToken"),
    );
    found.ok_or_else(|| DiscoveryError::unusable(OPERATION, "it has no credentials"))
}
