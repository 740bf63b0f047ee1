//! Validates a client's signed request before the server sends it.
//!
//! A [`CheckedAwsRequest`] goes to the auth method's endpoint, asks for one of three read-only operations, and has only
//! known headers.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, request};
use weft_base::excerpt;
use weft_outbound::HostOverride;

use super::invalid_token;
use super::token::{AWS_SERVER_ID_HEADER, SignedAwsRequest, is_login_header};
use crate::error::LoginError;
use crate::provider::ProviderAddress;
use crate::settings::{AwsIamSettings, is_aws_region};

/// Headers that the AWS SDKs add to a signed request.
const SDK_HEADERS: [&str; 11] = [
    "amz-sdk-invocation-id",
    "amz-sdk-request",
    "authorization",
    "content-type",
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];
/// Headers that the server's HTTP client derives from the request, and never takes from a token.
const FRAMING_HEADERS: [&str; 3] = ["content-length", "host", "transfer-encoding"];
const FORM: &str = "application/x-www-form-urlencoded";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "AWS names the operations")]
pub(super) enum AwsOperation {
    GetCallerIdentity,
    GetRole,
    GetUser,
}

/// A signed request that is safe to send.
pub(super) struct CheckedAwsRequest<'s> {
    pub(super) endpoint: &'s ProviderAddress,
    pub(super) operation: AwsOperation,
    /// The `Host` header that the signature covers. It is not the destination.
    pub(super) host: Authority,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

impl<'s> CheckedAwsRequest<'s> {
    pub(super) fn for_sts(
        signed: &SignedAwsRequest,
        settings: &'s AwsIamSettings,
    ) -> Result<Self, LoginError> {
        let operation = AwsOperation::of_form(&signed.body)
            .filter(|operation| *operation == AwsOperation::GetCallerIdentity)
            .ok_or_else(|| {
                invalid_token(
                    "iam_request_body must have only Action=GetCallerIdentity and Version",
                )
            })?;
        Self::new(signed, operation, &settings.sts, settings)
    }

    pub(super) fn for_iam(
        signed: &SignedAwsRequest,
        settings: &'s AwsIamSettings,
    ) -> Result<Self, LoginError> {
        let operation = AwsOperation::of_form(&signed.body)
            .filter(|operation| *operation != AwsOperation::GetCallerIdentity)
            .ok_or_else(|| {
                invalid_token(
                    "the IAM request must have only Action=GetRole and RoleName, or Action=GetUser and UserName, \
                     and Version",
                )
            })?;
        Self::new(signed, operation, &settings.iam, settings)
    }

    fn new(
        signed: &SignedAwsRequest,
        operation: AwsOperation,
        endpoint: &'s ProviderAddress,
        settings: &AwsIamSettings,
    ) -> Result<Self, LoginError> {
        let host = signed_host(&signed.url, operation, endpoint)?;
        let signed_names = signed_header_names(signed)?;
        check_server_id(signed, &signed_names, settings)?;
        // With another content type, AWS might read a different operation from the body.
        let content_type = signed.headers.get("content-type");
        if content_type
            .map(|value| value.to_ascii_lowercase())
            .is_none_or(|value| {
                !matches!(
                    value.strip_prefix(FORM),
                    Some("" | "; charset=utf-8" | ";charset=utf-8")
                )
            })
        {
            return Err(invalid_token(format!("Content-Type must be {FORM}")));
        }
        Ok(Self {
            endpoint,
            operation,
            host,
            headers: forwarded_headers(signed, &signed_names, settings)?,
            body: signed.body.clone().into(),
        })
    }

    pub(super) fn head(&self) -> request::Builder {
        let head = Request::builder()
            .method("POST")
            .extension(HostOverride(self.host.clone()));
        let headers = self.headers.iter();
        headers.fold(head, |head, (name, value)| head.header(name, value))
    }

    pub(super) fn is_for_other_host(&self) -> bool {
        self.endpoint.uri().authority() != Some(&self.host)
    }
}

impl AwsOperation {
    /// Returns the name of the operation in IAM policies.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::GetCallerIdentity => "sts:GetCallerIdentity",
            Self::GetRole => "iam:GetRole",
            Self::GetUser => "iam:GetUser",
        }
    }

    const fn service(self) -> &'static str {
        match self {
            Self::GetCallerIdentity => "sts",
            Self::GetRole | Self::GetUser => "iam",
        }
    }

    /// Returns the operation of a form that has exactly the operation's fields. Names are compared without decoding,
    /// so an encoded or repeated `Action` is rejected.
    fn of_form(form: &str) -> Option<Self> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"%+,-.@_=".contains(&byte);
        let mut fields = BTreeMap::new();
        for field in form.split('&') {
            let (name, value) = field.split_once('=')?;
            if !value.bytes().all(is_plain) || fields.insert(name, value).is_some() {
                return None;
            }
        }
        fields.remove("Version");
        let action = fields.remove("Action")?;
        let others: Vec<&str> = fields.into_keys().collect();
        match (action, others.as_slice()) {
            ("GetCallerIdentity", []) => Some(Self::GetCallerIdentity),
            ("GetRole", ["RoleName"]) => Some(Self::GetRole),
            ("GetUser", ["UserName"]) => Some(Self::GetUser),
            _ => None,
        }
    }
}

