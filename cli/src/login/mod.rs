//! `weft login` and `weft logout`.
//!
//! A login request carries no ACL token, because an earlier token may have expired. See "Consul Login" and "Consul Logout"
//! in Consul's documentation.

mod aws;
mod browser;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use weft_api::acl::AclTokenRecord;
use weft_discovery::DiscoveryContext;
use weft_identity::Secret;
use weft_identity::files::{self, PRIVATE_FILE};

use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat};
use crate::with_client;

/// Permissions for newly created parent directories of the token sink file, as in Consul.
const SINK_DIRECTORY_MODE: u32 = 0o755;

/// Log in with an auth method, and get a token
///
/// Without -bearer-token-file or -aws-auto-bearer-token, the login continues in a browser (type oidc). Without
/// -token-sink-file, the output is the secret ID of the new token: export CONSUL_HTTP_TOKEN=$(weft login -method=staff)
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft login -method=staff\n  weft login -method=build -bearer-token-file=job.jwt -token-sink-file=token\n  weft login -method=aws -aws-auto-bearer-token"
)]
pub struct LoginArgs {
    /// Name of the auth method
    #[arg(long, value_name = "NAME")]
    method: String,
    /// Type of the auth method; oidc continues in a browser
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// File with the credential of the provider, such as a JWT
    #[arg(long, value_name = "FILE")]
    bearer_token_file: Option<PathBuf>,
    /// Write the secret ID of the new token to this file instead of showing it
    #[arg(long, value_name = "FILE")]
    token_sink_file: Option<PathBuf>,
    /// Metadata in the description of the token, `key=value`; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Address for the OIDC callback; the provider must allow the redirect URI http://ADDRESS/oidc/callback
    #[arg(long, value_name = "ADDRESS", default_value = "localhost:8550")]
    oidc_callback_listen_addr: String,
    #[command(flatten)]
    aws: aws::AwsLoginArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Log out: delete the current token, which must come from weft login
#[derive(Args)]
#[command(after_help = "Examples:\n  weft logout\n  weft logout -token-file=token")]
pub struct LogoutArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// `cloud` has the environment and the endpoints from which an `aws-iam` login gets its credentials.
pub fn login(args: LoginArgs, cloud: &DiscoveryContext) -> CliResult {
    let client = ClientArgs {
        without_token: true,
        ..args.client.clone()
    };
    with_client(&client, |client| log_in(client, &args, cloud))
}

async fn log_in(client: AgentHttpClient, args: &LoginArgs, cloud: &DiscoveryContext) -> CliResult {
    let meta = parse_meta(&args.meta)?;
    let is_browser_login = args.kind.as_deref().unwrap_or("oidc") == "oidc";
    let credential = match &args.bearer_token_file {
        Some(file) => Some(Secret::new(read_credential(file)?)),
        None => args.aws.bearer_token(cloud).await?,
    };
    let token = match &credential {
        Some(credential) => {
            let credential = credential.reveal();
            let login = json!({"AuthMethod": args.method, "BearerToken": credential, "Meta": meta});
            post(&client, "/v1/acl/login", &login).await?
        }
        None if is_browser_login => {
            let listen = &args.oidc_callback_listen_addr;
            browser::log_in(&client, &args.method, &meta, listen).await?
        }
        None => {
            return Err(CliFailure::usage(
                "Missing required '-bearer-token-file' flag",
            ));
        }
    };
    output_token(client.format(), args.token_sink_file.as_deref(), token)
}

fn parse_meta(pairs: &[String]) -> Result<Value, CliFailure> {
    let pairs = pairs.iter().map(|pair| match pair.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), json!(value))),
        None => Err(CliFailure::usage("-meta needs the form key=value")),
    });
    Ok(Value::Object(pairs.collect::<Result<Map<_, _>, _>>()?))
}

fn read_credential(file: &Path) -> Result<String, CliFailure> {
    let text = weft_config::read_value(file)
        .map_err(|error| CliFailure::usage(format!("cannot read {}: {error}", file.display())))?;
    match text.trim() {
        "" => Err(CliFailure::usage(format!(
            "No bearer token found in {}",
            file.display()
        ))),
        credential => Ok(credential.to_owned()),
    }
}

/// Sends a POST request that is part of the login flow.
async fn post(client: &AgentHttpClient, path: &str, body: &Value) -> Result<Value, CliFailure> {
    let body = Bytes::from(body.to_string());
    let response = client.send(Method::POST, path, &[], body).await;
    let response = response.map_err(|failure| failure.context("Error logging in"))?;
    if response.status.is_success() {
        return response.json();
    }
    let failure = response.failure_of_status().context("Error logging in");
    // Replace the default hint for a 403, which suggests sending a token. Logins do not need a token.
    Err(match response.reason_id() {
        Some(reason) if response.status == StatusCode::FORBIDDEN => {
            failure.hint(format!("`weft explain {reason}` describes the cause"))
        }
        _ => failure,
    })
}

/// Writes the secret ID of the new token to `sink` if set, and to standard output otherwise.
fn output_token(format: OutputFormat, sink: Option<&Path>, mut token: Value) -> CliResult {
    let secret = decode::<AclTokenRecord>(&token)?.secret_id;
    if let Some(sink) = sink {
        write_secret(sink, &secret)?;
        token["SecretID"] = Value::Null;
    }
    match format {
        OutputFormat::Json => output::json(&token),
        OutputFormat::Table if sink.is_some() => Ok(()),
        OutputFormat::Table => output::line(secret),
    }
}

fn write_secret(sink: &Path, secret: &str) -> CliResult {
    let directory = sink.parent().unwrap_or(Path::new(""));
    let written = if directory.as_os_str().is_empty() {
        Ok(())
    } else {
        files::create_directory(directory, SINK_DIRECTORY_MODE)
    };
    written
        .and_then(|()| files::write(sink, secret.as_bytes(), PRIVATE_FILE))
        .map_err(|error| {
            let text = format!("Error writing token to file sink: {error}");
            CliFailure::new(CliExit::Negative, text)
        })
}

pub fn logout(args: LogoutArgs) -> CliResult {
    with_client(&args.client, log_out)
}

async fn log_out(client: AgentHttpClient) -> CliResult {
    let done = client.call(Method::POST, "/v1/acl/logout", &[], Bytes::new());
    let done = done.await;
    done.map_err(|failure| failure.context("Error destroying token"))?;
    match client.format() {
        OutputFormat::Json => output::json(&json!({"done": "logged out"})),
        // No output, as in Consul.
        OutputFormat::Table => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_sink_file_is_readable_only_by_owner() {
        let folder = tempfile::tempdir().unwrap();
        let sink = folder.path().join("new/token");
        let token = json!({"AccessorID": "a1", "SecretID": "s1"});
        output_token(OutputFormat::Table, Some(&sink), token).unwrap();
        assert_eq!(std::fs::read_to_string(&sink).unwrap(), "s1");
        let mode = weft_base::platform::file_mode(&sink).unwrap();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn empty_bearer_token_file_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("jwt");
        std::fs::write(&file, " \n").unwrap();
        let refused = read_credential(&file).unwrap_err().to_string();
        assert!(
            refused.starts_with("No bearer token found in "),
            "{refused}"
        );
        std::fs::write(&file, "ey.ey.sig\n").unwrap();
        assert_eq!(read_credential(&file).unwrap(), "ey.ey.sig");
        assert!(parse_meta(&["pod".to_owned()]).is_err());
    }
}
