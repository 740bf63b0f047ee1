//! Logins with AWS identities. The provider is in memory, and does not verify signatures.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_outbound::HostOverride;
use weft_proto::v1;

use super::{Availability, TestLogin, method};
use crate::settings::MethodSettings;
use crate::{
    AWS_SERVER_ID_HEADER, IamPrincipal, LoginClaims, LoginError, SignedAwsRequest, bind,
    check_binding_rule_of_method,
};

const STS: &str = "http://127.0.0.1:1/sts";
const IAM: &str = "http://127.0.0.1:1/iam";
const GET_CALLER: &str = "Action=GetCallerIdentity&Version=2011-06-15";
const GET_ROLE: &str = "Action=GetRole&RoleName=Web&Version=2010-05-08";
const SESSION: &str = "arn:aws:sts::111122223333:assumed-role/Web/task-1";
const ROLE: &str = "arn:aws:iam::111122223333:role/Web";

fn config(changes: &Value) -> Value {
    let mut config =
        json!({"BoundIAMPrincipalARNs": [ROLE], "STSEndpoint": STS, "IAMEndpoint": IAM});
    for (name, value) in changes.as_object().unwrap() {
        config[name] = value.clone();
    }
    config
}

fn details_config() -> Value {
    config(&json!({
        "BoundIAMPrincipalARNs": ["arn:aws:iam::111122223333:role/shop/*"],
        "EnableIAMEntityDetails": true, "IAMEntityTags": ["weft.service", "absent"],
    }))
}

/// Returns a request whose `Authorization` header lists all its headers as signed.
fn signed(url: &str, body: &str, extra: &[(&str, &str)]) -> SignedAwsRequest {
    let usual = [
        ("content-type", "application/x-www-form-urlencoded"),
        ("x-amz-date", "20270115T080000Z"),
    ];
    let headers = usual.iter().chain(extra);
    let mut headers: BTreeMap<String, String> = headers
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let names = headers.keys().cloned().collect::<Vec<_>>().join(";");
    headers.entry("authorization".into()).or_insert(format!(
        "AWS4-HMAC-SHA256 Credential=A/20270115/us-east-1/sts/aws4_request, SignedHeaders=host;{names}, Signature=00"
    ));
    SignedAwsRequest {
        url: url.to_owned(),
        headers,
        body: body.to_owned(),
    }
}

fn token(url: &str, body: &str, extra: &[(&str, &str)]) -> String {
    signed(url, body, extra).to_bearer_token()
}

fn token_with_entity(url: &str, body: &str) -> String {
    let mut request = signed(STS, GET_CALLER, &[]);
    let entity = signed(url, body, &[]).to_entity_headers();
    request.headers.extend(entity);
    request.to_bearer_token()
}

/// Returns a login test in which STS identifies the caller as a session of the role `Web`.
fn aws() -> TestLogin {
    let test = TestLogin::new();
    respond(&test, STS, 200, &caller(SESSION));
    respond(&test, IAM, 200, &role("AROAWEB", "/shop/"));
    test
}

fn respond(test: &TestLogin, url: &str, status: u16, body: &str) {
    let mut responses = test.provider.responses.lock();
    responses.insert(url.to_owned(), (status, body.to_owned()));
}

fn caller(arn: &str) -> String {
    format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><GetCallerIdentityResult>\
         <Arn>{arn}</Arn><UserId>AROAWEB:task-1</UserId><Account>111122223333</Account>\
         </GetCallerIdentityResult></GetCallerIdentityResponse>"
    )
}

fn role(id: &str, path: &str) -> String {
    format!(
        "<GetRoleResponse><GetRoleResult><Role><Path>{path}</Path><RoleId>{id}</RoleId>\
         <Arn>arn:aws:iam::111122223333:role{path}Web</Arn><Tags>\
         <member><Key>weft.service</Key><Value>front</Value></member>\
         <member><Key>owner</Key><Value>pay</Value></member><member><Key>empty</Key><Value/></member>\
         </Tags></Role></GetRoleResult></GetRoleResponse>"
    )
}

fn error_response(code: &str, message: &str) -> String {
    format!(
        "<ErrorResponse><Error><Code>{code}</Code><Message>{message}</Message></Error></ErrorResponse>"
    )
}

async fn log_in(test: &TestLogin, config: &Value, token: &str) -> Result<LoginClaims, LoginError> {
    test.verifier
        .verify(&method("aws-iam", config), token)
        .await
}

