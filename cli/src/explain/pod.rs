//! Resolves arguments that name a pod instead of a service.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use weft_api::kv::KvPairEntry;
use weft_pod_records::{ClusterKeys, PodRecord};
use weft_proto::service_name::ServiceName;

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::service_names::KnownNamespaces;

/// Resolves a `NAMESPACE/POD` argument. A calling pod resolves to its service identity. A destination pod is returned
/// unchanged, because the servers resolve its port. If there is no such pod, the argument is treated as a service name.
pub(super) async fn service(
    client: &AgentHttpClient,
    text: &str,
    is_caller: bool,
) -> Result<String, CliFailure> {
    // Pass through ports, addresses, DNS names and placeholders such as `(nobody)`, which the servers resolve.
    if text.contains([':', '('])
        || (!is_caller && text.contains('.') && !text.contains('/') && !text.ends_with(".peer"))
    {
        return Ok(text.to_owned());
    }
    if !text.contains('/') {
        return Ok(client.key(text));
    }
    let client = &client.without_namespace();
    let name = ServiceName::parse(text);
    let unknown = || {
        CliFailure::new(
            CliExit::Negative,
            format!(
                "no pod {text} is known, and no namespace {}",
                name.namespace()
            ),
        )
        .hint(format!(
            "write NAMESPACE/NAME, for a container as weft containers shows it; for a pod, the token must read the keys below {}",
            ClusterKeys::ALL
        ))
    };
    let stored = client
        .send(
            http::Method::GET,
            &format!("/v1/kv/{}", ClusterKeys::ALL),
            &[("recurse", "")],
            bytes::Bytes::new(),
        )
        .await?;
    let stored: Vec<KvPairEntry> = stored.decode().unwrap_or_default();
    let mut records = stored.iter().filter_map(|key| {
        serde_json::from_slice::<PodRecord>(&STANDARD.decode(&key.value).ok()?).ok()
    });
    let Some(pod) = records.find(|pod| pod.name == text) else {
        let known = KnownNamespaces::read(client).await;
        return known
            .has(name)
            .then(|| name.key().into_owned())
            .ok_or_else(unknown);
    };
    let Some(mesh) = pod.mesh else {
        return Err(CliFailure::new(
            CliExit::Negative,
            format!("the pod {text} is outside the mesh"),
        )
        .hint("add the label weft/mesh=enabled to the pod's namespace"));
    };
    match mesh.services.first() {
        Some(_) if !is_caller => Ok(text.to_owned()),
        Some(service) => Ok(service.name.clone()),
        None => Err(CliFailure::new(
            CliExit::Negative,
            format!(
                "the pod {text} is closed: {}",
                mesh.refusal.unwrap_or_default()
            ),
        )),
    }
}
