//! Creates, updates and deletes namespaces, and validates writes to them.
//!
//! Services and config entries can only be written to a namespace that exists. A name in `default` must not start with
//! `<namespace>/` for an existing namespace, because the keys would collide (ADR 64). Permissions are not checked here.
//!
//! See the Consul HTTP API, "Namespaces".

use std::sync::Arc;

use prost::Message as _;
use weft_proto::service_name::{ServiceName, WILDCARD, parse_namespace};
use weft_proto::v1::{self, NamespaceVerb};

use super::{config_entry, namespace_grant};
use crate::keys::{self, FoldedName};
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid};
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::TableTopic;

/// Maximum number of namespaces.
pub const NAMESPACES_MAX: usize = 4_096;
/// Maximum size of a namespace record in bytes, including its description and metadata.
const NAMESPACE_BYTES_MAX: usize = 16 << 10;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    command: &v1::NamespaceCommand,
) -> CatalogCommandResult {
    let wanted = command.namespace.clone().unwrap_or_default();
    let name = parse_namespace(&wanted.name)
        .map_err(|error| invalid("namespace.invalid", error.to_string()))?;
    let verb = command.verb();
    if let (NamespaceVerb::Grant | NamespaceVerb::Revoke, [host]) = (verb, &wanted.hosts[..]) {
        namespace_grant::command(change, &name, host, verb == NamespaceVerb::Grant)?;
        return Ok(applied(true));
    }
    if name.is_empty() {
        return Err(invalid(
            "namespace.default",
            "the namespace default always exists, and cannot be changed",
        ));
    }
    match verb {
        NamespaceVerb::Create if change.state.has_namespace(&name) => Err(conflict(
            "namespace.exists",
            format!("the namespace {name} already exists"),
        )),
        NamespaceVerb::Create => create(change, v1::Namespace { name, ..wanted }),
        NamespaceVerb::Set => set(change, v1::Namespace { name, ..wanted }),
        NamespaceVerb::Delete => delete(change, &name, false),
        NamespaceVerb::DeleteWithEntries => delete(change, &name, true),
        NamespaceVerb::Grant | NamespaceVerb::Revoke | NamespaceVerb::Unspecified => Err(invalid(
            "namespace.invalid",
            "the command does not say what to do with the namespace",
        )),
    }
}

/// Creates a namespace. If `row` lists the host that creates it, the namespace is granted to that host.
fn create(change: &mut StateChange<'_>, row: v1::Namespace) -> CatalogCommandResult {
    let Some(host) = row.hosts.first().cloned() else {
        return set(change, row);
    };
    namespace_grant::check_creator(change.state, &host)?;
    let name = row.name.clone();
    let outcome = set(change, row)?;
    namespace_grant::add_host(change, &name, &host);
    Ok(outcome)
}

/// Writes the description and metadata of a namespace. Its hosts stay unchanged.
fn set(change: &mut StateChange<'_>, mut row: v1::Namespace) -> CatalogCommandResult {
    row.hosts.clear();
    if row.encoded_len() > NAMESPACE_BYTES_MAX {
        let text = format!("description and metadata may have {NAMESPACE_BYTES_MAX} bytes");
        return Err(invalid("namespace.invalid", text));
    }
    let key = keys::name(&row.name);
    match change.state.namespaces.get(&key) {
        Some(before) => {
            row.hosts.clone_from(&before.hosts);
            row.create_index = before.create_index;
            row.modify_index = before.modify_index;
            if row == **before {
                return Ok(applied(true));
            }
        }
        None => {
            check_new(change.state, &row.name)?;
            row.create_index = change.index;
        }
    }
    row.modify_index = change.index;
    change.state.namespaces.insert(key, Arc::new(row));
    mark_changed(change);
    Ok(applied(true))
}

fn check_new(state: &CatalogState, name: &str) -> Result<(), v1::Refusal> {
    if state.namespaces.len() >= NAMESPACES_MAX {
        let text = format!(
            "there are {NAMESPACES_MAX} namespaces, which is the limit: delete those no longer needed"
        );
        return Err(conflict("namespace.too_many", text));
    }
    let entries = entries_below(state, name).into_iter().map(|row| row.name);
    let mut taken = services_below(state, name)
        .map(|key| key.to_string())
        .chain(entries);
    taken.next().map_or(Ok(()), |taken| {
        Err(conflict(
            "namespace.name_taken",
            format!(
                "a service or config entry in the namespace default is named {taken:?}: rename \
                 it, or choose a name other than {name}"
            ),
        ))
    })
}

