//! Restores the whole cluster state from an archive.
//!
//! The state is staged through the log in entries of bounded size. A single commit entry then replaces the state
//! atomically on every replica.

use std::io::{self, Read, Seek};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use weft_catalog::revocation::CREDENTIALS_MIN_VERSION;
use weft_catalog::{CatalogState, FINALIZE_HINT, RECOVERY_KEY_MIN_VERSION, ReadTrace};
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::restored_machines::RestoredMachines;
use super::restored_secrets::RestoredSecrets;
use super::{ArchiveStream, archive, create_scratch_file};
use crate::error::{ServerError, WriteFailure};
use crate::server_core::ServerCore;

/// Number of state bytes in each log entry of a restore.
const CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of attempts for a restore step with an unknown outcome. Each attempt waits for a leader.
const STEP_TRIES: usize = 3;

/// Number of nodes to contact after restoring another cluster's archive. They spread the new cluster id to the other
/// nodes through gossip.
const INVITED_NODES_MAX: usize = 16;
const TOKENS_REPLACED: &str = "The tokens of this cluster no longer work. With a management token of the snapshot's cluster, create a token for each server, and set it with `weft acl set-agent-token` as agent and as dns.";

/// Verifies an archive as it arrives, stages it through the log and commits it.
///
/// The restore continues if the caller disconnects, provided that the complete archive was received. Returns warnings
/// about secrets that could not be restored and machines that the operator should check. If `without_keys` is true, the
/// restore proceeds even if a missing recovery key causes secrets to be lost.
pub(crate) async fn restore(
    server: Arc<ServerCore>,
    source: ArchiveStream,
    without_keys: bool,
) -> Result<Vec<String>, ServerError> {
    let restoring =
        tokio::spawn(async move { restore_archive(&server, source, without_keys).await });
    restoring
        .await
        .unwrap_or_else(|cause| Err(ServerError::Failed(format!("the restore failed: {cause}"))))
}