fn rule(selector: &str, name: &str) -> v1::AclBindingRule {
    v1::AclBindingRule {
        auth_method: "ci".into(),
        selector: selector.into(),
        bind_type: "service".into(),
        bind_name: name.into(),
        ..v1::AclBindingRule::default()
    }
}

fn bound_service(claims: &LoginClaims, selector: &str, name: &str) -> Option<String> {
    let mut grants = bind(claims, &[Arc::new(rule(selector, name))]).unwrap();
    Some(grants.service_identities.pop()?.service_name)
}

#[tokio::test]
async fn assumed_role_logs_in_with_its_name_id_and_account() {
    let test = aws();
    let bearer = token(STS, GET_CALLER, &[]);
    let claims = log_in(&test, &config(&json!({})), &bearer).await.unwrap();
    let name = "${entity_name}-${entity_id}-${account_id}";
    assert_eq!(
        bound_service(&claims, "entity_name == Web", name).unwrap(),
        "web-aroaweb-111122223333"
    );
    assert_eq!(bound_service(&claims, "account_id == \"1\"", name), None);
    assert_eq!(test.provider.requests_to(IAM), 0);
}

#[tokio::test]
async fn entity_details_provide_path_and_listed_tags() {
    let bearer = token_with_entity(IAM, GET_ROLE);
    let claims = log_in(&aws(), &details_config(), &bearer).await.unwrap();
    for (selector, is_match) in [
        ("entity_path == \"/shop/\"", true),
        ("entity_tags[\"weft.service\"] == front", true),
        ("entity_tags.absent == \"\"", true),
        ("entity_tags.owner == pay", false),
    ] {
        let service = bound_service(&claims, selector, "${entity_tags.weft.service}");
        assert_eq!(
            service.as_deref(),
            is_match.then_some("front"),
            "{selector}"
        );
    }
}

