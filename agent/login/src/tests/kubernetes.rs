use weft_identity::pki::{CaRequest, create_ca};

use super::*;

const API: &str = "https://10.0.0.1:6443";
const REVIEWS: &str = "https://10.0.0.1:6443/apis/authentication.k8s.io/v1/tokenreviews";
const ACCOUNT: &str = "https://10.0.0.1:6443/api/v1/namespaces/prod/serviceaccounts/web";

fn reviewed(status: &Value) -> TestLogin {
    let login = TestLogin::new();
    let review = json!({"kind": "TokenReview", "status": status});
    login.provider.answer(REVIEWS, 201, &review);
    let account = json!({"metadata": {"name": "web"}});
    login.provider.answer(ACCOUNT, 200, &account);
    login
}

fn valid_status() -> Value {
    let user = json!({"username": "system:serviceaccount:prod:web", "uid": "u-1"});
    json!({"authenticated": true, "user": user})
}

async fn log_in(login: &TestLogin, token: &str) -> Result<LoginClaims, LoginError> {
    let ca = create_ca(&CaRequest::new("kubernetes"), login.clock.wall()).unwrap();
    let config = json!({
        "Host": "10.0.0.1:6443", "CACert": ca.certificate, "ServiceAccountJWT": "reviewer.a.b",
    });
    let method = method("kubernetes", &config);
    login.verifier.verify(&method, token).await
}

#[tokio::test]
async fn service_account_is_identified_by_token_review() {
    let login = reviewed(&valid_status());
    let claims = log_in(&login, "pod.a.b").await.unwrap();
    assert!(claims.matches("serviceaccount.namespace == prod and serviceaccount.name == web"));
    assert!(!claims.matches("value.team is empty"));
    assert_eq!(claims.variable("serviceaccount.uid"), Some("u-1"));
    let requests = login.provider.requests.lock();
    let body: Value = serde_json::from_slice(requests[0].body()).unwrap();
    assert_eq!(body["spec"]["token"], "pod.a.b");
    for request in requests.iter() {
        assert!(request.uri().to_string().starts_with(API));
        assert_eq!(request.headers()["authorization"], "Bearer reviewer.a.b");
        assert!(!format!("{request:?}").contains("reviewer.a.b"));
    }
}

#[tokio::test]
async fn token_review_must_confirm_configured_audience() {
    for (confirmed, is_accepted) in [
        (json!(["weft"]), true),
        (json!(["vault"]), false),
        (Value::Null, false),
    ] {
        let mut status = valid_status();
        status["audiences"] = confirmed;
        let login = reviewed(&status);
        let ca = create_ca(&CaRequest::new("kubernetes"), login.clock.wall()).unwrap();
        let config = json!({"Host": "10.0.0.1:6443", "CACert": ca.certificate, "ServiceAccountJWT": "reviewer.a.b", "Audiences": ["weft"]});
        assert_eq!(
            login
                .verifier
                .verify(&method("kubernetes", &config), "pod.a.b")
                .await
                .is_ok(),
            is_accepted
        );
        let body: Value = serde_json::from_slice(login.provider.requests.lock()[0].body()).unwrap();
        assert_eq!(body["spec"]["audiences"], json!(["weft"]));
    }
}

#[tokio::test]
async fn annotation_overrides_service_account_name() {
    let login = reviewed(&valid_status());
    let annotations = json!({"consul.hashicorp.com/service-name": "frontend"});
    let account = json!({"metadata": {"annotations": annotations}});
    login.provider.answer(ACCOUNT, 200, &account);
    let claims = log_in(&login, "pod.a.b").await.unwrap();
    assert_eq!(claims.variable("serviceaccount.name"), Some("frontend"));
}

#[tokio::test]
async fn login_without_valid_service_account_token_is_rejected() {
    let person = json!({"authenticated": true, "user": {"username": "eve"}});
    let failed = json!({"authenticated": false, "error": "token expired"});
    for (status, cause) in [
        (json!({}), "service account jwt not valid"),
        (failed, "token expired"),
        (person, "not a service account"),
    ] {
        let error = log_in(&reviewed(&status), "pod.a.b").await.unwrap_err();
        assert_eq!(error.reason(), "login.kubernetes");
        assert!(error.to_string().contains(cause), "{error}");
    }
    // A string that is not a JWT is rejected without calling the Kubernetes API.
    let login = reviewed(&valid_status());
    let error = log_in(&login, "password").await.unwrap_err();
    assert_eq!(error.reason(), "login.token.malformed");
    assert!(login.provider.requests.lock().is_empty());
}

#[tokio::test]
async fn forbidden_token_review_is_reported_as_provider_error() {
    let login = reviewed(&valid_status());
    login
        .provider
        .answer(REVIEWS, 403, &json!({"reason": "Forbidden"}));
    let error = log_in(&login, "pod.a.b").await.unwrap_err();
    assert!(matches!(error, LoginError::Provider { .. }), "{error}");
    assert!(error.to_string().contains("403"), "{error}");
}
