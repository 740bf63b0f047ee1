//! The flags of `weft login` for an auth method of type `aws-iam`.

use clap::Args;
use weft_discovery::{
    AwsCredentials, AwsLoginOptions, DiscoveryContext, DiscoveryError, aws_bearer_token,
};
use weft_identity::Secret;

use crate::failure::{CliExit, CliFailure};

#[derive(Args)]
pub(super) struct AwsLoginArgs {
    /// Type aws-iam: sign the login with the AWS credentials of the environment, profile, ECS task or EC2 instance
    #[arg(long, conflicts_with = "bearer_token_file")]
    aws_auto_bearer_token: bool,
    /// Type aws-iam: let the server read the path and tags of the role or user, for EnableIAMEntityDetails
    #[arg(long, requires = "aws_auto_bearer_token")]
    aws_include_entity: bool,
    /// Type aws-iam: URL of STS to sign for; the default is the endpoint of -aws-region, or else the global endpoint
    #[arg(long, value_name = "URL", requires = "aws_auto_bearer_token")]
    aws_sts_endpoint: Option<String>,
    /// Type aws-iam: URL of IAM to sign for, with -aws-include-entity
    #[arg(long, value_name = "URL", requires = "aws_auto_bearer_token")]
    aws_iam_endpoint: Option<String>,
    /// Type aws-iam: region of the auth method's STSEndpoint
    #[arg(long, value_name = "REGION", requires = "aws_auto_bearer_token")]
    aws_region: Option<String>,
    /// Type aws-iam: the ServerIDHeaderValue of the auth method
    #[arg(long, value_name = "VALUE", requires = "aws_auto_bearer_token")]
    aws_server_id_header_value: Option<String>,
    /// Type aws-iam: access key ID to use instead of the credentials of the environment
    #[arg(long, value_name = "ID", requires_all = ["aws_auto_bearer_token", "aws_secret_access_key"])]
    aws_access_key_id: Option<String>,
    /// Type aws-iam: secret of that access key; prefer AWS_SECRET_ACCESS_KEY, because other users can see flags
    #[arg(long, value_name = "SECRET", requires = "aws_access_key_id")]
    aws_secret_access_key: Option<String>,
    /// Type aws-iam: session token of that access key
    #[arg(long, value_name = "TOKEN", requires = "aws_access_key_id")]
    aws_session_token: Option<String>,
}

impl AwsLoginArgs {
    /// Returns `None` without `-aws-auto-bearer-token`.
    pub(super) async fn bearer_token(
        &self,
        cloud: &DiscoveryContext,
    ) -> Result<Option<Secret<String>>, CliFailure> {
        if !self.aws_auto_bearer_token {
            return Ok(None);
        }
        // As in Consul, an empty value means that the flag is not set, so that scripts can pass optional variables.
        let given = |flag: &Option<String>| flag.clone().filter(|value| !value.is_empty());
        let key_id = given(&self.aws_access_key_id);
        let secret = given(&self.aws_secret_access_key);
        let session_token = given(&self.aws_session_token);
        if key_id.is_some() != secret.is_some() || (session_token.is_some() && key_id.is_none()) {
            return Err(CliFailure::usage(
                "-aws-access-key-id and -aws-secret-access-key both need a value",
            ));
        }
        let options = AwsLoginOptions {
            include_entity: self.aws_include_entity,
            sts_endpoint: given(&self.aws_sts_endpoint),
            region: given(&self.aws_region),
            server_id_header_value: given(&self.aws_server_id_header_value),
            credentials: AwsCredentials::new(
                key_id.as_deref(),
                secret.as_deref(),
                session_token.as_deref(),
            ),
        };
        let mut cloud = cloud.clone();
        if let Some(url) = given(&self.aws_iam_endpoint) {
            let variable = "AWS_ENDPOINT_URL_IAM".to_owned();
            cloud.environment.insert(variable, url);
        }
        let token = aws_bearer_token(&cloud, &options).await;
        token
            .map(Some)
            .map_err(|error| CliFailure::from(error).context("Error with aws-iam auth method"))
    }
}

impl From<DiscoveryError> for CliFailure {
    fn from(error: DiscoveryError) -> Self {
        let exit = match error {
            DiscoveryError::NoCredentials { .. } | DiscoveryError::Refused { .. } => {
                CliExit::Denied
            }
            DiscoveryError::Unreachable { .. } => CliExit::Unreachable,
            DiscoveryError::TimedOut(_) => CliExit::Timeout,
            DiscoveryError::Setting(_)
            | DiscoveryError::File { .. }
            | DiscoveryError::UnusableAnswer { .. } => CliExit::Negative,
        };
        Self::new(exit, error.to_string())
    }
}
