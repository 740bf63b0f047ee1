//! Intentions as the sources of a `service-intentions` entry. Those of peers can be changed only there.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::output::field_text;
use crate::proxy_wait::{ProxyRollout, ProxyWaitArgs};
use crate::{config, config_txn};

pub(crate) const INTENTIONS: &str = "service-intentions";

/// The sources of a stored entry, without the fields that only servers may write.
pub(crate) fn writable_sources(entry: &Value) -> Vec<Value> {
    let mut sources = entry["Sources"].as_array().cloned().unwrap_or_default();
    for source in sources.iter_mut().filter_map(Value::as_object_mut) {
        source.retain(|name, _| !name.starts_with("Legacy"));
    }
    sources
}

pub(crate) fn is_same_source(one: &Value, other: &Value) -> bool {
    ["Name", "Peer"]
        .iter()
        .all(|name| field_text(one, name).eq_ignore_ascii_case(&field_text(other, name)))
}

/// Changes the sources of a destination, unless its entry changes meanwhile.
pub(super) async fn change(
    client: &AgentHttpClient,
    destination: &str,
    wait: &ProxyWaitArgs,
    edit: impl FnOnce(&mut Vec<Value>) -> Result<(), CliFailure>,
) -> Result<Option<ProxyRollout>, CliFailure> {
    let answer = client
        .send(
            Method::GET,
            &config::path(INTENTIONS, destination)?,
            &[],
            Bytes::new(),
        )
        .await?;
    let mut entry = match answer.status {
        StatusCode::OK => answer.json()?,
        StatusCode::NOT_FOUND => json!({"Kind": INTENTIONS, "Name": destination, "ModifyIndex": 0}),
        _ => return Err(answer.failure_of_status()),
    };
    let mut sources = writable_sources(&entry);
    edit(&mut sources)?;
    let verb = if sources.is_empty() { "delete" } else { "set" };
    entry["Sources"] = sources.into();
    let operation = json!({"Verb": verb, "Index": entry["ModifyIndex"], "Entry": entry});
    Ok(config_txn::write(client, &[operation], wait).await?.1)
}
