//! Obtains the sidecar's ACL token: from the settings, from a file, or by logging in with an auth method.

use std::path::Path;
use std::time::Duration;

use http::Method;
use weft_api::acl::AclTokenRecord;
use weft_discovery::{DiscoveryContext, DiscoveryError};
use weft_identity::Secret;
use weft_proto::clock::from_rfc3339;
use weft_proto::v1;
use weft_server::sidecar_protocol::{LOGIN_PATH, login_body};

use super::servers::{RequestFailure, ServerLink};
use super::settings::{BearerSource, SidecarCredential};

/// An ACL token of the sidecar.
pub(super) struct ObtainedToken {
    pub(super) secret: Secret<String>,
    /// Time after which the token should be obtained again, or `None` if it never changes or expires.
    pub(super) refresh_after: Option<Duration>,
}

/// Returns a token. Files are read each time, because the platform may have replaced them.
pub(super) async fn obtain_token(
    credential: &SidecarCredential,
    link: &ServerLink,
    node: &v1::Node,
    cloud: &DiscoveryContext,
) -> Result<ObtainedToken, RequestFailure> {
    let (secret, refresh_after) = match credential {
        SidecarCredential::Token(secret) => (secret.clone(), None),
        SidecarCredential::TokenFile(path) => (read("TOKEN_FILE", path)?, Some(Duration::ZERO)),
        SidecarCredential::Login {
            auth_method,
            bearer,
        } => {
            let bearer = bearer_token(bearer, cloud).await?;
            let body = login_body(auth_method, bearer.reveal(), node);
            let reply = link.request(Method::POST, LOGIN_PATH, None, body.into());
            let token: AclTokenRecord = serde_json::from_slice(&reply.await?).map_err(|_| {
                RequestFailure::Unavailable("the response to the login is not a token".to_owned())
            })?;
            tracing::info!(auth_method, token.accessor = %token.accessor_id, "logged in");
            let refresh_after = lifetime(&token).map(|lifetime| lifetime / 2);
            (Secret::new(token.secret_id), refresh_after)
        }
    };
    Ok(ObtainedToken {
        secret,
        refresh_after,
    })
}

/// Checks that the credential's file, if any, can be read.
pub(super) fn check_file(credential: &SidecarCredential) -> Result<(), RequestFailure> {
    match credential {
        SidecarCredential::TokenFile(path) => read("TOKEN_FILE", path).map(drop),
        SidecarCredential::Login {
            bearer: BearerSource::File(path),
            ..
        } => read("BEARER_TOKEN_FILE", path).map(drop),
        _ => Ok(()),
    }
}

async fn bearer_token(
    source: &BearerSource,
    cloud: &DiscoveryContext,
) -> Result<Secret<String>, RequestFailure> {
    match source {
        BearerSource::Text(token) => Ok(token.clone()),
        BearerSource::File(path) => read("BEARER_TOKEN_FILE", path),
        BearerSource::Aws(options) => {
            let signed = weft_discovery::aws_bearer_token(cloud, options).await;
            signed.map_err(cloud_failure)
        }
    }
}

/// Classifies a failed request to AWS.
pub(super) fn cloud_failure(error: DiscoveryError) -> RequestFailure {
    let is_temporary = match &error {
        DiscoveryError::Unreachable { .. } | DiscoveryError::TimedOut(_) => true,
        DiscoveryError::Refused { status, .. } => {
            status.is_server_error() || *status == http::StatusCode::TOO_MANY_REQUESTS
        }
        _ => false,
    };
    if is_temporary {
        RequestFailure::Unavailable(error.to_string())
    } else {
        RequestFailure::Refused(error.to_string())
    }
}

fn read(variable: &str, path: &Path) -> Result<Secret<String>, RequestFailure> {
    let problem = match weft_config::read_value(path) {
        Ok(text) if !text.is_empty() => return Ok(Secret::new(text)),
        Ok(_) => "the file is empty".to_owned(),
        Err(cause) => cause.to_string(),
    };
    Err(RequestFailure::Refused(format!(
        "cannot read {} (WEFT_SIDECAR_{variable}): {problem}",
        path.display()
    )))
}

/// Returns the lifetime of a token that expires. Both times come from the server, so the local clock may be wrong.
fn lifetime(token: &AclTokenRecord) -> Option<Duration> {
    let created = from_rfc3339(&token.create_time)?;
    let expires = from_rfc3339(&token.expiration_time)?;
    let millis = expires.get().checked_sub(created.get())?;
    Some(Duration::from_millis(millis))
}
