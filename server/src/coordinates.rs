//! Collects network coordinates and writes them to the log in batches.
//!
//! A bounded buffer holds the newest coordinate of each node. Reports do not wait for the write: a lost coordinate is
//! replaced by the node's next report.
//!
//! See the Consul docs, "Network coordinates".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_catalog::ReadTrace;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::error::WriteFailure;
use crate::server_core::ServerCore;

/// Interval between batch writes on each server.
pub(crate) const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of coordinates in one command.
const BATCH_MAX: usize = 128;
/// Maximum number of pending coordinates per server.
pub(crate) const WAITING_MAX: usize = 640;

/// Coordinates waiting to be written, keyed by node.
#[derive(Debug, Default)]
pub(crate) struct PendingCoordinates {
    newest: Mutex<BTreeMap<String, v1::Coordinate>>,
}

impl PendingCoordinates {
    /// Inserts or replaces the node's pending coordinate. Returns `false` if the buffer is full.
    fn put(&self, coordinate: v1::Coordinate) -> bool {
        let node = coordinate.node.to_ascii_lowercase();
        let mut newest = self.newest.lock();
        if newest.len() >= WAITING_MAX && !newest.contains_key(&node) {
            return false;
        }
        newest.insert(node, coordinate);
        true
    }

    /// Drains the pending coordinates into batches of at most [`BATCH_MAX`].
    fn take(&self) -> Vec<v1::CoordinateBatch> {
        let all: Vec<_> = std::mem::take(&mut *self.newest.lock())
            .into_values()
            .collect();
        all.chunks(BATCH_MAX)
            .map(|chunk| v1::CoordinateBatch {
                coordinates: chunk.to_vec(),
            })
            .collect()
    }
}

/// Queues a node's coordinate for the next batch. Coordinates of unknown nodes are ignored.
///
/// Returns [`WriteFailure::Overloaded`] if too many coordinates are pending.
pub(crate) fn report(
    server: &ServerCore,
    pending: &PendingCoordinates,
    coordinate: v1::Coordinate,
) -> Result<(), WriteFailure> {
    let state = server.state();
    let trace = ReadTrace::off();
    let unknown = state.read(&trace).node(&coordinate.node).rows.is_none();
    if unknown || pending.put(coordinate) {
        return Ok(());
    }
    server.metrics.coordinates_refused.inc();
    Err(WriteFailure::Overloaded(format!(
        "{WAITING_MAX} coordinates wait to be written; report it again later"
    )))
}

/// Writes the pending coordinates periodically until the server stops.
pub(crate) async fn run(server: Arc<ServerCore>, pending: Arc<PendingCoordinates>) {
    let mut stop = server.stop.subscribe();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(server.clock.until_tick(BATCH_INTERVAL)) => {}
        }
        for batch in pending.take() {
            let count = batch.coordinates.len();
            match server.write(Command::Coordinates(batch)).await {
                Ok(_) => tracing::trace!(count, "coordinates written"),
                Err(cause) => tracing::debug!(count, error = %cause, "coordinates not written"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: &str, bits: u64) -> v1::Coordinate {
        v1::Coordinate {
            node: node.to_owned(),
            number_bits: vec![bits],
        }
    }

    #[test]
    fn bounded_buffer_keeps_newest_coordinate_per_node() {
        let waiting = PendingCoordinates::default();
        assert!(waiting.take().is_empty());
        for n in 0..WAITING_MAX {
            assert!(waiting.put(report(&format!("n{n:04}"), 1)));
        }
        assert!(!waiting.put(report("one-more", 1)));
        assert!(
            waiting.put(report("N0000", 2)),
            "one that waits is replaced"
        );
        let batches = waiting.take();
        let sizes: Vec<_> = batches.iter().map(|b| b.coordinates.len()).collect();
        assert_eq!(sizes, [128; 5]);
        assert_eq!(batches[0].coordinates[0].number_bits, [2]);
        assert!(waiting.put(report("one-more", 1)), "there is room again");
    }
}
