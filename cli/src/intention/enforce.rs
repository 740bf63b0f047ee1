//! `weft intention enforce`: ends audit mode, for one service or for the mesh.

use std::collections::BTreeMap;

use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_api::round_trip::null_as_default;
use weft_proto::service_name::{WILDCARD, is_default};

use crate::absent_objects::with_closest;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::config_entry;
use crate::config_selector::SelectedConfigEntry;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output;
use crate::proxy_wait::ProxyWaitArgs;
use crate::stored_record::decode_with_nulls;

/// Metadata key that enables audit mode.
const MODE: &str = "weft-mode";

#[derive(clap::Args)]
pub(super) struct IntentionEnforceArgs {
    /// Destination service for which to end audit mode; default: the whole mesh
    destination: Option<String>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// A `mesh` or `service-intentions` entry.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct EnforcedConfigEntry {
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    modify_index: Option<u64>,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

impl EnforcedConfigEntry {
    /// Removes the audit mode key from the metadata. Returns `true` if the key was present.
    fn remove_mode(&mut self) -> bool {
        self.meta.remove(MODE).is_some()
    }
}

pub(super) async fn enforce(client: AgentHttpClient, args: &IntentionEnforceArgs) -> CliResult {
    // The mesh entry affects all namespaces, so reject the command if the user selected a specific namespace.
    if args.destination.is_none()
        && !is_default(client.namespace())
        && client.namespace() != WILDCARD
    {
        return Err(
            CliFailure::usage("without a destination, audit mode ends in all namespaces")
                .hint("name a service, or use -namespace='*'"),
        );
    }
    let destination = args.destination.as_deref().map(|name| client.key(name));
    let (kind, name) = match &destination {
        Some(destination) => ("service-intentions", destination.as_str()),
        None => ("mesh", "mesh"),
    };
    let path = config_entry::path(kind, name)?;
    let response = client
        .in_namespace_of(name)
        .send(Method::GET, &path, &[], bytes::Bytes::new())
        .await?;
    let mut entry = match response.status {
        StatusCode::OK => decode_with_nulls(&response.json()?)?,
        // If the `mesh` entry does not exist, the mesh is not in audit mode.
        StatusCode::NOT_FOUND if args.destination.is_none() => EnforcedConfigEntry::default(),
        StatusCode::NOT_FOUND => {
            let text = format!("there is no service-intentions entry for {name}");
            let missing = SelectedConfigEntry {
                client: client.in_namespace_of(name),
                kind: kind.to_owned(),
                key: name.to_owned(),
            };
            let closest = missing.closest_key().await;
            return Err(with_closest(
                CliFailure::new(CliExit::NotFound, text),
                closest,
            ));
        }
        _ => return Err(response.failure_of_status()),
    };
    if !entry.remove_mode() {
        let text = format!("{kind}/{name} is not in audit mode; nothing was changed");
        let object = json!({"entry": format!("{kind}/{name}"), "done": "unchanged"});
        return output::print_result(client.format(), text, object);
    }
    let index = entry.modify_index;
    let proxies = config_entry::put_entry(&client, &json!(entry), index, &args.wait).await?;
    config_entry::print_change(
        &client,
        &format!("{kind}/{name}"),
        "written",
        proxies.as_ref(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remove_mode(entry: &mut Value) -> bool {
        let mut typed: EnforcedConfigEntry = decode_with_nulls(entry).unwrap();
        let was_set = typed.remove_mode();
        *entry = json!(typed);
        was_set
    }

    #[test]
    fn remove_mode_preserves_other_metadata() {
        let mut entry = json!({"Kind": "mesh", "Meta": {"weft-mode": "audit", "owner": "ops"}});
        assert!(remove_mode(&mut entry));
        assert_eq!(entry, json!({"Kind": "mesh", "Meta": {"owner": "ops"}}));
        assert!(!remove_mode(&mut entry));
        let mut entry = json!({"Kind": "mesh", "Meta": {"weft-mode": "audit"}});
        assert!(remove_mode(&mut entry));
        assert_eq!(entry, json!({"Kind": "mesh"}));
        assert!(!remove_mode(&mut json!({})));
    }
}
