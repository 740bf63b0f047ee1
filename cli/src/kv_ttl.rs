//! `weft kv renew|persist`, and the check that the servers support TTLs.

use bytes::Bytes;
use http::Method;
use serde_json::json;
use weft_proto::key_ttl::{self, KeyTtlError};

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::kv_names::require_key;
use super::output;

#[derive(clap::Args)]
pub(super) struct KvRenewArgs {
    /// New TTL, such as 30s; default: the key's current TTL
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<String>,
    #[command(flatten)]
    pub(super) target: KvTtlArgs,
}

#[derive(clap::Args)]
pub(super) struct KvTtlArgs {
    /// Change the key only if its index is still this index
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
    /// Key
    #[arg(allow_negative_numbers = true)]
    key: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// Validates the value of a `-ttl` flag.
pub(super) fn parse_ttl(text: &str) -> Result<String, KeyTtlError> {
    key_ttl::parse_millis(text).map(key_ttl::format_millis)
}

pub(super) async fn renew(client: AgentHttpClient, args: &KvRenewArgs) -> CliResult {
    let mut query = vec![("renew", "")];
    query.extend(args.ttl.as_deref().map(|ttl| ("ttl", ttl)));
    change_ttl(&client, &args.target, &query, "renewed").await
}

pub(super) async fn persist(client: AgentHttpClient, args: &KvTtlArgs) -> CliResult {
    change_ttl(&client, args, &[("persist", "")], "removed").await
}

async fn change_ttl(
    client: &AgentHttpClient,
    args: &KvTtlArgs,
    query: &[(&str, &str)],
    done: &str,
) -> CliResult {
    let key = require_key(&args.key)?;
    require_support(client, key, query).await?;
    let index = args.modify_index.map(|index| index.to_string());
    let mut query = query.to_vec();
    query.extend(index.as_deref().map(|index| ("cas", index)));
    let response = client
        .put(&format!("/v1/kv/{key}"), &query, Bytes::new())
        .await?;
    if response.text() != "true" {
        let message = format!("Error! Did not change the TTL of {key}: CAS failed");
        return Err(CliFailure::new(CliExit::Negative, message));
    }
    let object = json!({"key": key, "done": format!("ttl {done}")});
    output::print_result(
        client.format(),
        format!("Success! TTL {done}: {key}"),
        object,
    )
}

/// Checks that the servers support TTLs. An older server would store a key without its TTL.
pub(super) async fn require_ttl_support(client: &AgentHttpClient, key: &str) -> CliResult {
    require_support(client, key, &[("ttl", "1s")]).await
}

/// Checks that the servers support the parameters in `query`, with a compare-and-set that never matches. An older
/// server would handle a renewal as a write of an empty value.
async fn require_support(client: &AgentHttpClient, key: &str, query: &[(&str, &str)]) -> CliResult {
    let index = u64::MAX.to_string();
    let probe = [query, &[("cas", index.as_str())]].concat();
    let mut response = client
        .send(Method::PUT, &format!("/v1/kv/{key}"), &probe, Bytes::new())
        .await?;
    for (parameter, _) in query {
        response = response.require_applied(parameter)?;
    }
    Ok(())
}
