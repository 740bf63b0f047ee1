//! Finds AWS credentials, searching the same sources in the same order as the AWS SDKs.
//!
//! See "AWS SDKs and Tools standardized credential providers" in the AWS docs.

use std::path::Path;

use http::Request;
use serde::Deserialize;
use weft_identity::Secret;

use super::metadata::InstanceMetadata;
use super::profile;
use super::roles::{self, AssumeRoleSource};
use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};
use crate::http_client::CloudHttpClient;

/// Maximum length of a chain of `source_profile` references.
const PROFILE_CHAIN_MAX: usize = 4;
const ROLES: &str = "iam/security-credentials/";

/// An AWS access key.
#[derive(Clone, Debug)]
pub struct AwsCredentials {
    pub(super) access_key_id: String,
    pub(super) secret_access_key: Secret<String>,
    /// Set only for temporary credentials.
    pub(super) session_token: Option<Secret<String>>,
}

/// Credentials as returned by the instance metadata service and the container credentials endpoint.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TemporaryCredentials {
    access_key_id: String,
    secret_access_key: String,
    token: String,
}

impl AwsCredentials {
    /// Returns `None` unless both the key ID and the secret are set.
    #[must_use]
    pub fn new(
        id: Option<&str>,
        secret: Option<&str>,
        session_token: Option<&str>,
    ) -> Option<Self> {
        Some(Self {
            access_key_id: id?.to_owned(),
            secret_access_key: secret?.to_owned().into(),
            session_token: session_token.map(|token| token.to_owned().into()),
        })
    }
}

impl From<TemporaryCredentials> for AwsCredentials {
    fn from(temporary: TemporaryCredentials) -> Self {
        Self {
            access_key_id: temporary.access_key_id,
            secret_access_key: temporary.secret_access_key.into(),
            session_token: Some(temporary.token.into()),
        }
    }
}

/// Returns the first credentials found, trying in order: environment variables, web identity, profile, container and
/// instance. `remedy` is the advice in the error if there are none.
pub(super) async fn find(
    context: &DiscoveryContext,
    metadata: &InstanceMetadata<'_>,
    region: &str,
    remedy: &str,
) -> Result<AwsCredentials, DiscoveryError> {
    if let Some(found) = from_environment(context) {
        return Ok(found);
    }
    if let Some((role, file)) = context
        .variable(&["AWS_ROLE_ARN"])
        .zip(context.variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]))
    {
        return roles::assume(
            context,
            region,
            role,
            AssumeRoleSource::WebIdentity(Path::new(file)),
        )
        .await;
    }
    let named = context.variable(&["AWS_PROFILE"]);
    match (
        from_profile(context, metadata, region, named.unwrap_or("default"), 0).await?,
        named,
    ) {
        (Some(found), _) => Ok(found),
        (None, Some(name)) => Err(no_profile(name)),
        (None, None) => from_container_or_instance(context, metadata, remedy).await,
    }
}

fn from_environment(context: &DiscoveryContext) -> Option<AwsCredentials> {
    AwsCredentials::new(
        context.variable(&["AWS_ACCESS_KEY_ID"]),
        context.variable(&["AWS_SECRET_ACCESS_KEY"]),
        context.variable(&["AWS_SESSION_TOKEN"]),
    )
}

/// Fetches the container's credentials if a container endpoint is configured, and the instance's credentials otherwise.
async fn from_container_or_instance(
    context: &DiscoveryContext,
    metadata: &InstanceMetadata<'_>,
    remedy: &str,
) -> Result<AwsCredentials, DiscoveryError> {
    let of_ecs = context
        .variable(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"])
        .map(|path| format!("{}{path}", context.endpoints.aws_container_credentials));
    if let Some(url) = of_ecs
        .as_deref()
        .or(context.variable(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]))
    {
        return from_container(context, url).await;
    }
    from_instance(metadata)
        .await
        .map_err(|error| DiscoveryError::NoCredentials {
            provider: "aws",
            remedy: format!("{remedy} ({error})"),
        })
}

/// Resolves the credentials of a profile. `depth` is the number of `source_profile` references followed so far.
async fn from_profile(
    context: &DiscoveryContext,
    metadata: &InstanceMetadata<'_>,
    region: &str,
    name: &str,
    depth: usize,
) -> Result<Option<AwsCredentials>, DiscoveryError> {
    let settings = profile::read(context, name)?;
    let value = |key: &str| settings.get(key).map(String::as_str);
    let keys = AwsCredentials::new(
        value("aws_access_key_id"),
        value("aws_secret_access_key"),
        value("aws_session_token"),
    );
    let Some(role) = value("role_arn") else {
        return Ok(keys);
    };
    let source = match (
        value("web_identity_token_file"),
        value("source_profile"),
        value("credential_source"),
    ) {
        (Some(file), ..) => {
            return roles::assume(
                context,
                region,
                role,
                AssumeRoleSource::WebIdentity(Path::new(file)),
            )
            .await
            .map(Some);
        }
        (_, Some(other), _) if other != name && depth < PROFILE_CHAIN_MAX => {
            Box::pin(from_profile(context, metadata, region, other, depth + 1)).await?
        }
        (_, _, Some("Environment")) => from_environment(context),
        (_, _, Some(_)) => {
            let remedy =
                "the profile has a credential_source, so give the task or the instance an IAM role";
            Some(from_container_or_instance(context, metadata, remedy).await?)
        }
        _ => keys,
    };
    let proof = AssumeRoleSource::Credentials(
        source.ok_or_else(|| no_profile(name))?,
        value("external_id"),
    );
    roles::assume(context, region, role, proof).await.map(Some)
}

fn no_profile(name: &str) -> DiscoveryError {
    DiscoveryError::Setting(format!(
        "the files in ~/.aws have no access key for the profile {name:?} (AWS_PROFILE)"
    ))
}

async fn from_container(
    context: &DiscoveryContext,
    url: &str,
) -> Result<AwsCredentials, DiscoveryError> {
    let token = match context.variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]) {
        Some(file) => Some(read_file(Path::new(file))?),
        None => context
            .variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"])
            .map(str::to_owned),
    };
    let mut request = Request::get(url);
    if let Some(token) = token {
        request = request.header(http::header::AUTHORIZATION, token.trim());
    }
    let client = if url.starts_with("https://") {
        CloudHttpClient::for_api(context)?
    } else {
        CloudHttpClient::for_metadata()?
    };
    let response = client.send(request, "").await?;
    let found: TemporaryCredentials = response
        .json("the request for the container's credentials", |_| {
            "Give the task or pod an IAM role".to_owned()
        })?;
    Ok(found.into())
}

async fn from_instance(metadata: &InstanceMetadata<'_>) -> Result<AwsCredentials, DiscoveryError> {
    let roles = metadata.get(ROLES).await?;
    let role = roles.lines().next().unwrap_or_default();
    let found = metadata.get(&format!("{ROLES}{role}")).await?;
    let found: TemporaryCredentials = serde_json::from_str(&found).map_err(|error| {
        DiscoveryError::unusable("the request for the credentials of the instance", error)
    })?;
    Ok(found.into())
}
