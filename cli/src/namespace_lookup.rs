//! Looks up namespaces, for `weft namespace` and for commands that accept `-namespace`.

use serde_json::Value;
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};

use crate::absent_objects::{closest_listed, with_closest};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};

pub(crate) const NAMESPACES: &str = "/v1/namespaces";

/// Returns the API path of a namespace.
pub(crate) fn path(name: &str) -> Result<String, CliFailure> {
    let name = crate::require_path_segment(name)?;
    Ok(format!("/v1/namespace/{name}"))
}

/// Reads a namespace. If the namespace does not exist, the error suggests the closest existing name.
pub(crate) async fn read(client: &AgentHttpClient, name: &str) -> Result<Value, CliFailure> {
    match client.get(&path(name)?, &[]).await {
        Err(failure) if failure.has_exit(CliExit::NotFound) => {
            let closest = closest_listed(&client.without_namespace(), NAMESPACES, name).await;
            Err(with_closest(failure, closest))
        }
        result => result,
    }
}

/// Fails if the namespace selected with `-namespace` does not exist.
pub(crate) async fn require_selected(client: &AgentHttpClient) -> CliResult {
    if ![DEFAULT_NAMESPACE, WILDCARD].contains(&client.namespace()) {
        read(client, client.namespace()).await?;
    }
    Ok(())
}
