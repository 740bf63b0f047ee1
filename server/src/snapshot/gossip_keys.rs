//! Saves the LAN gossip keys in an archive, encrypted with the recovery key, and restores them on new servers.
//!
//! Servers rebuilt from their configuration only have the cluster's original key, which may have been rotated since.
//! The keys of a pool that contains client agents are never changed, so an old archive cannot reintroduce a rotated
//! key.

use weft_gossip::{Gossip, GossipMemberStatus, KeyAction};
use weft_identity::sealed_text::SealedText;

use crate::server_core::ServerCore;

const PURPOSE: &str = "gossip keys";

/// Encrypts the gossip keys, primary key first. Returns `None` if gossip is not encrypted or there is no recovery key.
pub(super) fn seal(server: &ServerCore) -> Option<String> {
    let ring = server.gossip.load_full()?.keyring()?;
    let keys: Vec<_> = ring.list().iter().map(|key| key.reveal()).collect();
    let sealed = SealedText::seal(
        &[server.recovery_key.get()?.public_key()],
        PURPOSE,
        &keys.join(" "),
    );
    Some(sealed.ok()?.to_string())
}

/// Replaces the gossip keys of all members with the keys in `sealed`, provided that the pool contains only servers.
///
/// On failure, returns a message for the operator.
pub(super) async fn restore(
    server: &ServerCore,
    gossip: &Gossip,
    sealed: &str,
) -> Result<(), String> {
    let opened = SealedText::parse(sealed)
        .zip(server.recovery_key.get())
        .and_then(|(sealed, key)| sealed.open(key, PURPOSE).ok());
    let members = gossip.members();
    let has_clients = members
        .iter()
        .any(|member| !member.is_server() && member.status == GossipMemberStatus::Alive);
    let (Some(opened), Some(ring), false) = (opened, gossip.keyring(), has_clients) else {
        return Ok(());
    };
    let wanted: Vec<&str> = opened.reveal().split(' ').collect();
    let present: Vec<&str> = ring.list().iter().map(|key| key.reveal()).collect();
    if wanted == present {
        return Ok(());
    }
    let installs = wanted.iter().map(|key| (KeyAction::Install, *key));
    let removals = present
        .iter()
        .filter(|key| !wanted.contains(key))
        .map(|key| (KeyAction::Remove, *key));
    let steps: Vec<_> = installs
        .chain([(KeyAction::Use, wanted[0])])
        .chain(removals)
        .collect();
    for (action, key) in steps {
        let failure = match gossip.keys(action, key).await {
            Ok(report) => report
                .errors
                .into_iter()
                .next()
                .map(|(member, why)| format!("{member}: {why}")),
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = failure {
            return Err(format!(
                "The gossip key of the snapshot is not in use ({why}): restore it again when all servers run."
            ));
        }
    }
    tracing::info!(
        "the servers now use the gossip keys of the snapshot; set encrypt in their configuration to the primary one"
    );
    Ok(())
}
