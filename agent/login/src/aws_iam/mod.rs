//! Logins with AWS IAM identities.
//!
//! The bearer token is an `sts:GetCallerIdentity` request that the client has signed but not sent. The server sends the
//! request, and AWS verifies the signature and names the signer. The token may also contain a signed `iam:GetRole` or
//! `iam:GetUser` request, whose response has the signer's path and tags.
//!
//! The token is unauthenticated input. It never selects the destination, and it can contain no other operation (ADR 78).
//!
//! See "AWS IAM auth method" in the Consul docs, and the STS and IAM API references.

mod identity;
mod request;
mod response;
mod token;

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use weft_base::Backoff;

pub(crate) use identity::IamIdentity;
pub use identity::{IamPrincipal, IamPrincipalKind};
pub use response::IamCaller;
pub use token::{AWS_SERVER_ID_HEADER, SignedAwsRequest};

use crate::claims::LoginClaims;
use crate::error::LoginError;
use crate::provider::{ProviderAddress, ProviderConnector};
use crate::settings::AwsIamSettings;
use request::{AwsOperation, CheckedAwsRequest};
use response::{AwsRefusal, IamEntity};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// A request is not retried after this time, whatever `MaxRetries` is, because the client is waiting.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// Asks AWS who signed `bearer`, and checks that the auth method trusts the signer.
pub(crate) async fn verify(
    connector: &ProviderConnector,
    settings: &AwsIamSettings,
    bearer: &str,
) -> Result<LoginClaims, LoginError> {
    // Validate both requests before sending either.
    let signed = SignedAwsRequest::from_bearer_token(bearer)?;
    let identity_request = CheckedAwsRequest::for_sts(&signed, settings)?;
    let entity_request = if settings.has_entity_details {
        let embedded = signed.entity_request()?;
        Some(CheckedAwsRequest::for_iam(&embedded, settings)?)
    } else {
        None
    };

    let text = submit(connector, &identity_request, settings.retries_max).await?;
    let caller = IamCaller::parse(&text).map_err(|why| settings.sts.unusable_response(&why))?;
    let principal = IamPrincipal::parse(&caller.arn).map_err(untrusted)?;
    let mut identity = IamIdentity::new(&caller, &principal);
    let mut arn = principal.canonical_arn();

    if let Some(request) = entity_request {
        let text = submit(connector, &request, settings.retries_max).await?;
        let entity = IamEntity::parse(&text, request.operation)
            .map_err(|why| settings.iam.unusable_response(&why))?;
        // Only STS proves who the caller is. A caller may be allowed to read any role, including a trusted role.
        if entity.id != caller.entity_id() {
            return Err(untrusted(format!(
                "unique id mismatch in login token: {} is not the signer, {}",
                entity.arn, caller.arn
            )));
        }
        identity.add_details(&entity, &settings.entity_tags);
        arn = entity.arn;
    }
    if !settings.trusts(&arn) {
        return Err(untrusted(format!(
            "IAM principal {arn} is not trusted: an operator must add it to BoundIAMPrincipalARNs"
        )));
    }
    Ok(LoginClaims::from_iam_identity(identity))
}

/// Sends a request until AWS responds with a final result, and returns the body of a successful response.
async fn submit(
    connector: &ProviderConnector,
    request: &CheckedAwsRequest<'_>,
    retries_max: u32,
) -> Result<String, LoginError> {
    let started = tokio::time::Instant::now();
    let mut retries = 0;
    loop {
        let sent = connector.send(request.endpoint, request.head(), request.body.clone());
        let result = sent.await.and_then(|response| read(request, &response));
        let pause = BACKOFF.pause_after(retries);
        let may_retry = retries < retries_max && started.elapsed() + pause < RETRY_PERIOD;
        match result {
            Err(error) if may_retry && error.reason() == ProviderAddress::UNREACHABLE => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
        retries += 1;
    }
}

fn read(request: &CheckedAwsRequest<'_>, response: &Response<Bytes>) -> Result<String, LoginError> {
    let status = response.status();
    let refusal = AwsRefusal::parse(&String::from_utf8_lossy(response.body()));
    let is_throttled = status.as_u16() == 429
        || refusal
            .as_ref()
            .is_some_and(|refusal| refusal.code.starts_with("Throttling"));
    if status.is_server_error() || is_throttled {
        let why = format!("it is overloaded or failing (status {status})");
        return Err(request.endpoint.unreachable(&why));
    }
    match refusal {
        Some(refusal) if status.is_client_error() => Err(refused(request, &refusal)),
        _ => {
            let body = request.endpoint.successful_body(response)?;
            Ok(String::from_utf8_lossy(body).into_owned())
        }
    }
}

fn refused(request: &CheckedAwsRequest<'_>, refusal: &AwsRefusal) -> LoginError {
    let operation = request.operation.name();
    let remedy = if refusal.code.starts_with("AccessDenied") {
        format!("Allow {operation} in a policy of the role or user that logs in")
    } else if request.operation == AwsOperation::GetCallerIdentity && request.is_for_other_host() {
        format!(
            "The request was signed for {}, but the auth method sends it to {}. If their regions differ, set \
             STSEndpoint in the auth method, or log in with -aws-sts-endpoint",
            request.host,
            request.endpoint.url()
        )
    } else {
        "Check the client's AWS credentials and clock, and log in with a new bearer token"
            .to_owned()
    };
    let AwsRefusal { code, message } = refusal;
    LoginError::denied(
        "login.aws.refused",
        format!("AWS refused {operation}: {code}: {message}. {remedy}"),
    )
}

fn untrusted(message: String) -> LoginError {
    LoginError::denied("login.aws.principal", message)
}

fn invalid_token(why: impl std::fmt::Display) -> LoginError {
    LoginError::denied(
        "login.aws.token",
        format!("the bearer token is not valid for an auth method of type aws-iam: {why}"),
    )
}
