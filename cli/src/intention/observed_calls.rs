//! The response of `/v1/internal/ui/calls`: the calls that agents have observed.

use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SuggestCallsResponse {
    pub(super) calls: Vec<SuggestMeshCall>,
    pub(super) outside: Vec<SuggestExternalCall>,
}

/// The calls from one service to another.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SuggestMeshCall {
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) requests: u64,
    pub(super) since_millis: Option<u64>,
    pub(super) paths: Vec<SuggestRequestPath>,
    /// True if the token lacks permission to read the paths.
    pub(super) paths_hidden: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SuggestRequestPath {
    pub(super) method: String,
    pub(super) prefix: String,
}

/// The calls from a service to a host outside the mesh.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SuggestExternalCall {
    pub(super) source: String,
    pub(super) host: String,
    pub(super) port: u64,
    pub(super) passed: u64,
    pub(super) denied: u64,
    pub(super) since_millis: Option<u64>,
}
