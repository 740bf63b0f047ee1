//! The file in which the agent publishes the CA certificates of its gRPC port for Envoy.
//!
//! Envoy reads a PEM file from its bootstrap configuration only once, but it watches secret discovery service (SDS)
//! files for changes. An Envoy that references this SDS file therefore picks up a rotation of the cluster's CA without
//! a restart.
//!
//! See "Secret discovery service" in the Envoy documentation.

use serde_json::json;

/// Name of the SDS file in the agent's data directory.
pub const FILE_NAME: &str = "envoy-ca.json";
/// Name of the secret in the file.
pub const SECRET_NAME: &str = "weft.agent-ca";

/// Returns the file contents for the given PEM-encoded CA certificates.
#[must_use]
pub fn content(roots: &str) -> String {
    let secret = json!({
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
        "name": SECRET_NAME,
        "validation_context": {"trusted_ca": {"inline_string": roots}},
    });
    json!({"resources": [secret]}).to_string()
}
