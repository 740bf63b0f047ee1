//! Handlers for `/v1/operator/keyring`, which manage the gossip encryption keys of all members.
//!
//! Keys are not retained after the request. Responses and per-member errors use the same format as Consul 1.8.7.
//!
//! See the Consul HTTP API docs, "Keyring".

use weft_cluster::{KeyringAction, KeyringReport};
use weft_proto::json::JsonObject;

use crate::migration::consul_hosts;
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const RELAY_FACTOR_MAX: i64 = 5;
/// Name of the WAN gossip pool in error messages.
const WAN: &str = "WAN";

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let reports = run_keyring_action(&call, KeyringAction::List, "").await?;
    let datacenter = call.api.deps.info.datacenter.clone();
    Ok(ApiReply::json_from(move |json| {
        json.list(reports, |json, (pool, report)| {
            json.object(|json| {
                json.key("WAN").boolean(pool == WAN);
                json.key("Datacenter").string(&datacenter);
                json.key("Segment").string("");
                for (name, counts) in [("Keys", &report.keys), ("PrimaryKeys", &report.primary)] {
                    json.key(name).object(|json| {
                        for (key, count) in counts {
                            json.dynamic_key(key).number(*count as u64);
                        }
                    });
                }
                json.key("NumNodes").number(report.nodes as u64);
            });
        });
    }))
}

pub(crate) async fn install(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, KeyringAction::Install).await
}

pub(crate) async fn make_primary(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, KeyringAction::Use).await
}

pub(crate) async fn remove(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(call, KeyringAction::Remove).await
}

async fn change(mut call: ApiCall, action: KeyringAction) -> Result<ApiReply, ApiError> {
    if flag(&call, "local-only")? {
        let text =
            "Bad request: Invalid use of local-only: local-only can only be set for list requests";
        return Err(ApiError::bad_request("keyring.local_only", text));
    }
    let body = call.optional_json(&schemas::operator::GOSSIP_KEY).await?;
    if body.is_null() {
        let text = "Bad request: Request decode failed: EOF";
        return Err(ApiError::bad_request("keyring.body", text));
    }
    // Strip line breaks, because Go's base64 decoder ignores them.
    let key = JsonObject::root(&body)?
        .text("Key")?
        .replace(['\r', '\n'], "");
    if action != KeyringAction::Install && !call.ignores_consul()? {
        consul_hosts::check_gossip_key_change(&call.api.deps.backend.state())?;
    }
    run_keyring_action(&call, action, &key).await?;
    Ok(ApiReply::empty())
}

/// Performs a keyring action in the LAN pool, and also in the WAN pool if this server is a member.
async fn run_keyring_action(
    call: &ApiCall,
    action: KeyringAction,
    key: &str,
) -> Result<Vec<(&'static str, KeyringReport)>, ApiError> {
    // `relay-factor` is validated but not used, because members always reply directly.
    if let Some(text) = call.query.get("relay-factor").filter(|t| !t.is_empty()) {
        let factor: Result<i64, _> = text.parse();
        let factor = factor.map_err(|_| {
            let text = format!("Bad request: Error parsing relay factor: {text:?} is not a number");
            ApiError::bad_request("keyring.relay_factor", text)
        })?;
        if !(0..=RELAY_FACTOR_MAX).contains(&factor) {
            let text = "Bad request: Invalid relay-factor: Relay factor must be in range: [0, 5]";
            return Err(ApiError::bad_request("keyring.relay_factor", text));
        }
    }
    flag(call, "local-only")?;
    let deps = &call.api.deps;
    let datacenter = &deps.info.datacenter;
    let wan = deps.wan.iter().map(|wan| (WAN, wan));
    let pools = [("LAN", &deps.membership)].into_iter().chain(wan);
    let mut reports = Vec::new();
    let mut errors = Vec::new();
    for (pool, members) in pools {
        match members.keyring(action, key).await {
            Err(text) => errors.push(format!("{datacenter} ({pool}) error: {text}")),
            Ok(report) => {
                errors.extend(member_errors(action, &report, datacenter, pool));
                reports.push((pool, report));
            }
        }
    }
    if errors.is_empty() {
        Ok(reports)
    } else {
        Err(failed(&errors))
    }
}

fn member_errors(
    action: KeyringAction,
    report: &KeyringReport,
    datacenter: &str,
    pool: &str,
) -> Vec<String> {
    let failures = report.errors.len();
    let nodes = report.nodes;
    if failures == 0 {
        return Vec::new();
    }
    let mut lines = vec![format!(
        "{datacenter} ({pool}) error: {failures}/{nodes} nodes reported failure"
    )];
    lines.extend(
        report
            .errors
            .iter()
            .map(|(node, text)| format!("{node}: {text}{}", unknown_outcome_hint(action, text))),
    );
    lines
}

/// Returns a hint to append to the error if a member did not respond to a key change, since the outcome is then
/// unknown.
fn unknown_outcome_hint(action: KeyringAction, text: &str) -> &'static str {
    let unanswered = text.starts_with("cannot exchange gossip state with");
    if unanswered && action != KeyringAction::List {
        "; it may have made the change: list the keys before you try again"
    } else {
        ""
    }
}

fn flag(call: &ApiCall, name: &'static str) -> Result<bool, ApiError> {
    match call.query.get(name) {
        None => Ok(false),
        Some("" | "1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
        Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
        Some(text) => {
            let text =
                format!("Bad request: Error parsing {name}: {text:?} is neither true nor false");
            Err(ApiError::bad_request("keyring.local_only", text))
        }
    }
}

/// Combines several errors in the format of `go-multierror`, as Consul does.
fn failed(lines: &[String]) -> ApiError {
    let count = lines.len();
    let head = if count == 1 { "1 error" } else { "errors" };
    let head = if count == 1 {
        head.to_owned()
    } else {
        format!("{count} {head}")
    };
    let items: String = lines.iter().map(|line| format!("\t* {line}\n")).collect();
    ApiError::internal("keyring.failed", format!("{head} occurred:\n{items}\n"))
}