/// Returns the host for which the request was signed.
///
/// The host may be a public name of the service, because clients sign for that name when the endpoint is a VPC endpoint
/// or a proxy. Any other name is rejected, because a proxy might route by it.
fn signed_host(
    url: &str,
    operation: AwsOperation,
    endpoint: &ProviderAddress,
) -> Result<Authority, LoginError> {
    let uri: Uri = url.parse().unwrap_or_default();
    let Some(host) = uri.authority() else {
        return Err(invalid_token("the URL of a request is not valid"));
    };
    // AWS prefers the parameters of the URL to those of the body.
    if uri.query().is_some() {
        return Err(invalid_token("URL query parameters are not allowed"));
    }
    let configured = endpoint.uri();
    let is_configured = Some(host) == configured.authority()
        && uri.path().trim_end_matches('/') == configured.path().trim_end_matches('/');
    if is_configured || (uri.path() == "/" && is_public_name(host.as_str(), operation.service())) {
        return Ok(host.clone());
    }
    Err(invalid_token(format!(
        "{} was signed for {:?}, which is neither an endpoint of AWS nor the auth method's endpoint",
        operation.name(),
        excerpt(url)
    )))
}

/// Returns `true` for `SERVICE[-fips][.REGION].amazonaws.com[.cn]`. A check of prefix and suffix alone would also
/// accept names that AWS's customers control, such as `sts.example.s3.amazonaws.com`.
fn is_public_name(host: &str, service: &str) -> bool {
    let host = host.strip_suffix(".cn").unwrap_or(host);
    let Some(rest) = host.strip_suffix(".amazonaws.com") else {
        return false;
    };
    let (name, region) = rest.split_once('.').unzip();
    let name = name.unwrap_or(rest);
    name.strip_suffix("-fips").unwrap_or(name) == service
        && region.is_none_or(|region| region == "us-gov" || is_aws_region(region))
}

/// Returns the names of the headers that the signature covers. Requires exactly the three parts of Signature Version 4,
/// so that AWS cannot read another list from the same header.
fn signed_header_names(signed: &SignedAwsRequest) -> Result<Vec<&str>, LoginError> {
    let authorization = signed.headers.get("authorization");
    let parts = authorization.and_then(|value| value.strip_prefix("AWS4-HMAC-SHA256 "));
    let parts = parts.unwrap_or_default().split(',');
    let parts: Vec<_> = parts
        .map(|part| {
            let (name, value) = part.trim_start_matches(' ').split_once('=')?;
            (!value.contains([' ', '\t', '='])).then_some((name, value))
        })
        .collect();
    match parts.as_slice() {
        [
            Some(("Credential", _)),
            Some(("SignedHeaders", names)),
            Some(("Signature", _)),
        ] => Ok(names.split(';').collect()),
        _ => Err(invalid_token(
            "the Authorization header is missing, or is not of AWS Signature Version 4",
        )),
    }
}

fn check_server_id(
    signed: &SignedAwsRequest,
    signed_names: &[&str],
    settings: &AwsIamSettings,
) -> Result<(), LoginError> {
    let Some(expected) = &settings.server_id else {
        return Ok(());
    };
    let problem = match signed.headers.get(AWS_SERVER_ID_HEADER) {
        None => "is missing",
        Some(value) if value != expected => "has another value",
        Some(_) if !signed_names.contains(&AWS_SERVER_ID_HEADER) => "is not signed",
        Some(_) => return Ok(()),
    };
    Err(LoginError::denied(
        "login.aws.server_id",
        format!(
            "the header X-Consul-IAM-ServerID {problem}: log in with -aws-server-id-header-value set to the \
             ServerIDHeaderValue of the auth method"
        ),
    ))
}

/// Returns the headers to send. An unknown header is rejected if it is signed or has a meaning to AWS. Other unknown
/// headers, such as `User-Agent`, are omitted.
fn forwarded_headers(
    signed: &SignedAwsRequest,
    signed_names: &[&str],
    settings: &AwsIamSettings,
) -> Result<HeaderMap, LoginError> {
    let mut headers = HeaderMap::new();
    for (name, value) in &signed.headers {
        let name = name.as_str();
        if FRAMING_HEADERS.contains(&name) {
            continue;
        }
        let mut extra = settings.allowed_headers.iter();
        let is_allowed = SDK_HEADERS.contains(&name)
            || is_login_header(name)
            || extra.any(|allowed| allowed.eq_ignore_ascii_case(name));
        if is_allowed {
            let invalid = || invalid_token(format!("the header {name:?} is not valid in HTTP"));
            let mut value = HeaderValue::from_str(value).map_err(|_| invalid())?;
            value.set_sensitive(true);
            headers.insert(HeaderName::try_from(name).map_err(|_| invalid())?, value);
        } else if name.starts_with("x-amz-") || signed_names.contains(&name) {
            return Err(invalid_token(format!(
                "invalid request header: {}. An operator can add it to AllowedSTSHeaderValues",
                excerpt(name)
            )));
        }
    }
    Ok(headers)
}
