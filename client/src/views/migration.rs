//! Migrates the stored views of versions before 0.2, so that an upgraded agent can start without servers.
//!
//! Proxies now depend on views that those versions never requested, and deny calls or do not start while such a view is
//! unknown. The migration stores a placeholder for each, with which the proxies behave as the earlier version did. A
//! placeholder is an ordinary view: the first server that the agent reaches replaces its content.
//!
//! The migration only adds files. A view that the earlier version has requested stays unknown if its file is lost.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use weft_base::durable_file;
use weft_catalog::config_entry::intentions::{IntentionSource, ServiceIntentionsEntry};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::intention::{DefaultPolicy, EVERY_SERVICE, is_wildcard};
use weft_catalog::record::RecordMessage;
use weft_catalog::view::{ViewFrame, ViewTopic};
use weft_catalog::{CatalogState, SnapshotRecord};
use weft_proto::service_name::WILDCARD;

use super::disk::{StoredContact, file_of, view_paths};
use super::view_file;

/// Adds the views that a version before 0.2 did not store to `dir`. Repeating the migration changes nothing.
///
/// The files of 0.2 do not differ from earlier ones, so the caller must know that an earlier version has run last.
///
/// # Errors
/// A file cannot be written. The proxies that need it deny calls until a server is reached.
pub fn migrate_stored_views(dir: &Path) -> io::Result<()> {
    let contact = StoredContact::read(dir);
    if contact.cluster_version != 0 {
        return Ok(());
    }
    let stored: BTreeMap<_, _> = view_paths(dir)
        .filter_map(|path| view_file::decode(&std::fs::read(path).ok()?))
        .map(|view| (view.topic, view.as_of_millis))
        .collect();
    let gateways = StoredGateways::among(stored.keys());
    for (topic, as_of_millis) in &stored {
        for needed in needed_with(topic, gateways) {
            let file = file_of(&needed);
            if !contact.behind.contains(&file) && !dir.join(&file).try_exists()? {
                let content = placeholder(&needed)?;
                let content = view_file::encode_content(&needed, &content, *as_of_millis);
                durable_file::write(&dir.join(file), &content)?;
            }
        }
    }
    Ok(())
}

/// Whether [`migrate_stored_views`] has created the entry. Entries from servers have an index.
#[must_use]
pub fn is_migration_placeholder(entry: &ParsedConfigEntry) -> bool {
    entry.modify_index == 0
}

/// The intentions for all namespaces that decide as a version without namespaces did: the default policy applies to
/// callers in `default`, and all others are denied. Servers did not send the intentions about those to such a version.
///
/// `peers`: the names of the peered clusters. `None`: the default policy alone has that effect.
///
/// # Errors
/// The sources do not fit into one entry.
pub fn intentions_before_namespaces<'a>(
    default: DefaultPolicy,
    peers: impl IntoIterator<Item = &'a str>,
) -> io::Result<Option<ParsedConfigEntry>> {
    if default == DefaultPolicy::Deny {
        return Ok(None);
    }
    let sources = [""].into_iter().chain(peers).flat_map(|peer| {
        [
            source(WILDCARD, peer, "allow"),
            source(EVERY_SERVICE, peer, "deny"),
        ]
    });
    all_namespaces_entry(sources.collect()).map(Some)
}

/// The kinds of gateways that the agent has run.
#[derive(Clone, Copy)]
struct StoredGateways {
    has_ingress: bool,
    has_terminating: bool,
}

impl StoredGateways {
    fn among<'a>(topics: impl Iterator<Item = &'a ViewTopic>) -> Self {
        let kinds: Vec<_> = topics.filter_map(entry_of).map(|(kind, _)| kind).collect();
        Self {
            has_ingress: kinds.contains(&Kind::IngressGateway),
            has_terminating: kinds.contains(&Kind::TerminatingGateway),
        }
    }
}

/// The views that proxies now read wherever an earlier version read `stored`.
fn needed_with(stored: &ViewTopic, gateways: StoredGateways) -> Vec<ViewTopic> {
    // Before cluster version 5, an export did not include the targets of the service's resolver.
    if *stored == ViewTopic::config_kind(Kind::ExportedServices) {
        return vec![ViewTopic::config_kind(Kind::ServiceResolver)];
    }
    match entry_of(stored) {
        // Namespaces came with cluster version 6, and peers with version 4.
        Some((Kind::ServiceIntentions, WILDCARD)) => vec![all_namespaces(), ViewTopic::Peerings],
        // Before cluster version 5, terminating gateways ignored resolvers, and ingress gateways ignored routers.
        Some((Kind::ServiceIntentions, name)) if gateways.has_terminating && !is_wildcard(name) => {
            vec![ViewTopic::config_entry(Kind::ServiceResolver, name)]
        }
        Some((Kind::ServiceSplitter, name)) if gateways.has_ingress => {
            vec![ViewTopic::config_entry(Kind::ServiceRouter, name)]
        }
        _ => Vec::new(),
    }
}

/// Kind and name of the config entry that a view is about.
fn entry_of(topic: &ViewTopic) -> Option<(Kind, &str)> {
    match topic {
        ViewTopic::ConfigEntry(kind, name) => Some((Kind::parse(kind).ok()?, name)),
        _ => None,
    }
}

fn all_namespaces() -> ViewTopic {
    ViewTopic::config_entry(Kind::ServiceIntentions, EVERY_SERVICE)
}

/// The content of a missing view: nothing, except for the intentions for all namespaces, which deny every caller.
fn placeholder(topic: &ViewTopic) -> io::Result<CatalogState> {
    if *topic != all_namespaces() {
        return Ok(CatalogState::default());
    }
    let entry = all_namespaces_entry(vec![source(EVERY_SERVICE, "", "deny")])?;
    let frame = ViewFrame {
        whole: true,
        // Only the final chunk needs a fingerprint. The stored view's fingerprint is computed from the rows.
        more: true,
        rows: vec![RecordMessage {
            record: Some(SnapshotRecord::ConfigEntry(entry.row())),
        }],
        ..ViewFrame::default()
    };
    let applied = CatalogState::default().with_view_frame(frame);
    Ok(applied.map_err(io::Error::other)?.0)
}

fn source(name: &str, peer: &str, action: &str) -> IntentionSource {
    IntentionSource {
        name: name.to_owned(),
        peer: peer.to_owned(),
        action: action.to_owned(),
        ..IntentionSource::default()
    }
}

fn all_namespaces_entry(sources: Vec<IntentionSource>) -> io::Result<ParsedConfigEntry> {
    let body = ConfigEntryBody::Intentions(ServiceIntentionsEntry {
        sources,
        ..ServiceIntentionsEntry::default()
    });
    ParsedConfigEntry::checked(Kind::ServiceIntentions, EVERY_SERVICE.to_owned(), body)
        .map_err(io::Error::other)
}
