//! Implements the `merge-central-config` parameter, and applies central configuration to this agent's sidecars.
//!
//! Config entries are read so that blocking queries wake up when they change. The merge is performed by
//! [`weft_mesh::central_config`].

use std::collections::BTreeMap;
use std::time::Duration;

use weft_catalog::ReadTrace;
use weft_catalog::acl::AclResource;
use weft_catalog::config_entry::Kind;
use weft_catalog::view::ViewTopic;
use weft_mesh::central_config::CentralConfig;
use weft_proto::v1;

use crate::request::blocking::ReadPass;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;

/// Timeout for fetching the config entries of a local sidecar on a client agent.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `true` if the request sets `merge-central-config`.
pub(crate) fn is_requested(call: &ApiCall) -> Result<bool, ApiError> {
    match call.query.get("merge-central-config") {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).ok_or_else(|| {
            ApiError::bad_request(
                "http.merge_central_config",
                format!("Invalid value for ?merge-central-config: {text:?}"),
            )
        }),
    }
}

/// Reads the config entries that apply to `instances`, and adds them to the blocking query's watch set.
pub(crate) fn read<'a>(
    pass: &ReadPass<'_>,
    instances: impl Iterator<Item = &'a v1::Service>,
) -> CentralConfig {
    CentralConfig::read(instances, &mut |kind, name| {
        let answer = pass.reader.config_entry(kind, name);
        (answer.index.get(), answer.rows.cloned())
    })
}

/// Returns a local sidecar merged with the config entries that the caller may read. Returns `None` if there are no such
/// entries or they could not be fetched, in which case the unmerged registration is used.
pub(crate) async fn of_local_sidecar(call: &ApiCall, service: &v1::Service) -> Option<v1::Service> {
    let mut needed = Vec::new();
    CentralConfig::read([service].into_iter(), &mut |kind, name| {
        if kind == Kind::ProxyDefaults || call.guard.may_read(AclResource::Service, name.as_bytes())
        {
            needed.push((kind, name.to_owned()));
        }
        (0, None)
    });
    let reads = needed.into_iter().map(|(kind, name)| async move {
        let view = call
            .api
            .local_view(ViewTopic::config_entry(kind, &name))
            .await?;
        let state = view.map_or_else(|| call.api.deps.backend.state(), |view| view.state());
        let entry = state
            .read(&ReadTrace::off())
            .config_entry(kind, &name)
            .rows
            .cloned();
        Ok::<_, ApiError>(entry.map(|entry| ((kind, name), entry)))
    });
    let found = tokio::time::timeout(ENTRIES_TIMEOUT, futures::future::try_join_all(reads)).await;
    let found: BTreeMap<_, _> = found.ok()?.ok()?.into_iter().flatten().collect();
    if found.is_empty() {
        return None;
    }
    let mut fetch = |kind, name: &str| (0, found.get(&(kind, name.to_owned())).cloned());
    CentralConfig::read([service].into_iter(), &mut fetch).merged(service)
}
