//! `weft acl authorize`, a weft extension.

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, row};
use crate::with_client;

/// Check whether the current token has permissions; exit code 4 if a permission is missing
///
/// Use this command in scripts to check permissions in advance. `weft acl why` explains a decision.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft acl authorize service:write=web\n  weft acl authorize -o json key:read=app/limits operator:read"
)]
pub(super) struct AuthorizeArgs {
    /// RESOURCE:ACCESS or RESOURCE:ACCESS=NAME; at most 64
    #[arg(required = true, value_name = "PERMISSION")]
    permissions: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A permission to check. Used in both the request and the response.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct AuthorizePermission {
    resource: String,
    access: String,
    segment: String,
    #[serde(skip_serializing)]
    allow: bool,
}

pub(super) fn run(args: &AuthorizeArgs) -> CliResult {
    let wanted = args.permissions.iter().map(|text| parse(text));
    let wanted = wanted.collect::<Result<Vec<_>, _>>()?;
    with_client(&args.client, |client| authorize(client, wanted))
}

fn parse(text: &str) -> Result<AuthorizePermission, CliFailure> {
    let (permission, name) = text.split_once('=').unwrap_or((text, ""));
    let (resource, access) = permission.split_once(':').ok_or_else(|| {
        CliFailure::usage(format!("{text:?} is not a permission"))
            .hint("write a resource, an access level and a name: service:write=web")
    })?;
    Ok(AuthorizePermission {
        resource: resource.to_owned(),
        access: access.to_owned(),
        segment: name.to_owned(),
        allow: false,
    })
}

async fn authorize(client: AgentHttpClient, wanted: Vec<AuthorizePermission>) -> CliResult {
    let body = Bytes::from(json!(wanted).to_string());
    let path = "/v1/internal/acl/authorize";
    let decided = client.call(Method::POST, path, &[], body).await?.json()?;
    let rows: Vec<AuthorizePermission> = decode(&decided)?;
    if client.format() == OutputFormat::Json {
        output::json(&decided)?;
    } else {
        output::table(&rows.iter().map(describe).collect::<Vec<_>>())?;
    }
    if rows.iter().all(|decision| decision.allow) {
        Ok(())
    } else {
        Err(CliFailure::exit_with(CliExit::Denied as u8))
    }
}

fn describe(decision: &AuthorizePermission) -> Vec<String> {
    let decided = if decision.allow { "Allowed" } else { "Denied" };
    let permission = format!("{}:{}", decision.resource, decision.access);
    row([decided, &permission, &decision.segment])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decision_is_rendered_as_table_row() {
        let response =
            json!({"Resource": "service", "Access": "write", "Segment": "web", "Allow": true});
        let row = describe(&decode(&response).unwrap());
        assert_eq!(row, ["Allowed", "service:write", "web"]);
    }

    #[test]
    fn parses_permission_with_optional_resource_name() {
        assert_eq!(
            json!(parse("key:read=a=b:c").unwrap()),
            json!({"Resource": "key", "Access": "read", "Segment": "a=b:c"})
        );
        assert_eq!(parse("operator:read").unwrap().segment, "");
        assert!(parse("service=web").is_err());
    }
}
