//! The gossip tag by which each member says which CA has issued its certificate, and which ones it trusts.
//!
//! Owns: its form, keeping it current, and new connections once a CA is out of use.
//! Never: trusts a CA because of a tag; agents get their CAs from a server, over TLS.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_gossip::Gossip;
use weft_identity::cluster_ca::short_id;
use weft_identity::{CertificateFields, TlsContext};
use weft_proto::clock::Clock;

/// `ISSUER:ROOT,ROOT`, as short ids.
pub(super) const TAG: &str = "ca";
/// Only the newest roots fit: all tags together have 512 bytes.
const ROOTS_MAX: usize = 6;
/// Interval at which certificates and tags are polled: a reload or a change of the clock wakes no task.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The CA of a member's certificate; empty: it has none. `None`: it does not say.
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

/// Keeps the tag current in all pools. Calls `reconnect` when this agent or a server has a certificate of another CA than before:
/// connections from before are cut when that CA is retired, and should carry no write then.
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
