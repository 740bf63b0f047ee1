//! `weft acl bootstrap`.

use serde_json::json;

use super::record::print;
use super::text;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::input::read_value_argument;
use crate::with_client;

/// Create the initial management token
///
/// Bootstrapping succeeds only once per cluster. A cluster created with weft init already has a management token.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft acl bootstrap\n  weft acl bootstrap -o json\n  weft acl bootstrap secret.txt"
)]
pub(super) struct BootstrapArgs {
    /// File with the secret ID of the new token, a UUID; - reads standard input. Default: random
    file: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &BootstrapArgs) -> CliResult {
    with_client(&args.client, |client| bootstrap(client, args))
}

async fn bootstrap(client: AgentHttpClient, args: &BootstrapArgs) -> CliResult {
    let body = match &args.file {
        None => String::new(),
        Some(file) => json!({"BootstrapSecret": read_secret(file)?}).to_string(),
    };
    let token = client.put("/v1/acl/bootstrap", &[], body).await;
    let token = token.map_err(|failure| failure.context("Failed ACL bootstrapping"))?;
    print(&client, &token.json()?, |token| text::token(token, false))
}

/// Reads a secret from a file, or from standard input if `file` is `-`. The file name may have an `@` prefix.
fn read_secret(file: &str) -> Result<String, CliFailure> {
    let source = if file == "-" || file.starts_with('@') {
        file.to_owned()
    } else {
        format!("@{file}")
    };
    let secret = String::from_utf8_lossy(&read_value_argument(&source)?).into_owned();
    match secret.trim() {
        "" => Err(CliFailure::new(
            CliExit::Usage,
            format!("there is no token in {file}"),
        )),
        secret => Ok(secret.to_owned()),
    }
}