fn delete(change: &mut StateChange<'_>, name: &str, with_entries: bool) -> CatalogCommandResult {
    if !change.state.has_namespace(name) {
        return Ok(applied(true));
    }
    if services_below(change.state, name).next().is_some() {
        let text = format!(
            "the namespace {name} has instances: stop or deregister them first; `weft catalog services -namespace {name}` lists their services"
        );
        return Err(conflict("namespace.in_use", text));
    }
    let entries = entries_below(change.state, name);
    if !entries.is_empty() && !with_entries {
        let text = format!(
            "the namespace {name} has {} config entries, including intentions: delete them first, or use force to delete them too",
            entries.len()
        );
        return Err(conflict("namespace.in_use", text));
    }
    let changes = entries.into_iter().map(|row| v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Delete.into(),
        entry: Some(row),
    });
    let changes = changes.collect();
    config_entry::batch(change, &v1::ConfigEntryBatch { changes })?;
    let row = change.state.namespaces.get(name);
    if row.is_some_and(|row| !row.hosts.is_empty()) {
        change.mark_acl_tokens_changed();
    }
    change.state.namespaces.remove(name);
    mark_changed(change);
    Ok(applied(true))
}

fn mark_changed(change: &mut StateChange<'_>) {
    change.state.scalars.tables.operator = change.index;
    change.touched.table(TableTopic::Operator);
}

/// Returns the keys of the registered services that start with `namespace/`.
fn services_below<'a>(
    state: &'a CatalogState,
    namespace: &str,
) -> impl Iterator<Item = &'a FoldedName> {
    let prefix = keys::name(&format!("{namespace}/"));
    let from = state.instances_by_service.range(prefix.clone()..);
    from.map(|(key, _)| key)
        .take_while(move |key| key.starts_with(&*prefix))
}

/// Returns the kind and name of each config entry with a name that starts with `namespace/`.
fn entries_below(state: &CatalogState, namespace: &str) -> Vec<v1::ConfigEntry> {
    let prefix = format!("{namespace}/");
    let below = state.config.iter();
    let below = below.filter(|(key, _)| key.1.starts_with(&prefix));
    let rows = below.map(|(_, entry)| v1::ConfigEntry {
        kind: entry.kind.as_str().to_owned(),
        name: entry.name.clone(),
        ..v1::ConfigEntry::default()
    });
    rows.collect()
}

/// Checks that a service or config entry may be written under `key`. `namespace` is the value of the record's namespace
/// field.
pub(crate) fn check_key(
    state: &CatalogState,
    namespace: &str,
    key: &str,
) -> Result<(), v1::Refusal> {
    // Imported data uses the peer's namespaces, which need not exist locally.
    if state.is_import {
        return Ok(());
    }
    let name = ServiceName::from_key(namespace, key);
    let read = ServiceName::parse(key);
    if name.is_in_default() {
        if read.is_in_default() || !state.has_namespace(read.namespace()) {
            return Ok(());
        }
        let namespace = read.namespace();
        let short = read.name();
        return Err(invalid(
            "namespace.name_taken",
            format!(
                "a name in the namespace default cannot begin with {namespace}/, because that namespace exists: use the name {short:?} with the Namespace {namespace:?}"
            ),
        ));
    }
    if name != read || name.name().is_empty() || name.name().contains('/') {
        let text = format!(
            "{key:?} is not a name in the namespace {namespace}: it cannot contain a slash"
        );
        return Err(invalid("namespace.invalid", text));
    }
    if namespace == WILDCARD && name.name() == WILDCARD {
        return Ok(());
    }
    state.require_namespace(namespace)
}

/// Runs [`check_key`] on the name of a service instance and, if the instance is a proxy, on its destination service.
pub(crate) fn check_service(
    state: &CatalogState,
    service: &v1::Service,
) -> Result<(), v1::Refusal> {
    // Fast path: registrations are frequent, and most clusters do not use namespaces.
    if state.is_import || (service.namespace.is_empty() && state.namespaces.is_empty()) {
        return Ok(());
    }
    state.require_namespace(&service.namespace)?;
    check_key(state, &service.namespace, &service.name)?;
    match crate::mesh::destination(service) {
        Some(destination) => check_key(state, &service.namespace, &destination),
        None => Ok(()),
    }
}
