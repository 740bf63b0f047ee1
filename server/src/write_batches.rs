//! Writes that a follower forwards at the same moment share one call to the leader. A call costs both servers more than
//! the write in it.
//!
//! Owns: the writes that wait for their call, and which writes may share one.
//! Never: holds a write back for others that have not arrived yet, or sends one twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::forward::{Forwarder, PeerCallError};

/// Servers of a lower cluster version do not know the call.
const BATCHES_MIN_VERSION: u32 = 5;
const WRITES_PER_CALL_MAX: usize = 256;
/// A larger command would hold up the others.
const COMMAND_MAX_BYTES: usize = 16 * 1024;

type WriteResult = Result<v1::WriteReply, PeerCallError>;
type UnsentWrite = (Bytes, oneshot::Sender<WriteResult>);

/// The writes that have not been sent yet, by the address of the leader.
#[derive(Default)]
pub(crate) struct WriteBatches(Arc<Mutex<BTreeMap<String, Vec<UnsentWrite>>>>);

/// Whether a command is of a frequent kind, and it and its outcome are small.
pub(crate) fn may_share_call(cluster_version: u32, stamped: &v1::Stamped, bytes: usize) -> bool {
    cluster_version >= BATCHES_MIN_VERSION
        && bytes <= COMMAND_MAX_BYTES
        && matches!(stamped.command, Some(Command::Kv(_) | Command::Register(_)))
}

impl WriteBatches {
    /// Like [`Forwarder::write`].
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
            // In a task of its own, because the first caller may give up.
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
        // The caller takes an empty reply as an unknown outcome.
        let reply = |replies: &Vec<v1::WriteReply>| replies.get(at).cloned().unwrap_or_default();
        drop(caller.send(result.as_ref().map(reply).map_err(Clone::clone)));
    }
}
