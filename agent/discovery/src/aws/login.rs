//! Creates the bearer token for an auth method of type `aws-iam`.
//!
//! The token is a signed `sts:GetCallerIdentity` request, which the server sends to AWS. The secret key stays on this
//! machine.

use std::collections::BTreeMap;

use http::Uri;
use weft_base::excerpt;
use weft_identity::Secret;
use weft_login::{
    AWS_SERVER_ID_HEADER, IamCaller, IamPrincipal, IamPrincipalKind, SignedAwsRequest,
    is_aws_region,
};
use weft_outbound::form_encoded;

use super::credentials::{self, AwsCredentials};
use super::metadata::InstanceMetadata;
use super::signature::{SigningScope, signed_headers, timestamp};
use super::{AwsCaller, api_url, partition_domain, refusal};
use crate::LOOKUP_TIMEOUT;
use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::CloudHttpClient;

const OPERATION: &str = "sts:GetCallerIdentity";
const GET_CALLER_IDENTITY: &str = "Action=GetCallerIdentity&Version=2011-06-15";
/// The region for which requests to the global endpoints are signed.
const GLOBAL_REGION: &str = "us-east-1";
const NO_ROLE_REMEDY: &str = "give the task (taskRoleArn) or the instance an IAM role, or set AWS_ACCESS_KEY_ID and \
                              AWS_SECRET_ACCESS_KEY";

/// Options for [`aws_bearer_token`], which correspond to the `-aws-…` flags of `weft login`.
#[derive(Debug, Default)]
pub struct AwsLoginOptions {
    /// Adds a signed `iam:GetRole` or `iam:GetUser` request, for an auth method with `EnableIAMEntityDetails`.
    pub include_entity: bool,
    pub sts_endpoint: Option<String>,
    /// If neither a region nor an endpoint is set, the request is signed for the global endpoint.
    pub region: Option<String>,
    pub server_id_header_value: Option<String>,
    /// If `None`, the credentials are searched for as the AWS SDKs do.
    pub credentials: Option<AwsCredentials>,
}

/// Returns a bearer token for `POST /v1/acl/login`. AWS accepts its signature for 15 minutes.
///
/// STS is called only with `include_entity`, to learn the name of the role or user.
pub async fn aws_bearer_token(
    context: &DiscoveryContext,
    options: &AwsLoginOptions,
) -> Result<Secret<String>, DiscoveryError> {
    tokio::time::timeout(LOOKUP_TIMEOUT, create_token(context, options))
        .await
        .map_err(|_| DiscoveryError::TimedOut(LOOKUP_TIMEOUT))?
}

async fn create_token(
    context: &DiscoveryContext,
    options: &AwsLoginOptions,
) -> Result<Secret<String>, DiscoveryError> {
    let (url, region) = sts_endpoint(context, options)?;
    let mut headers = BTreeMap::new();
    if let Some(id) = &options.server_id_header_value {
        headers.insert(AWS_SERVER_ID_HEADER.to_owned(), id.clone());
    }
    let credentials = if let Some(given) = &options.credentials {
        given.clone()
    } else {
        let metadata = InstanceMetadata::new(context)?;
        let own_region = configured_region(context).unwrap_or(&region);
        credentials::find(context, &metadata, own_region, NO_ROLE_REMEDY).await?
    };
    let sts = AwsCaller {
        client: CloudHttpClient::for_api(context)?,
        credentials,
        url,
        region,
        service: "sts",
    };
    let now = timestamp(context.clock.wall());
    if options.include_entity {
        let entity = entity_request(context, &sts, headers.clone(), &now).await?;
        headers.extend(entity.to_entity_headers());
    }
    let request = sts.sign(GET_CALLER_IDENTITY, headers, &now)?;
    Ok(Secret::new(request.to_bearer_token()))
}

fn configured_region(context: &DiscoveryContext) -> Option<&str> {
    context.variable(&["AWS_REGION", "AWS_DEFAULT_REGION"])
}

