//! Migrates views stored by versions before 0.2, so that an upgraded agent can start without servers.
//!
//! Proxies now depend on views that those versions never requested. While such a view is unknown, proxies deny calls or
//! fail to start. The migration stores a placeholder for each missing view that preserves the old proxy behavior. A
//! placeholder is an ordinary view, so its content is replaced as soon as the agent reaches a server.
//!
//! The migration only adds files. If the earlier version requested a view but its file is lost, the view remains
//! unknown.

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

/// Adds the views that versions before 0.2 did not store to `dir`. The migration is idempotent.
///
/// Files written by 0.2 are indistinguishable from older files, so the caller must ensure that `dir` was last used by
/// an earlier version.
///
/// # Errors
///
/// Returns an error if a file cannot be written. Proxies that need that view deny calls until a server is reachable.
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

/// Returns `true` if [`migrate_stored_views`] created the entry. Entries received from servers have a nonzero index.
#[must_use]
pub fn is_migration_placeholder(entry: &ParsedConfigEntry) -> bool {
    entry.modify_index == 0
}

/// Builds an all-namespaces intentions entry that reproduces the behavior of versions without namespaces.
///
/// The default policy applies to callers in the `default` namespace, and callers in other namespaces are denied,
/// because servers did not send their intentions to those versions. `peers` contains the names of the peered clusters.
/// Returns `None` if the default policy is deny, which already has this effect.
///
/// # Errors
///
/// Returns an error if the sources do not fit into one entry.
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

/// Returns the additional views that proxies now need if an earlier version stored the view `stored`.
fn needed_with(stored: &ViewTopic, gateways: StoredGateways) -> Vec<ViewTopic> {
    // Before cluster version 5, an export did not include the targets of the service's resolver.
    if *stored == ViewTopic::config_kind(Kind::ExportedServices) {
        return vec![ViewTopic::config_kind(Kind::ServiceResolver)];
    }
    match entry_of(stored) {
        // Namespaces were added in cluster version 6, and peers in version 4.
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

/// Returns the kind and name of the config entry that `topic` refers to, if any.
fn entry_of(topic: &ViewTopic) -> Option<(Kind, &str)> {
    match topic {
        ViewTopic::ConfigEntry(kind, name) => Some((Kind::parse(kind).ok()?, name)),
        _ => None,
    }
}

fn all_namespaces() -> ViewTopic {
    ViewTopic::config_entry(Kind::ServiceIntentions, EVERY_SERVICE)
}

/// Returns the placeholder content for a missing view. It is empty, except for the all-namespaces intentions, where it
/// denies every caller.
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