#[tokio::test]
async fn untrusted_principals_are_denied() {
    for arn in [
        "arn:aws:sts::111122223333:assumed-role/Web2/task-1",
        "arn:aws:sts::444455556666:assumed-role/Web/task-1",
        "arn:aws:sts::111122223333:assumed-role/Other/Web",
        "arn:aws:iam::111122223333:user/Web",
        "arn:aws:sts::111122223333:federated-user/Web",
        "arn:aws:iam::111122223333:root",
    ] {
        let test = aws();
        respond(&test, STS, 200, &caller(arn));
        let login = log_in(&test, &config(&json!({})), &token(STS, GET_CALLER, &[])).await;
        assert_eq!(login.unwrap_err().reason(), "login.aws.principal", "{arn}");
    }
    for (entity, expected) in [
        (role("AROAOTHER", "/shop/"), "unique id mismatch"),
        (role("AROAWEB", "/shopping/"), "is not trusted"),
    ] {
        let test = aws();
        respond(&test, IAM, 200, &entity);
        let login = log_in(&test, &details_config(), &token_with_entity(IAM, GET_ROLE)).await;
        let error = login.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn request_goes_to_configured_endpoint_with_signed_host_and_known_headers() {
    let test = aws();
    let host = "sts.eu-west-1.amazonaws.com";
    let extra = [("x-amz-user-agent", "sdk"), ("content-length", "1")];
    let mut request = signed(&format!("https://{host}"), GET_CALLER, &extra);
    for name in ["accept", "host", "x-forwarded-host"] {
        request.headers.insert(name.into(), "unsigned".into());
    }
    let config = config(&json!({"AllowedSTSHeaderValues": ["X-Amz-User-Agent"]}));
    let login = log_in(&test, &config, &request.to_bearer_token()).await;
    login.unwrap();
    let requests = test.provider.requests.lock();
    let [sent] = requests.as_slice() else {
        panic!("{} requests", requests.len());
    };
    assert_eq!(sent.uri(), STS);
    assert_eq!(sent.extensions().get::<HostOverride>().unwrap().0, host);
    let names: Vec<&str> = sent.headers().keys().map(|name| name.as_str()).collect();
    let expected = "authorization content-type x-amz-date x-amz-user-agent";
    assert_eq!(names.join(" "), expected);
}

async fn assert_rejected_unsent(config: &Value, bearer: &str, expected: &str) {
    let test = aws();
    let error = log_in(&test, config, bearer).await.unwrap_err();
    assert!(matches!(error, LoginError::Denied { .. }), "{error}");
    assert!(error.to_string().contains(expected), "{expected}: {error}");
    assert!(test.provider.requests.lock().is_empty(), "{expected}");
}

#[tokio::test]
async fn tokens_for_other_addresses_are_rejected_before_any_request() {
    for (url, expected) in [
        ("http://127.0.0.1:2/sts", "neither an endpoint"),
        ("http://127.0.0.1:1/other", "neither an endpoint"),
        ("https://sts.amazonaws.com.example/", "neither an endpoint"),
        (
            "https://sts.example.s3.amazonaws.com/",
            "neither an endpoint",
        ),
        (
            "https://sts.s3-us-west-1.amazonaws.com/",
            "neither an endpoint",
        ),
        ("https://a@sts.amazonaws.com/", "neither an endpoint"),
        ("https://iam.amazonaws.com/", "neither an endpoint"),
        ("http://127.0.0.1:1/sts?Action=AssumeRole", "query"),
        ("", "not valid"),
    ] {
        assert_rejected_unsent(&config(&json!({})), &token(url, GET_CALLER, &[]), expected).await;
    }
    let bearer = token_with_entity("http://127.0.0.1:2/iam", GET_ROLE);
    assert_rejected_unsent(&details_config(), &bearer, "neither an endpoint").await;
}

#[tokio::test]
async fn other_operations_are_rejected_before_any_request() {
    for body in [
        "",
        "Action=GetSessionToken",
        "Action=GetCallerIdentity&Action=AssumeRole",
        "Action=GetCallerIdentity&%41ction=AssumeRole",
        "Action=GetCallerIdentity&Version=1;Action=AssumeRole",
        GET_ROLE,
    ] {
        let bearer = token(STS, body, &[]);
        assert_rejected_unsent(&config(&json!({})), &bearer, "iam_request_body").await;
    }
    for body in [
        "Action=DeleteRole&RoleName=Web",
        "Action=GetRole&UserName=Web",
        "Action=GetUser",
        GET_CALLER,
    ] {
        let bearer = token_with_entity(IAM, body);
        assert_rejected_unsent(&details_config(), &bearer, "the IAM request").await;
    }
}

#[tokio::test]
async fn malformed_tokens_are_rejected_before_any_request() {
    let valid = token(STS, GET_CALLER, &[]);
    let with_header = |name: &str, value: &str| token(STS, GET_CALLER, &[(name, value)]);
    let two_lists = "AWS4-HMAC-SHA256 Credential=A, SignedHeaders=a, SignedHeaders=b, Signature=0";
    for (bearer, expected) in [
        ("ey.ey.sig".to_owned(), "not a JSON object"),
        (" ".repeat(70_000), "more than 65536 bytes"),
        (valid.replace("POST", "GET"), "must be POST"),
        (valid.replace("_url\":\"", "_url\":\"!"), "base64"),
        (with_header("X-AMZ-DATE", "1"), "exactly one value"),
        (with_header("x-amz-target", "a"), "AllowedSTSHeaderValues"),
        (with_header("accept", "a"), "AllowedSTSHeaderValues"),
        (with_header("x-amz-date", "1\r\nA: b"), "not valid in HTTP"),
        (with_header("content-type", "text/json"), "Content-Type"),
        (with_header("authorization", two_lists), "Authorization"),
    ] {
        assert_rejected_unsent(&config(&json!({})), &bearer, expected).await;
    }
    assert_rejected_unsent(&details_config(), &valid, "-aws-include-entity").await;
}

#[tokio::test]
async fn server_id_must_match_and_be_signed() {
    let config = config(&json!({"ServerIDHeaderValue": "prod"}));
    let with_id = |id: &str| token(STS, GET_CALLER, &[(AWS_SERVER_ID_HEADER, id)]);
    log_in(&aws(), &config, &with_id("prod")).await.unwrap();
    assert_rejected_unsent(&config, &with_id("test"), "has another value").await;
    let mut request = signed(STS, GET_CALLER, &[]);
    assert_rejected_unsent(&config, &request.to_bearer_token(), "is missing").await;
    let id = AWS_SERVER_ID_HEADER.to_owned();
    request.headers.insert(id, "prod".into());
    assert_rejected_unsent(&config, &request.to_bearer_token(), "is not signed").await;
}

#[tokio::test(start_paused = true)]
async fn only_temporary_failures_are_retried() {
    let bearer = token(STS, GET_CALLER, &[]);
    let wrong = error_response("SignatureDoesNotMatch", "No.\nx-amz-security-token:secret");
    let throttled = error_response("Throttling", "Rate exceeded");
    let nested = format!("<Other>{}</Other>", caller(SESSION));
    for (status, body, reason, requests) in [
        (403, wrong, "login.aws.refused", 1),
        (400, throttled, "login.provider.unreachable", 3),
        (503, String::new(), "login.provider.unreachable", 3),
        (307, caller(SESSION), "login.provider.response", 1),
        (200, nested, "login.provider.response", 1),
        (200, "{}".to_owned(), "login.provider.response", 1),
    ] {
        let test = aws();
        respond(&test, STS, status, &body);
        let login = log_in(&test, &config(&json!({"MaxRetries": 2})), &bearer).await;
        let error = login.unwrap_err();
        assert_eq!(error.reason(), reason, "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
        assert_eq!(test.provider.requests.lock().len(), requests, "{error}");
    }
    let test = aws();
    test.provider.set(Availability::Slow);
    let login = log_in(&test, &config(&json!({"MaxRetries": 1000})), &bearer).await;
    assert_eq!(login.unwrap_err().reason(), "login.provider.unreachable");
    assert_eq!(test.provider.requests_to(STS), 2, "retries end in time");
}

#[test]
fn invalid_settings_are_reported_by_name() {
    let wildcard =
        |arn: &str| json!({"BoundIAMPrincipalARNs": [arn], "EnableIAMEntityDetails": true});
    for (changes, expected) in [
        (json!({"BoundIAMPrincipalARNs": []}), "is required"),
        (
            json!({"BoundIAMPrincipalARNs": [format!("{ROLE}*")]}),
            "to use wildcards",
        ),
        (wildcard("arn:aws:iam::*:role/Web"), "Only one wildcard"),
        (wildcard("arn:aws:iam::1111*"), "Invalid principal ARN"),
        (wildcard("arn:aws:s3:::bucket"), "Invalid principal ARN"),
        (json!({"IAMEntityTags": ["a"]}), "to use IAMEntityTags"),
        (json!({"MaxRetries": -1}), "'MaxRetries' must be"),
        (
            json!({"STSEndpoint": "http://sts.example"}),
            "STSEndpoint is invalid",
        ),
        (
            json!({"IAMEndpoint": "https://iam.example/?a"}),
            "IAMEndpoint is invalid",
        ),
        (json!({"STSRegion": "example/"}), "STSRegion"),
        (
            json!({"AllowedSTSHeaderValues": ["a b"]}),
            "AllowedSTSHeaderValues",
        ),
        (json!({"STSEndpont": STS}), "did you mean STSEndpoint?"),
        (json!({"JWKSURL": STS}), "must not be set"),
    ] {
        let checked = aws()
            .verifier
            .check_method(&method("aws-iam", &config(&changes)));
        let error = checked.unwrap_err().to_string();
        assert!(error.contains(expected), "{changes}: {error}");
    }
}

#[test]
fn default_endpoint_is_global_unless_region_is_set() {
    for (region, expected) in [
        ("", "https://sts.amazonaws.com"),
        ("eu-west-1", "https://sts.eu-west-1.amazonaws.com"),
        ("cn-north-1", "https://sts.cn-north-1.amazonaws.com.cn"),
    ] {
        let config = json!({"BoundIAMPrincipalARNs": ROLE, "STSRegion": region});
        let Ok(MethodSettings::AwsIam(parsed)) = MethodSettings::parse(&method("aws-iam", &config))
        else {
            panic!("{config}");
        };
        assert_eq!(parsed.sts.url(), expected);
    }
}

#[test]
fn binding_rules_can_use_only_fields_of_their_method() {
    let plain = config(&json!({}));
    for (config, rule, is_valid) in [
        (&plain, rule("account_id == \"1\"", "${entity_name}"), true),
        (&plain, rule("value.team == pay", "web"), false),
        (&plain, rule("", "${entity_path}"), false),
        (&details_config(), rule("", "${entity_tags.absent}"), true),
        (&details_config(), rule("", "${entity_tags.owner}"), false),
    ] {
        let checked = check_binding_rule_of_method(&rule, &method("aws-iam", config));
        assert_eq!(checked.is_ok(), is_valid, "{rule:?}");
    }
}

#[test]
fn user_name_excludes_path() {
    let user = IamPrincipal::parse("arn:aws-cn:iam::111122223333:user/staff/eve").unwrap();
    assert_eq!(user.name, "eve");
}