/// Returns the URL and the region for which the request is signed.
///
/// `AWS_REGION` alone does not select a regional endpoint. ECS always sets that variable, and an auth method sends
/// requests to the global endpoint by default.
fn sts_endpoint(
    context: &DiscoveryContext,
    options: &AwsLoginOptions,
) -> Result<(String, String), DiscoveryError> {
    let region = options.region.as_deref();
    if let Some(region) = region.filter(|region| !is_aws_region(region)) {
        return Err(DiscoveryError::Setting(format!(
            "{:?} is not an AWS region such as eu-west-1",
            excerpt(region)
        )));
    }
    let from_variable = || context.variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
    if let Some(url) = options.sts_endpoint.as_deref().or_else(from_variable) {
        let uri: Uri = url.parse().unwrap_or_default();
        let region = region
            .or_else(|| region_of_host(uri.host()?))
            .or_else(|| configured_region(context));
        return Ok((url.to_owned(), region.unwrap_or(GLOBAL_REGION).to_owned()));
    }
    let prefers_regional = context.variable(&["AWS_STS_REGIONAL_ENDPOINTS"]) == Some("regional");
    let lacks_global =
        |region: &str| region.starts_with("us-gov-") || partition_domain(region) != "amazonaws.com";
    let own = configured_region(context).filter(|own| prefers_regional || lacks_global(own));
    let template = &context.endpoints.aws_sts;
    Ok(match region.or(own) {
        Some(region) => (api_url(context, "STS", template, region), region.to_owned()),
        None => {
            let global = template.replace(".{region}", "");
            let url = api_url(context, "STS", &global, GLOBAL_REGION);
            (url, GLOBAL_REGION.to_owned())
        }
    })
}

/// Returns the region in a name such as `sts.eu-west-1.amazonaws.com`, or in the name of a VPC endpoint.
fn region_of_host(host: &str) -> Option<&str> {
    if host == "sts.amazonaws.com" {
        return Some(GLOBAL_REGION);
    }
    let mut labels = host.split_once(".amazonaws.")?.0.rsplit('.');
    labels.find(|label| is_aws_region(label))
}

/// Signs the request that reads the caller's own role or user.
async fn entity_request(
    context: &DiscoveryContext,
    sts: &AwsCaller,
    headers: BTreeMap<String, String>,
    now: &str,
) -> Result<SignedAwsRequest, DiscoveryError> {
    let response = sts.call(GET_CALLER_IDENTITY, now).await?;
    if !response.status.is_success() {
        return Err(refusal(OPERATION, &response));
    }
    let principal = IamCaller::parse(&response.text())
        .and_then(|caller| IamPrincipal::parse(&caller.arn))
        .map_err(|why| DiscoveryError::unusable(OPERATION, why))?;
    let (action, field) = match principal.kind {
        IamPrincipalKind::Role => ("GetRole", "RoleName"),
        IamPrincipalKind::User => ("GetUser", "UserName"),
    };
    let body = form_encoded(&[
        ("Action", action),
        (field, &principal.name),
        ("Version", "2010-05-08"),
    ]);
    // IAM has one endpoint in each partition. This machine only signs for the endpoint, and never calls it.
    let (usual, region) = match principal.partition.as_str() {
        "aws-cn" => ("https://iam.cn-north-1.amazonaws.com.cn/", "cn-north-1"),
        "aws-us-gov" => ("https://iam.us-gov.amazonaws.com/", "us-gov-west-1"),
        _ => ("https://iam.amazonaws.com/", GLOBAL_REGION),
    };
    let url = api_url(context, "IAM", usual, region);
    let scope = SigningScope {
        region,
        service: "iam",
        timestamp: now,
    };
    let headers = signed_headers(&url, &body, headers, &scope, &sts.credentials)?;
    Ok(SignedAwsRequest { url, headers, body })
}

#[cfg(test)]
mod tests {
    use super::region_of_host;

    #[test]
    fn region_is_derived_from_endpoint_name() {
        for (host, region) in [
            ("sts.amazonaws.com", Some("us-east-1")),
            ("sts-fips.us-west-2.amazonaws.com", Some("us-west-2")),
            (
                "vpce-0a-b1.sts.eu-west-1.vpce.amazonaws.com",
                Some("eu-west-1"),
            ),
            ("sts-proxy-1.example", None),
        ] {
            assert_eq!(region_of_host(host), region, "{host}");
        }
    }
}
