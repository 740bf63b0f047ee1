//! Encodes and decodes the JSON response in which a weft agent sends a compiled plan to a registered proxy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use weft_proxy::plan::ProxySnapshot;

use super::{AgentResponseError, PlanProblems, items, text};
use crate::runtime::visible_plan::{ProxyPermissions, visible_plan};

/// Returns the agent's JSON plan response for a proxy with the permissions `permissions`, and a hash of the response.
#[must_use]
pub fn encode_plan_response(
    snapshot: &ProxySnapshot,
    permissions: &ProxyPermissions<'_>,
) -> (String, String) {
    let (snapshot, hidden) = visible_plan(snapshot, permissions);
    let problems: Vec<Value> = hidden
        .iter()
        .map(|one| json!({"Reason": one.reason, "Detail": one.detail}))
        .collect();
    let response =
        json!({"Plan": STANDARD.encode(snapshot.encode()), "Problems": problems}).to_string();
    let hash = hex::encode(&Sha256::digest(&response)[..16]);
    (response, hash)
}

/// Decodes the plan compiled by a weft agent, along with problems for the parts omitted because of missing permissions.
///
/// # Errors
///
/// Returns an error if the response has no valid plan.
pub fn compiled_plan(
    response: &Value,
) -> Result<(ProxySnapshot, PlanProblems), AgentResponseError> {
    let bytes = STANDARD
        .decode(text(response, "Plan"))
        .map_err(|why| AgentResponseError::form("plan", &why))?;
    let snapshot =
        ProxySnapshot::decode(&bytes).map_err(|why| AgentResponseError::form("plan", &why))?;
    let problems = items(&response["Problems"])
        .map(|problem| ("proxy.upstream_denied", text(problem, "Detail")));
    Ok((snapshot, problems.collect()))
}
