//! Propagates the cluster id and the list of revoked machines from the replicated state to gossip, and prunes revoked
//! machines from the member list.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::{CatalogState, ReadTrace};
use weft_gossip::Gossip;

use crate::server_core::ServerCore;

/// Interval between checks until the cluster id is known and has been passed to gossip.
const FORMING_INTERVAL: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(server: Arc<ServerCore>) {
    let mut stop = server.stop.subscribe();
    loop {
        let state = server.state();
        let trace = ReadTrace::on();
        let has_revoked = !state.read(&trace).revoked_nodes().rows.is_empty();
        let changed = server.published.hub().watch(&trace.into_topics());
        let mut pause = FORMING_INTERVAL;
        if let Some(gossip) = server
            .gossip
            .load_full()
            .filter(|_| !state.cluster_id().is_empty())
        {
            if gossip.local().cluster() != state.cluster_id() {
                gossip.set_cluster(state.cluster_id(), "").await;
            }
            let revoked = if has_revoked {
                remove_revoked(&gossip, &state).await
            } else {
                BTreeSet::new()
            };
            gossip.withhold_keys_from(revoked);
            pause = CHECK_INTERVAL;
        }
        drop(state);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = changed => {}
            () = tokio::time::sleep(server.clock.until_tick(pause)) => {}
        }
    }
}

/// Prunes the revoked members that have stopped. Returns all revoked names in lower case.
async fn remove_revoked(gossip: &Gossip, state: &CatalogState) -> BTreeSet<String> {
    for member in gossip.members().iter() {
        if !member.status.is_active() && state.is_revoked(&member.name, None) {
            // Ignore errors, because another server may have pruned the member first.
            let _ = gossip.force_leave(&member.name, true).await;
        }
    }
    let trace = ReadTrace::off();
    let rows = state.read(&trace).revoked_nodes().rows.into_iter();
    let revoked = rows.filter(|row| row.successor_key.is_empty());
    revoked.map(|row| row.node.to_ascii_lowercase()).collect()
}
