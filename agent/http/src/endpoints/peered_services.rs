//! Handlers for `/v1/exported-services` and `/v1/imported-services`, which list the services shared with all peered
//! clusters.
//!
//! The set of exported services is computed by `weft_catalog::peering`.
//!
//! See the Consul HTTP API docs, "Exported Services".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::peering::{exported_services, name_of_key};
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;

use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Name of the singleton `exported-services` config entry.
const ENTRY: &str = "default";

/// Handles `GET /v1/exported-services`, which lists each exported service with the peers that may use it. Because
/// exports can use the `*` wildcard, the index changes whenever any service changes.
pub(crate) async fn exported(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let (entry_index, peers) = peers_of_exports(pass);
        let index = entry_index.max(pass.reader.services().index.get());
        let mut consumers: BTreeMap<Arc<str>, Vec<&str>> = BTreeMap::new();
        for peer in &peers {
            for service in exported_services(pass.state, peer) {
                consumers.entry(service).or_default().push(peer);
            }
        }
        consumers.retain(|key, _| call.lists(name_of_key(pass.state, key)));
        let reply = ApiReply::json_from(|json| {
            json.list(&consumers, |json, (key, peers)| {
                json.object(|json| {
                    write_service(json, name_of_key(pass.state, key));
                    json.key("Consumers")
                        .object(|json| json.key("Peers").strings(peers));
                });
            });
        });
        ReadResult::coarse(index, reply)
    })
    .await
}

fn write_service(json: &mut JsonWriter, service: ServiceName<'_>) {
    json.key("Service").string(service.name());
    if !service.is_in_default() {
        json.key("Namespace").string(service.namespace());
    }
}

/// Returns the index of the `exported-services` entry and the peers that the entry lists.
fn peers_of_exports(pass: &ReadPass<'_>) -> (u64, BTreeSet<String>) {
    let answer = pass.reader.config_entry(Kind::ExportedServices, ENTRY);
    let exports = match answer.rows.map(|entry| &entry.body) {
        Some(ConfigEntryBody::ExportedServices(exports)) => exports.services.as_slice(),
        _ => &[],
    };
    let consumers = exports.iter().flat_map(|service| &service.consumers);
    let peers = consumers.map(|consumer| consumer.peer.to_ascii_lowercase());
    (answer.index.get(), peers.collect())
}

/// Returns the index and the keys of the services imported from `peer`. Every imported service has a `service-defaults`
/// entry, even if it has no instances.
pub(crate) fn imported_services(
    state: &CatalogState,
    peer: &str,
    trace: &ReadTrace,
) -> (u64, Vec<String>) {
    let imports = state.imported(peer);
    let entries = imports.read(trace).config_entries(Kind::ServiceDefaults);
    let names = entries.rows.iter().map(|entry| entry.name.clone());
    (entries.index.get(), names.collect())
}

/// Handles `GET /v1/imported-services`, which lists the services imported from all peers.
pub(crate) async fn imported(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let peerings = pass.reader.peerings();
        let mut index = peerings.index.get();
        let mut rows = BTreeSet::new();
        for peering in &peerings.rows {
            let (changed, keys) = imported_services(pass.state, &peering.name, pass.trace);
            index = index.max(changed);
            let imports = pass.state.imported(&peering.name);
            for key in &keys {
                let service = name_of_key(&imports, key);
                if call.lists(service) {
                    rows.insert((service.to_string(), peering.name.as_str()));
                }
            }
        }
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let reply = ApiReply::json_from(|json| {
            json.list(&rows, |json, (service, peer)| {
                json.object(|json| {
                    write_service(json, ServiceName::parse(service));
                    json.key("SourcePeer").string(peer);
                });
            });
        });
        ReadResult::exact(index, reply)
    })
    .await
}
