//! Reports this node's network coordinate to the catalog.
//!
//! A report is sent on startup, and afterwards only when the coordinate has moved. Larger pools report less often. The
//! coordinate itself is computed by gossip and stored by the servers.
//!
//! See the Consul docs, "Network coordinates" (64 reports per second in total, and at least 15 s between reports from
//! the same node).

use std::sync::Arc;
use std::time::Duration;

use weft_cluster::Backend;
use weft_gossip::Gossip;
use weft_proto::coordinate::Coordinate;

/// Target number of reports per second across the whole pool.
const REPORTS_PER_SECOND: u32 = 64;
const INTERVAL_MIN: Duration = Duration::from_secs(15);
/// Delay before the first report. The node has usually joined by then.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(3);
/// Retry delay while the node is not yet in the catalog.
const UNKNOWN_NODE_PAUSE: Duration = Duration::from_secs(3);
/// Minimum coordinate movement, in seconds, that triggers a report. Smaller movements do not affect sorting by
/// distance.
const MOVEMENT_MIN_SECONDS: f64 = 0.000_1;
/// Minimum change in the coordinate's error estimate that triggers a report.
const ERROR_CHANGE_MIN: f64 = 0.1;

/// Reports this node's coordinate periodically until gossip stops. Returns early if coordinates are disabled.
pub(crate) async fn report_coordinates(
    gossip: Arc<Gossip>,
    backend: Arc<dyn Backend>,
    node: String,
) {
    let mut wait = FIRST_REPORT_DELAY;
    loop {
        tokio::select! {
            () = gossip.ended() => return,
            () = tokio::time::sleep(wait) => {}
        }
        let Some(own) = gossip.coordinate() else {
            return;
        };
        let state = backend.state();
        let known = state
            .coordinate(&node)
            .and_then(|row| Coordinate::from_record(row));
        if known.is_none_or(|known| has_moved(&known, &own))
            && let Err(cause) = backend.report_coordinate(own.to_record(&node))
        {
            tracing::debug!(error = %cause, "coordinate not reported");
        }
        wait = if known.is_some() {
            interval(gossip.members().len())
        } else {
            UNKNOWN_NODE_PAUSE
        };
    }
}

fn has_moved(known: &Coordinate, now: &Coordinate) -> bool {
    let moved = known.vector_distance(now)
        + (known.height - now.height).abs()
        + (known.adjustment - now.adjustment).abs();
    moved >= MOVEMENT_MIN_SECONDS || (known.error - now.error).abs() >= ERROR_CHANGE_MIN
}

fn interval(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    (Duration::from_secs(1) * members / REPORTS_PER_SECOND).max(INTERVAL_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_pools_report_less_often() {
        assert_eq!(interval(3), INTERVAL_MIN);
        assert_eq!(interval(6_400), Duration::from_secs(100));
    }

    #[test]
    fn has_moved_ignores_changes_below_threshold() {
        let known = Coordinate::default();
        let surer = Coordinate {
            error: 1.0,
            ..known
        };
        let mut nudged = known;
        nudged.vector[1] += 0.000_05;
        assert!(!has_moved(&known, &nudged));
        nudged.height += 0.000_06;
        assert!(has_moved(&known, &nudged));
        assert!(has_moved(&known, &surer));
    }
}