async fn restore_archive(
    server: &ServerCore,
    source: ArchiveStream,
    without_keys: bool,
) -> Result<Vec<String>, ServerError> {
    let data_dir = server.config.data_dir.clone();
    let (meta, verified, archived) = tokio::task::spawn_blocking(move || {
        let (meta, mut verified) = archive::read_with(
            ArchiveReader {
                source,
                piece: Bytes::new(),
            },
            &|| create_scratch_file(data_dir.as_deref()),
        )
        .map_err(|cause| ServerError::Invalid(cause.to_string()))?;
        // Parse the state up front, so that an unreadable archive is rejected before anything is written to the log.
        let read =
            weft_catalog::Catalog::read_snapshot(&mut io::BufReader::new(&mut verified.state));
        let refused =
            |cause| ServerError::Invalid(format!("state.bin cannot be restored: {cause}"));
        let catalog = read.map_err(refused)?;
        weft_catalog::snapshot::check_consistent(catalog.state()).map_err(refused)?;
        check_restored_index(catalog.state().index().get())?;
        verified.state.rewind().map_err(|cause| ServerError::Io {
            what: "cannot reread the staged snapshot".into(),
            cause,
        })?;
        Ok::<_, ServerError>((meta, verified, catalog))
    })
    .await
    .map_err(|cause| ServerError::Failed(format!("verifying the archive failed: {cause}")))??;

    server
        .barrier()
        .await
        .map_err(|cause| ServerError::Failed(cause.to_string()))?;
    let secrets = RestoredSecrets::of(archived.state(), &server.state(), &server.seal_recipients());
    let own_key = server.recovery_key.get().map(|key| key.fingerprint());
    if let Some(why) = secrets
        .missing_key(own_key.as_deref())
        .filter(|_| !without_keys)
    {
        return Err(ServerError::Invalid(why));
    }
    if secrets.takes_ca && !server.reaches_version(RECOVERY_KEY_MIN_VERSION).await {
        let text = format!(
            "restore.version: the snapshot has the CA of another mesh, and some servers are too old to take it over; nothing was restored: {FINALIZE_HINT}"
        );
        return Err(ServerError::Invalid(text));
    }
    let mut commit = v1::RestoreCommit {
        restore_id: weft_proto::ids::new_uuid(),
        takes_ca: secrets.takes_ca,
        ..v1::RestoreCommit::default()
    };
    if server.reaches_version(CREDENTIALS_MIN_VERSION).await {
        commit.datacenter.clone_from(&server.config.datacenter);
        commit.is_secondary = server.config.primary_datacenter.is_some();
    } else if archived.state().has_version_7_records() {
        let text = format!(
            "restore.version: the snapshot is from a later version than this cluster; nothing was restored: {FINALIZE_HINT}"
        );
        return Err(ServerError::Invalid(text));
    }
    let machines = RestoredMachines::of(archived.state(), &server.state());
    let cluster = archived.state().cluster_id().to_owned();
    let agents = agent_addresses(archived.state());
    drop(archived);
    let staged = stage_restore(server, &commit, verified).await;
    if let Err(cause) = &staged {
        let restore_id = commit.restore_id;
        tracing::warn!(restore.id = %restore_id, error = %cause, "restore abandoned");
        let _ = server
            .write(Command::RestoreAbort(v1::RestoreAbort { restore_id }))
            .await;
    }
    staged?;
    let mut warnings = secrets.lost;
    if let Some(gossip) = server
        .gossip
        .load_full()
        .filter(|_| cluster != server.state().cluster_id())
    {
        let sealed = meta.gossip_keys.unwrap_or_default();
        warnings.extend(
            super::gossip_keys::restore(server, &gossip, &sealed)
                .await
                .err(),
        );
        invite_agents(server, &gossip, &cluster, agents).await;
    }
    if secrets.replaces_all_tokens {
        warnings.push(TOKENS_REPLACED.to_owned());
    }
    for warning in &warnings {
        tracing::warn!(reason = "restore.key_lost", "{warning}");
    }
    for warning in machines.warnings(&server.state()) {
        tracing::warn!(reason = "restore.machines", "{warning}");
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Returns the addresses of up to `INVITED_NODES_MAX` nodes that were alive when the state was saved.
fn agent_addresses(state: &CatalogState) -> Vec<std::net::IpAddr> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let is_alive = |node: &&Arc<v1::Node>| {
        reader
            .checks_of_node(&node.name)
            .rows
            .iter()
            .any(|check| check.id == "serfHealth" && check.status == "passing")
    };
    let nodes = reader.nodes().rows.into_iter().filter(is_alive);
    nodes
        .filter_map(|node| node.address.parse().ok())
        .take(INVITED_NODES_MAX)
        .collect()
}

/// Notifies the client agents of the archived cluster that this cluster replaces it. The agents switch over if their
/// old servers are unreachable.
async fn invite_agents(
    server: &ServerCore,
    gossip: &Arc<weft_gossip::Gossip>,
    cluster: &str,
    agents: Vec<std::net::IpAddr>,
) {
    gossip
        .set_cluster(server.state().cluster_id(), cluster)
        .await;
    for address in agents {
        let peer = SocketAddr::new(address, gossip.local().port);
        let gossip = gossip.clone();
        tokio::spawn(async move {
            if let Err(error) = gossip.exchange_with(peer).await {
                tracing::debug!(peer.addr = %peer, %error, "a node of the snapshot did not join");
            }
        });
    }
}

async fn stage_restore(
    server: &ServerCore,
    commit: &v1::RestoreCommit,
    mut verified: archive::VerifiedArchive,
) -> Result<(), ServerError> {
    let restore_id = &commit.restore_id;
    let id = || restore_id.clone();
    write_restore_step(
        server,
        Command::RestoreBegin(v1::RestoreBegin {
            restore_id: id(),
            size_bytes: verified.state_bytes,
            sha256: verified.state_sha256,
        }),
    )
    .await?;
    let epoch = server.state().restore_epoch();
    let mut offset = 0;
    loop {
        let (file, data) = tokio::task::spawn_blocking(move || {
            read_chunk(&mut verified.state).map(|data| (verified.state, data))
        })
        .await
        .map_err(|cause| ServerError::Failed(cause.to_string()))?
        .map_err(|cause| ServerError::Io {
            what: "cannot reread the staged snapshot".into(),
            cause,
        })?;
        verified.state = file;
        if data.is_empty() {
            break;
        }
        let sent = data.len() as u64;
        write_restore_step(
            server,
            Command::RestoreChunk(v1::RestoreChunk {
                restore_id: id(),
                offset,
                data,
            }),
        )
        .await?;
        offset += sent;
    }
    commit_restore(server, commit, epoch).await?;
    tracing::info!(restore.id = %restore_id, restore.bytes = offset, "snapshot restored");
    Ok(())
}

/// Writes a staging step of a restore. If this fails, nothing was restored.
///
/// Staging steps are idempotent, so a step with an unknown outcome is retried. This lets a restore continue across a
/// leader change.
async fn write_restore_step(server: &ServerCore, step: Command) -> Result<(), ServerError> {
    let mut tries = 1;
    let outcome = loop {
        match server.write(step.clone()).await {
            Ok(outcome) => break outcome,
            Err(WriteFailure::Unknown(why)) if tries < STEP_TRIES => {
                tracing::debug!(tries, error = %why, "retrying a step of the restore");
                tries += 1;
            }
            Err(WriteFailure::Unknown(why)) => {
                return Err(ServerError::Failed(format!(
                    "the snapshot could not be sent to the servers ({why}); nothing was restored"
                )));
            }
            Err(cause) => return Err(ServerError::Failed(cause.to_string())),
        }
    };
    match outcome.result {
        Some(v1::outcome::Result::Refusal(refusal)) => Err(ServerError::Failed(refusal.message)),
        _ => Ok(()),
    }
}

/// Commits the staged state. `epoch` is the restore epoch before the commit.
///
/// If the leader fails during the commit, the outcome is unknown and the commit is retried. The retry either restores
/// the staged data, or is rejected because the first commit was applied.
async fn commit_restore(
    server: &ServerCore,
    commit: &v1::RestoreCommit,
    epoch: u64,
) -> Result<(), ServerError> {
    let commit = Command::RestoreCommit(commit.clone());
    let mut open = None;
    for _ in 0..STEP_TRIES {
        let why_not = match server.write(commit.clone()).await {
            Ok(v1::Outcome {
                result: Some(v1::outcome::Result::Refusal(refusal)),
                ..
            }) => refusal.message,
            Ok(_) => return Ok(()),
            Err(WriteFailure::Unknown(why)) => {
                open = Some(why);
                continue;
            }
            Err(cause) => cause.to_string(),
        };
        return match open {
            None => Err(ServerError::Failed(why_not)),
            Some(_) if server.state().restore_epoch() > epoch => Ok(()),
            Some(why) => Err(ServerError::Unknown(why)),
        };
    }
    Err(ServerError::Unknown(open.unwrap_or_default()))
}

/// Rejects a snapshot index that the state machine would reject, before anything is staged.
fn check_restored_index(index: u64) -> Result<(), ServerError> {
    if index > weft_catalog::RESTORED_INDEX_MAX {
        return Err(ServerError::Invalid(format!(
            "restore.index: the snapshot's index {index} is beyond {}; it is damaged or forged",
            weft_catalog::RESTORED_INDEX_MAX
        )));
    }
    Ok(())
}

fn read_chunk(file: &mut std::fs::File) -> io::Result<Bytes> {
    let mut data = Vec::with_capacity(CHUNK_BYTES);
    file.take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
    Ok(data.into())
}

/// Reads an archive from a channel.
struct ArchiveReader {
    source: ArchiveStream,
    piece: Bytes,
}

impl Read for ArchiveReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.source.blocking_recv() {
                Some(piece) => self.piece = piece?,
                None => return Ok(0),
            }
        }
        let n = buf.len().min(self.piece.len());
        buf[..n].copy_from_slice(&self.piece.split_to(n));
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;
    use crate::config::for_tests;
    use crate::server::Server;
    use crate::test_servers;

    async fn server() -> Server {
        let server = test_servers::start(for_tests()).await;
        server.barrier().await.unwrap();
        server
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn restore_continues_after_caller_disconnects() {
        let server = server().await;
        let (_, mut pieces) = server.snapshot_save().unwrap();
        let (to, source) = mpsc::channel(64);
        while let Some(piece) = pieces.recv().await {
            to.send(piece).await.unwrap();
        }
        drop(to);
        let caller = tokio::time::timeout(Duration::ZERO, server.snapshot_restore(source, false));
        assert!(caller.await.is_err(), "it went away");
        for _ in 0..1_000 {
            if server.state().restore_epoch() == 1 {
                return server.shutdown().await;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("never restored");
    }

    #[test]
    fn snapshot_index_above_maximum_is_rejected() {
        assert!(check_restored_index(weft_catalog::RESTORED_INDEX_MAX).is_ok());
        let refused = check_restored_index(weft_catalog::RESTORED_INDEX_MAX + 1).unwrap_err();
        assert!(refused.to_string().contains("restore.index"));
    }
}
