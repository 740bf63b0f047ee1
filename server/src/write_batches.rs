//! Batches the writes that a follower forwards concurrently into one RPC to the leader, because an RPC costs more than
//! the write it carries.
//!
//! A write is never delayed to wait for more writes, and is never sent twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::forward::{Forwarder, PeerCallError};

/// Minimum cluster version that supports batched writes.
const BATCHES_MIN_VERSION: u32 = 5;
const WRITES_PER_CALL_MAX: usize = 256;
/// Maximum size of a batched command. A larger command would delay the rest of the batch.
const COMMAND_MAX_BYTES: usize = 16 * 1024;

type WriteResult = Result<v1::WriteReply, PeerCallError>;
type UnsentWrite = (Bytes, oneshot::Sender<WriteResult>);

/// Writes that have not been sent yet, keyed by leader address.
#[derive(Default)]
pub(crate) struct WriteBatches(Arc<Mutex<BTreeMap<String, Vec<UnsentWrite>>>>);

/// Returns `true` if the command may be batched, which requires a frequent kind of command with a small request and
/// result.
pub(crate) fn may_share_call(cluster_version: u32, stamped: &v1::Stamped, bytes: usize) -> bool {
    cluster_version >= BATCHES_MIN_VERSION
        && bytes <= COMMAND_MAX_BYTES
        && matches!(stamped.command, Some(Command::Kv(_) | Command::Register(_)))
}

impl WriteBatches {
    /// Forwards a command like [`Forwarder::write`], but batched with other concurrent writes.
    pub(crate) async fn write(
        &self,
        forwarder: &Forwarder,
        address: &str,
        command: Bytes,
    ) -> WriteResult {
        let (sender, result) = oneshot::channel();
        let is_first = {
            let mut batches = self.0.lock();
            let batch = batches.entry(address.to_owned()).or_default();
            batch.push((command, sender));
            batch.len() == 1
        };
        if is_first {
            let batches = Arc::clone(&self.0);
            let forwarder = forwarder.clone();
            let address = address.to_owned();
            // Send the batch from a separate task, because the first caller may be cancelled.
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                let mut batch = batches.lock().remove(&address).unwrap_or_default();
                let mut calls = Vec::new();
                while !batch.is_empty() {
                    let writes = batch.drain(..batch.len().min(WRITES_PER_CALL_MAX));
                    calls.push(send(&forwarder, &address, writes.collect()));
                }
                join_all(calls).await;
            });
        }
        let without_reply = |_| Err(PeerCallError::Unknown("there was no reply".to_owned()));
        result.await.unwrap_or_else(without_reply)
    }
}

async fn send(forwarder: &Forwarder, address: &str, writes: Vec<UnsentWrite>) {
    let (commands, mut callers): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
    let abandoned = async {
        for caller in &mut callers {
            caller.closed().await;
        }
    };
    let result = tokio::select! {
        biased;
        () = abandoned => return,
        result = forwarder.write_all(address, commands) => result,
    };
    for (at, caller) in callers.into_iter().enumerate() {
        // The caller treats an empty reply as an unknown outcome.
        let reply = |replies: &Vec<v1::WriteReply>| replies.get(at).cloned().unwrap_or_default();
        drop(caller.send(result.as_ref().map(reply).map_err(Clone::clone)));
    }
}
