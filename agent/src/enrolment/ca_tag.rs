//! The gossip tag in which each member advertises the CA that issued its certificate and the CAs that it trusts.
//!
//! This module defines the tag format, keeps the tag up to date and triggers reconnects when the CA changes. The tag is
//! never a source of trust: agents receive their CAs from a server over TLS.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_gossip::Gossip;
use weft_identity::cluster_ca::short_id;
use weft_identity::{CertificateFields, TlsContext};
use weft_proto::clock::Clock;

/// Name of the tag. Its value has the form `ISSUER:ROOT,ROOT`, using short CA IDs.
pub(super) const TAG: &str = "ca";
/// Maximum number of roots in the tag, newest first. All gossip tags together are limited to 512 bytes.
const ROOTS_MAX: usize = 6;
/// Interval for polling certificates and tags. Polling is needed because there is no notification for a reload or a
/// clock change.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the ID of the CA that issued a member's certificate, or an empty string if the member has no certificate.
/// Returns `None` if the tag is missing.
pub(super) fn issuer(tags: &BTreeMap<String, String>) -> Option<&str> {
    Some(tags.get(TAG)?.split_once(':')?.0)
}

pub(super) fn trusts(tags: &BTreeMap<String, String>, id: &str) -> bool {
    let parts = tags.get(TAG).and_then(|tag| tag.split_once(':'));
    parts.is_some_and(|(_, roots)| roots.split(',').any(|root| root == id))
}

pub(super) fn own_tag(context: &TlsContext) -> String {
    let mut roots = context.roots();
    roots.sort_by_cached_key(|root| {
        Reverse(CertificateFields::read(root).map(|fields| (fields.not_before, fields.key_hash)))
    });
    let ids: Vec<_> = roots.iter().take(ROOTS_MAX).map(short_id).collect();
    format!(
        "{}:{}",
        context.issuer().as_ref().map(short_id).unwrap_or_default(),
        ids.join(",")
    )
}

/// Keeps the tag up to date in all pools.
///
/// Calls `reconnect` when this agent or a server switches to a certificate from a different CA. Existing connections
/// are closed when the old CA is retired, and no write should be in flight on them at that point.
pub(crate) async fn publish(
    context: Arc<TlsContext>,
    pools: Vec<Arc<Gossip>>,
    clock: Arc<dyn Clock>,
    reconnect: impl Fn(),
) {
    let mut published = None;
    let mut issuers = BTreeSet::new();
    loop {
        let own = Some((context.issuer(), context.roots()));
        let servers = pools.iter().flat_map(|pool| Vec::clone(&pool.servers()));
        let now: BTreeSet<_> = servers
            .filter_map(|server| Some((server.name.clone(), issuer(&server.tags)?.to_owned())))
            .collect();
        let has_moved = now
            .difference(&issuers)
            .any(|(name, _)| issuers.iter().any(|(known, _)| known == name));
        if has_moved || (published.is_some() && published != own) {
            reconnect();
        }
        if published != own {
            for pool in &pools {
                pool.set_tag(TAG, Some(own_tag(&context))).await;
            }
        }
        published = own;
        issuers = now;
        tokio::time::sleep(clock.until_tick(CHECK_INTERVAL)).await;
    }
}
