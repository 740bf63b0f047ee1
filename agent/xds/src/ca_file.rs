//! The file in which an agent keeps the CAs of its gRPC port for Envoy.
//!
//! Envoy reads a PEM file in its bootstrap configuration only once. It watches a file of the secret discovery service (SDS), so an
//! Envoy that names this one follows a replacement of the cluster's CA without a restart.
//! Source: Envoy docs, "Secret discovery service".

use serde_json::json;

/// Name of the file in the agent's data directory.
pub const FILE_NAME: &str = "envoy-ca.json";
/// Name of the secret in the file.
pub const SECRET_NAME: &str = "weft.agent-ca";

/// The content for these CAs, in PEM.
#[must_use]
pub fn content(roots: &str) -> String {
    let secret = json!({
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
        "name": SECRET_NAME,
        "validation_context": {"trusted_ca": {"inline_string": roots}},
    });
    json!({"resources": [secret]}).to_string()
}
