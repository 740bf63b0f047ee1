//! Soak test of snapshots and purges under full load while followers restart. Guards against openraft#2116.
//!
//! For an extended run, use `WEFT_RAFT_SOAK_SECONDS=1800 cargo test --release -p weft-raft --test integration
//! purge_soak::`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::world::{Options, World};
use bytes::Bytes;
use weft_raft::{ProposeError, RaftNodeConfig};

/// Deliberately low thresholds, so that snapshots and purges are frequent and a stopped follower falls behind the start
/// of the log.
const FREQUENT_COMPACTION: fn(&mut RaftNodeConfig) = |config| {
    config.snapshot_entries = 500;
    config.snapshot_interval = Duration::ZERO;
    config.trailing_entries = 400;
    config.trailing_bytes = 64 * 1024;
};

const WRITERS: usize = 64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purging_under_load_causes_no_crash_or_data_loss() {
    let seconds = std::env::var("WEFT_RAFT_SOAK_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(6);
    let mut world = World::cluster(
        3,
        Options {
            on_disk: true,
            tune: FREQUENT_COMPACTION,
        },
    )
    .await;
    let ended = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut rounds = 0_u64;
    let mut last_index = 0;
    for round in 0..seconds / 2 {
        let leader = world.leader().await;
        ended.store(false, Ordering::Relaxed);
        let writers: Vec<_> = (0..WRITERS)
            .map(|_| {
                tokio::spawn(write(
                    world.node(leader).clone(),
                    ended.clone(),
                    acknowledged.clone(),
                ))
            })
            .collect();
        // In every other round, stop a follower for half of the round, so that it has to catch up from the log or a
        // snapshot.
        let follower = (leader + 1 + (round % 2) as usize) % 3;
        if round % 2 == 1 {
            world.stop(follower).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        if round % 2 == 1 {
            world.start(follower).unwrap();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        ended.store(true, Ordering::Relaxed);
        for writer in writers {
            last_index = last_index.max(writer.await.unwrap());
        }
        rounds += 1;
        for n in 0..3 {
            assert_eq!(
                world.node(n).status().fatal,
                None,
                "server {n} in round {rounds}"
            );
        }
    }
    let end = world.put("end").await;
    assert!(end > last_index);
    let leader = world.leader().await;
    for n in 0..3 {
        world.assert_in_sync(n, leader, end).await;
        let status = world
            .wait_status(n, "purged", |status| status.purged > 0)
            .await;
        assert_eq!(status.fatal, None);
    }
    // Every acknowledged write must be present. There may be more entries, because proposals with an unknown outcome
    // may also have been applied.
    assert!(world.journal(leader).0.len() as u64 > acknowledged.load(Ordering::Relaxed));
    println!(
        "{} acknowledged, {} kept",
        acknowledged.load(Ordering::Relaxed),
        world.node(leader).log_usage().entries
    );
}

/// Proposes until stopped; returns the highest acknowledged index.
async fn write(
    node: weft_raft::RaftNode,
    ended: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
) -> u64 {
    let body = Bytes::from_static(&[b'x'; 100]);
    let mut last = 0;
    while !ended.load(Ordering::Relaxed) {
        match node.propose(body.clone()).await {
            Ok(applied) => {
                acknowledged.fetch_add(1, Ordering::Relaxed);
                last = last.max(applied.index);
            }
            Err(ProposeError::NotLeader { .. }) => {
                tokio::time::sleep(Duration::from_millis(20)).await
            }
            Err(ProposeError::Unknown(_)) => {}
            Err(other) => panic!("{other}"),
        }
    }
    last
}
