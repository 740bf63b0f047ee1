//! Replaces the addresses of nodes and services in other datacenters with their WAN addresses (`translate_wan_addrs`).
//!
//! The setting belongs to the agent that the client calls, so the translation is applied to the finished response.
//!
//! See the Consul docs, "Agent configuration reference", `translate_wan_addrs`.

use http::HeaderName;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

use super::error::ApiError;
use super::reply::{ApiReply, BodyKind, ReplyContent};

/// Response header that indicates that this agent translates addresses.
pub(crate) const TRANSLATES: HeaderName = HeaderName::from_static("x-consul-translate-addresses");
const BODY_MAX_BYTES: usize = 256 << 20;

/// Returns `true` if the response to this request may contain addresses from another datacenter.
pub(crate) fn is_concerned(uri: &http::Uri) -> bool {
    let names_datacenter = uri
        .query()
        .is_some_and(|query| query.split('&').any(|pair| pair.starts_with("dc=")));
    let paths = [
        "/v1/catalog/node",
        "/v1/catalog/service/",
        "/v1/catalog/connect/",
        "/v1/health/service/",
        "/v1/health/connect/",
        "/v1/health/ingress/",
    ];
    // A prepared query can fail over to another datacenter even without the `dc` parameter.
    uri.path().ends_with("/execute") && uri.path().starts_with("/v1/query/")
        || names_datacenter && paths.iter().any(|path| uri.path().starts_with(path))
}

/// Replaces remote addresses in `reply` with WAN addresses. `here` is the name of the local datacenter. The body must
/// not be compressed.
pub(crate) async fn translated(mut reply: ApiReply, here: &str) -> Result<ApiReply, ApiError> {
    let body = match &mut reply.content {
        _ if !reply.status.is_success() => return Ok(reply),
        ReplyContent::Whole(BodyKind::Json, body) => body.clone(),
        ReplyContent::Relayed(body) => {
            let whole = Limited::new(std::mem::take(body), BODY_MAX_BYTES)
                .collect()
                .await;
            whole
                .map_err(|why| ApiError::internal("dc.unreachable", why.to_string()))?
                .to_bytes()
        }
        _ => return Ok(reply),
    };
    let body = serde_json::from_slice(&body).map_or(body, |mut value| {
        translate(&mut value, here);
        value.to_string().into()
    });
    reply.headers.remove(CONTENT_LENGTH);
    reply.content = ReplyContent::Whole(BodyKind::Json, body);
    Ok(reply)
}

fn translate(value: &mut Value, here: &str) {
    let is_remote = |node: &Value| {
        node["Datacenter"]
            .as_str()
            .is_some_and(|name| !name.is_empty() && !name.eq_ignore_ascii_case(here))
    };
    if let Some(rows) = value.as_array_mut() {
        rows.iter_mut().for_each(|row| translate(row, here));
    } else if let Some(rows) = value.get_mut("Nodes") {
        translate(rows, here);
    } else if value["Node"].is_string() && is_remote(value) {
        replace(value, "/TaggedAddresses/wan", "Address");
        replace(
            value,
            "/ServiceTaggedAddresses/wan/Address",
            "ServiceAddress",
        );
        replace(value, "/ServiceTaggedAddresses/wan/Port", "ServicePort");
    } else if is_remote(&value["Node"]) {
        for (name, member) in value.as_object_mut().into_iter().flatten() {
            match (name.as_str(), member) {
                ("Node", node) => replace(node, "/TaggedAddresses/wan", "Address"),
                ("Service", service) => translate_service(service),
                ("Services", Value::Array(services)) => {
                    services.iter_mut().for_each(translate_service)
                }
                ("Services", Value::Object(services)) => {
                    services.values_mut().for_each(translate_service)
                }
                _ => {}
            }
        }
    }
}

fn translate_service(service: &mut Value) {
    replace(service, "/TaggedAddresses/wan/Address", "Address");
    replace(service, "/TaggedAddresses/wan/Port", "Port");
}

fn replace(record: &mut Value, tagged: &str, field: &str) {
    if let Some(wan) = record
        .pointer(tagged)
        .filter(|wan| **wan != "" && **wan != 0)
        .cloned()
    {
        record[field] = wan;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_instances_of_other_datacenters_are_translated() {
        let row = |datacenter: &str, node: &str, port: u16| {
            json!({
                "Node": {"Node": "n", "Datacenter": datacenter, "Address": node, "TaggedAddresses": {"wan": "198.51.100.7"}},
                "Service": {"Address": "", "Port": port, "TaggedAddresses": {"wan": {"Address": "", "Port": 443}}},
            })
        };
        let mut result = json!({"Nodes": [row("dc1", "10.0.0.7", 80), row("dc2", "10.0.0.7", 80)]});
        super::translate(&mut result, "dc1");
        assert_eq!(
            result,
            json!({"Nodes": [row("dc1", "10.0.0.7", 80), row("dc2", "198.51.100.7", 443)]})
        );
    }
}
