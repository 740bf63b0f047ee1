//! Logins with Kubernetes service account tokens.
//!
//! Submits the token to the Kubernetes `TokenReview` API and interprets the response. The signature is verified by the
//! API server, not locally.
//!
//! See "Kubernetes auth method" in the Consul docs and `TokenReview` in the Kubernetes API reference.

use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use serde_json::{Value, json};
use weft_outbound::escape;

use crate::bearer_token::check_form;
use crate::claims::{LoginClaims, ServiceAccount};
use crate::error::LoginError;
use crate::provider::ProviderConnector;
use crate::settings::{KubernetesSettings, POD_TOKEN_PATH};

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
/// JSON pointer to the annotation that overrides the service account's name.
const SERVICE_NAME: &str = "/metadata/annotations/consul.hashicorp.com~1service-name";

/// Verifies a service account token through the `TokenReview` API.
pub(crate) async fn review(
    connector: &ProviderConnector,
    settings: &KubernetesSettings,
    bearer: &str,
) -> Result<LoginClaims, LoginError> {
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": check_form(bearer)?, "audiences": settings.audiences},
    });
    let review = call(connector, settings, TOKEN_REVIEWS, Some(body)).await?;
    let mut account = reviewed_account(&review)?;
    // Require the response to confirm an audience, because an API server that ignores audiences returns an empty list.
    let confirmed = review
        .pointer("/status/audiences")
        .and_then(Value::as_array);
    if !settings.audiences.is_empty()
        && !confirmed
            .into_iter()
            .flatten()
            .any(|one| settings.audiences.iter().any(|wanted| one == wanted))
    {
        return Err(refused("the token is for none of the Audiences"));
    }
    let path = format!(
        "/api/v1/namespaces/{}/serviceaccounts/{}",
        escape(&account.namespace),
        escape(&account.name)
    );
    let details = call(connector, settings, &path, None).await?;
    if let Some(name) = details.pointer(SERVICE_NAME).and_then(Value::as_str) {
        account.name = name.to_owned();
    }
    Ok(LoginClaims::from_service_account(account))
}

async fn call(
    connector: &ProviderConnector,
    settings: &KubernetesSettings,
    path: &str,
    body: Option<Value>,
) -> Result<Value, LoginError> {
    let address = settings.api.with_path(path);
    let token = match &settings.service_account_jwt {
        Some(token) => token.reveal().clone(),
        None => std::fs::read_to_string(POD_TOKEN_PATH).map_err(|error| {
            LoginError::invalid_method(format!(
                "Config.ServiceAccountJWT is not set, and {POD_TOKEN_PATH} cannot be read: {error}"
            ))
        })?,
    };
    let credential = format!("Bearer {}", token.trim());
    let request = Request::builder().header(AUTHORIZATION, credential);
    let response = match body {
        None => connector.call(&address, request, Bytes::new()).await?,
        Some(body) => {
            let request = request
                .method("POST")
                .header(CONTENT_TYPE, "application/json");
            connector.call(&address, request, body.to_string()).await?
        }
    };
    address.read_json(&response)
}

fn reviewed_account(review: &Value) -> Result<ServiceAccount, LoginError> {
    let text = |pointer: &str| {
        let value = review.pointer(pointer).and_then(Value::as_str);
        value.unwrap_or_default()
    };
    let is_authenticated = review.pointer("/status/authenticated") == Some(&Value::Bool(true));
    let error = text("/status/error");
    if !is_authenticated || !error.is_empty() {
        let error = match error {
            "" => "service account jwt not valid",
            error => error,
        };
        return Err(refused(error));
    }
    let user: Vec<&str> = text("/status/user/username").split(':').collect();
    match user.as_slice() {
        ["system", "serviceaccount", namespace, name] => Ok(ServiceAccount {
            namespace: (*namespace).to_owned(),
            name: (*name).to_owned(),
            uid: text("/status/user/uid").to_owned(),
        }),
        _ => Err(refused("username returned is not a service account")),
    }
}

fn refused(why: &str) -> LoginError {
    LoginError::denied(
        "login.kubernetes",
        format!("lookup failed: {why}. Log in with a current token of a service account"),
    )
}
