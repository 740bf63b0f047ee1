//! Obtains access tokens for Google APIs.
//!
//! Searches for credentials in the same order as Google's client libraries, and signs the JWT assertion for service
//! accounts.
//!
//! See "How Application Default Credentials works" and "Using OAuth 2.0 for Server to Server Applications" in the
//! Google docs, and RFC 7523.

use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::json;
use weft_config::cloud_join::CloudJoinQuery;
use weft_identity::Secret;
use weft_outbound::form_encoded;

use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};
use crate::http_client::CloudHttpClient;

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";
const OPERATION: &str = "the request for an access token of Google";
/// Lifetime of the signed JWT assertion. Google accepts at most one hour.
const ASSERTION_SECONDS: u64 = 600;

/// Contents of a credentials file. Does not implement `Debug`, because it contains secrets.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum CredentialsFile {
    ServiceAccount {
        client_email: String,
        private_key: String,
        token_uri: Option<String>,
    },
    /// Created by `gcloud auth application-default login`.
    AuthorizedUser {
        client_id: String,
        client_secret: String,
        refresh_token: String,
    },
}

#[derive(Deserialize)]
struct AccessToken {
    access_token: String,
}

/// Obtains an access token with read access to Compute Engine instances.
pub(crate) async fn access_token(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Secret<String>, DiscoveryError> {
    let Some(path) = credentials_file(context, query) else {
        return instance_token(context).await;
    };
    let file = serde_json::from_str(&read_file(&path)?);
    let file = file.map_err(|error| DiscoveryError::file(&path, error))?;
    let (url, fields) = token_request(context, &path, &file)?;
    let fields: Vec<(&str, &str)> = fields
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect();
    let request =
        Request::post(url.as_str()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let client = CloudHttpClient::for_api(context)?;
    let response = client.send(request, form_encoded(&fields)).await?;
    let token: AccessToken = response.json(OPERATION, |_| {
        let path = path.display();
        format!("Check {path}: its key may have been deleted, or this machine's clock may be wrong")
    })?;
    Ok(token.access_token.into())
}

fn credentials_file(context: &DiscoveryContext, query: &CloudJoinQuery) -> Option<PathBuf> {
    let variable = || context.variable(&["GOOGLE_APPLICATION_CREDENTIALS"]);
    let named = query.get("credentials_file").or_else(variable);
    named.map(PathBuf::from).or_else(|| {
        let file = ".config/gcloud/application_default_credentials.json";
        context.in_home(file).filter(|path| path.exists())
    })
}

type FormFields = Vec<(&'static str, String)>;

/// Returns the URL and form fields of the request that exchanges the credentials in `file` for an access token.
fn token_request(
    context: &DiscoveryContext,
    path: &Path,
    file: &CredentialsFile,
) -> Result<(String, FormFields), DiscoveryError> {
    let default = &context.endpoints.google_token;
    match file {
        CredentialsFile::ServiceAccount {
            client_email,
            private_key,
            token_uri,
        } => {
            let url = token_uri.as_ref().unwrap_or(default);
            let now = context.clock.wall().get() / 1_000;
            let claims = json!({
                "iss": client_email, "scope": SCOPE, "aud": url, "iat": now, "exp": now + ASSERTION_SECONDS,
            });
            let assertion = signed_token(&claims.to_string(), private_key)
                .ok_or_else(|| DiscoveryError::file(path, "private_key is not an RSA key"))?;
            let grant = "urn:ietf:params:oauth:grant-type:jwt-bearer";
            let fields = vec![("grant_type", grant.to_owned()), ("assertion", assertion)];
            Ok((url.clone(), fields))
        }
        CredentialsFile::AuthorizedUser {
            client_id,
            client_secret,
            refresh_token,
        } => {
            let fields = vec![
                ("grant_type", "refresh_token".to_owned()),
                ("client_id", client_id.clone()),
                ("client_secret", client_secret.clone()),
                ("refresh_token", refresh_token.clone()),
            ];
            Ok((default.clone(), fields))
        }
    }
}

/// Builds a JWT signed with RS256. Returns `None` if the key is unusable.
fn signed_token(claims: &str, private_key: &str) -> Option<String> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(private_key.as_bytes()).ok()?;
    let key = RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok()?;
    let encode = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
    let header = encode(br#"{"alg":"RS256","typ":"JWT"}"#);
    let signed = format!("{header}.{}", encode(claims.as_bytes()));
    let mut signature = vec![0; key.public_modulus_len()];
    let random = SystemRandom::new();
    key.sign(
        &RSA_PKCS1_SHA256,
        &random,
        signed.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(format!("{signed}.{}", encode(&signature)))
}

async fn instance_token(context: &DiscoveryContext) -> Result<Secret<String>, DiscoveryError> {
    let found = metadata(context, "instance/service-accounts/default/token").await;
    let found = found.map_err(|error| DiscoveryError::NoCredentials {
        provider: "gce",
        remedy: format!(
            "give the instance a service account that may read Compute Engine, or set \
             credentials_file or GOOGLE_APPLICATION_CREDENTIALS ({error})"
        ),
    })?;
    let token: AccessToken =
        serde_json::from_str(&found).map_err(|error| DiscoveryError::unusable(OPERATION, error))?;
    Ok(token.access_token.into())
}

/// Fetches a value from the Compute Engine metadata service.
pub(crate) async fn metadata(
    context: &DiscoveryContext,
    path: &str,
) -> Result<String, DiscoveryError> {
    let url = format!(
        "{}/computeMetadata/v1/{path}",
        context.endpoints.gce_metadata
    );
    let request = Request::get(url).header("metadata-flavor", "Google");
    let response = CloudHttpClient::for_metadata()?.send(request, "").await?;
    if response.status != StatusCode::OK {
        let remedy = "The instance may have no service account".to_owned();
        let operation = "a request to the metadata service of Compute Engine";
        return Err(response.refused(operation, path.to_owned(), remedy));
    }
    Ok(response.text())
}
