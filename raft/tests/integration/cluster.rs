//! In-process cluster tests covering elections, replication, failures, membership changes, snapshots and restarts.

use std::time::Duration;

use crate::world::{Options, TIME_LIMIT, World, id};
use bytes::Bytes;
use weft_raft::{BootstrapError, ChangeError, ProposeError, RaftRole, ReadIndexError, SavedVote};

const DISK: Options = Options {
    on_disk: true,
    tune: |_| {},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_elect_leader_and_replicate_entries() {
    let world = World::cluster(3, Options::default()).await;
    let leader = world.leader().await;
    let mut last = 0;
    for n in 1..=20 {
        let applied = world
            .node(leader)
            .propose(Bytes::from(format!("v{n}")))
            .await
            .unwrap();
        assert_eq!(applied.reply, n.to_string());
        assert!(applied.index > last);
        last = applied.index;
    }
    for n in 0..3 {
        world.assert_in_sync(n, leader, last).await;
        assert_eq!(world.journal(n).0.len(), 20);
        assert!(world.node(n).is_initialized());
    }
    let peers = (0..3).map(|n| world.peer(n)).collect();
    assert_eq!(
        world.node(leader).bootstrap(peers).await,
        Err(BootstrapError::AlreadyInitialized)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applying_entries_updates_status_without_waking_subscribers() {
    let world = World::cluster(1, Options::default()).await;
    let node = world.node(world.leader().await);
    let is_applied = async |index| {
        while node.status().applied < index {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let first = is_applied(world.put("first").await);
    tokio::time::timeout(TIME_LIMIT, first).await.unwrap();
    let mut status = node.watch_status();
    status.mark_unchanged();

    let second = is_applied(world.put("second").await);
    tokio::time::timeout(TIME_LIMIT, second).await.unwrap();
    assert!(!status.has_changed().unwrap());

    let index = node.snapshot().await.unwrap();
    let woken = tokio::time::timeout(TIME_LIMIT, status.changed()).await;
    woken.unwrap().unwrap();
    assert_eq!(status.borrow().snapshot, index);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_rejects_requests_with_leader_hint() {
    let world = World::cluster(3, Options::default()).await;
    let leader = world.leader().await;
    let follower = (leader + 1) % 3;
    let named = |status: &std::sync::Arc<weft_raft::RaftNodeStatus>| {
        status
            .leader
            .as_ref()
            .is_some_and(|peer| peer.id == id(leader))
            && status.last_contact.is_some()
    };
    let status = world.wait_status(follower, "named the leader", named).await;
    assert_eq!(status.role, RaftRole::Follower);
    let refused = world
        .node(follower)
        .propose(Bytes::from_static(b"x"))
        .await
        .unwrap_err();
    assert_eq!(
        refused,
        ProposeError::NotLeader {
            leader: Some(world.peer(leader))
        }
    );
    let refused = world.node(follower).read_index().await.unwrap_err();
    assert_eq!(
        refused,
        ReadIndexError::NotLeader {
            leader: Some(world.peer(leader))
        }
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_write_survives_leader_failure() {
    let mut world = World::cluster(3, Options::default()).await;
    let old = world.leader().await;
    let index = world.put("before").await;
    world.stop(old).await;
    let new = world.leader().await;
    assert_ne!(new, old);
    let after = world.put("after").await;
    assert!(after > index);
    world.start(old).unwrap();
    world.assert_in_sync(old, new, after).await;
    let bodies: Vec<_> = world.journal(old).0.into_values().collect();
    assert_eq!(bodies, ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_rejects_reads_and_writes() {
    let options = Options {
        on_disk: false,
        tune: |config| config.proposal_timeout = Duration::from_secs(2),
    };
    let world = World::cluster(3, options).await;
    let old = world.leader().await;
    world.put("before").await;
    world.isolate(old);
    let new = world.leader_except(old).await;
    let index = world
        .node(new)
        .propose(Bytes::from_static(b"newer"))
        .await
        .unwrap()
        .index;

    // The old leader may still consider itself the leader, but it must not confirm a read index.
    let stale = world.node(old).read_index().await;
    assert!(
        matches!(
            stale,
            Err(ReadIndexError::Timeout | ReadIndexError::NotLeader { .. })
        ),
        "{stale:?}"
    );
    let write = world.node(old).propose(Bytes::from_static(b"lost")).await;
    assert!(
        matches!(
            write,
            Err(ProposeError::Unknown(_) | ProposeError::NotLeader { .. })
        ),
        "{write:?}"
    );

    world.heal();
    world.assert_in_sync(old, new, index).await;
    let end = world.put("end").await;
    world.assert_in_sync(old, new, end).await;
    assert!(world.node(new).read_index().await.is_ok() || world.leader().await != new);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_index_covers_all_earlier_writes() {
    let world = World::cluster(3, Options::default()).await;
    let leader = world.leader().await;
    for n in 0..50 {
        let written = world
            .node(leader)
            .propose(Bytes::from(n.to_string()))
            .await
            .unwrap()
            .index;
        let reads = (0..8).map(|_| world.node(leader).read_index());
        for read in futures::future::join_all(reads).await {
            assert!(read.unwrap() >= written);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_vote_confirms_read_index_in_three_server_cluster() {
    let world = World::cluster(3, Options::default()).await;
    let written = world.put("before").await;
    let leader = world.leader().await;
    let follower = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    world.assert_in_sync(follower, leader, written).await;
    let vote = world.node(follower).saved_vote().unwrap();
    assert_eq!(vote.leader, id(leader));

    // Isolate the leader, so that it cannot get a confirmation from any other voter.
    world.isolate(leader);
    let node = world.node(leader);
    let confirmed = node.read_index_for(id(follower), vote).await;
    assert!(confirmed.unwrap() >= written);
    let later = SavedVote {
        term: vote.term + 1,
        leader: id(third),
    };
    for (voter, vote) in [
        (id(follower), later),
        (id(leader), vote), // the leader's vote must not count twice
        (id(7), vote),      // not a member
    ] {
        let refused = node.read_index_for(voter, vote).await;
        assert!(refused.is_err(), "{voter} with {vote:?}: {refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_obtains_read_index_from_leader() {
    // With three servers, the follower's vote completes the quorum. With five, the leader must query another follower.
    for count in [3, 5] {
        let world = World::cluster(count, Options::default()).await;
        let leader = world.leader().await;
        let follower = world.node((leader + 1) % count);
        for _ in 0..3 {
            let written = world.put("before").await;
            let index = async {
                loop {
                    // Retry, because establishing the first connection may exceed the query timeout.
                    if let Some(index) = follower.read_index_of_leader().await {
                        return index;
                    }
                }
            };
            let index = tokio::time::timeout(TIME_LIMIT, index).await.unwrap();
            assert!(index >= written, "{index} before {written}");
        }
        world.isolate(leader);
        assert_eq!(follower.read_index_of_leader().await, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_expires_before_new_leader_is_elected() {
    let world = World::cluster(3, Options::default()).await;
    let written = world.put("before").await;
    let old = world.leader().await;
    let leased = async {
        loop {
            if let Some((_, index)) = world.node(old).lease() {
                return index;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let index = tokio::time::timeout(TIME_LIMIT, leased).await.unwrap();
    assert!(index >= written);
    for n in (0..3).filter(|n| *n != old) {
        assert_eq!(world.node(n).lease(), None, "only a leader has one");
    }
    world.isolate(old);
    world.leader_except(old).await;
    assert_eq!(world.node(old).lease(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_keeps_lease_on_high_latency_network() {
    let options = Options {
        on_disk: false,
        tune: |config| config.multiplier = 4,
    };
    let world = World::cluster(3, options).await;
    let leader = world.leader().await;
    let term = world.node(leader).status().term;
    // A round trip takes 300 ms, and a heartbeat is sent every 400 ms.
    world.delay(Duration::from_millis(150));
    for _ in 0..2 {
        // Stay idle for longer than a lease, so that only heartbeats can renew it.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        let node = world.node(leader);
        node.propose(Bytes::from_static(b"far")).await.unwrap();
        node.read_index().await.unwrap();
        assert_eq!(node.status().term, term, "no election");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_can_be_added_promoted_demoted_and_removed() {
    let mut world = World::cluster(3, Options::default()).await;
    let leader = world.leader().await;
    let index = world.put("early").await;
    let new = world.add();
    let node = world.node(leader).clone();

    node.add_learner(world.peer(new)).await.unwrap();
    world.assert_in_sync(new, leader, index).await;
    assert!(!member(&world, leader, new).await.voter);
    node.promote(id(new)).await.unwrap();
    assert!(member(&world, leader, new).await.voter);
    node.demote(id(new)).await.unwrap();
    assert!(!member(&world, leader, new).await.voter);
    node.promote(id(new)).await.unwrap();
    node.remove(id(new)).await.unwrap();
    let gone = |status: &std::sync::Arc<weft_raft::RaftNodeStatus>| status.members.len() == 3;
    world.wait_status(leader, "forgot it", gone).await;

    let unknown = node.promote(id(77)).await.unwrap_err();
    assert!(matches!(unknown, ChangeError::Refused(_)), "{unknown:?}");
    let follower = (leader + 1) % 3;
    let refused = world.node(follower).promote(id(new)).await.unwrap_err();
    assert!(
        matches!(refused, ChangeError::NotLeader { .. }),
        "{refused:?}"
    );
}

async fn member(world: &World, at: usize, n: usize) -> weft_raft::RaftMember {
    let settled = |status: &std::sync::Arc<weft_raft::RaftNodeStatus>| {
        status.membership_settled && status.members.iter().any(|member| member.peer.id == id(n))
    };
    let status = world.wait_status(at, "settled", settled).await;
    status
        .members
        .iter()
        .find(|member| member.peer.id == id(n))
        .unwrap()
        .clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_leader_moves_leadership_to_another_voter() {
    let world = World::cluster(3, Options::default()).await;
    let old = world.leader().await;
    world.put("x").await;
    let to = (old + 1) % 3;
    world.node(old).transfer_leader(Some(id(to))).await.unwrap();
    assert_eq!(world.leader().await, to);
    let term = world.node(to).status().term;
    world.node(to).transfer_leader(None).await.unwrap();
    let next = world.leader().await;
    assert_ne!(next, to);
    assert!(world.node(next).status().term > term);
    let refused = world
        .node(next)
        .transfer_leader(Some(id(9)))
        .await
        .unwrap_err();
    assert!(matches!(refused, ChangeError::Refused(_)), "{refused:?}");
}

const FREQUENT_SNAPSHOTS: fn(&mut weft_raft::RaftNodeConfig) = |config| {
    config.snapshot_entries = 200;
    config.snapshot_interval = Duration::ZERO;
    config.trailing_entries = 300;
    // Use longer timeouts. `fill` needs a stable leader, and its write bursts compete with the heartbeats of all
    // servers for two threads.
    config.multiplier = 5;
};

async fn fill(world: &World, count: usize) -> u64 {
    let leader = world.leader().await;
    let node = world.node(leader);
    let mut last = 0;
    for chunk in 0..count.div_ceil(100) {
        let puts = (0..100).map(|n| node.propose(Bytes::from(format!("{chunk}.{n}"))));
        for put in futures::future::join_all(puts).await {
            last = last.max(put.unwrap().index);
        }
    }
    last
}

async fn purged(world: &World, n: usize) {
    world
        .wait_status(n, "purged", |status| {
            status.purged > 0 && status.snapshot > 0
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_server_catches_up_from_snapshot() {
    for on_disk in [false, true] {
        let mut world = World::cluster(
            3,
            Options {
                on_disk,
                tune: FREQUENT_SNAPSHOTS,
            },
        )
        .await;
        let leader = world.leader().await;
        let lost = (leader + 1) % 3;
        fill(&world, 1_000).await;
        purged(&world, leader).await;
        let node = world.node(leader).clone();
        // A server that has lost its log must rejoin with a new ID, so remove the old ID and add a new server.
        node.remove(id(lost)).await.unwrap();
        world.stop(lost).await;
        let new = world.add();
        node.add_learner(world.peer(new)).await.unwrap();
        let index = world.put("after").await;
        world.assert_in_sync(new, leader, index).await;
        assert!(
            world.node(new).status().snapshot > 0 || world.node(new).log_usage().entries < 1_000
        );
        node.promote(id(new)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_catches_up_after_leader_purged_missing_entries() {
    let mut world = World::cluster(
        3,
        Options {
            on_disk: true,
            tune: FREQUENT_SNAPSHOTS,
        },
    )
    .await;
    let leader = world.leader().await;
    let slow = (leader + 1) % 3;
    fill(&world, 100).await;
    world.stop(slow).await;
    fill(&world, 1_500).await;
    purged(&world, leader).await;
    world.start(slow).unwrap();
    let index = world.put("after").await;
    world
        .assert_in_sync(slow, world.leader().await, index)
        .await;
    // Restart the follower to check that the received snapshot was persisted.
    world.stop(slow).await;
    world.start(slow).unwrap();
    world
        .assert_in_sync(slow, world.leader().await, index)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_catches_up_after_disk_loses_synced_entries() {
    let options = Options {
        on_disk: true,
        ..Options::default()
    };
    let mut world = World::cluster(3, options).await;
    let leader = world.leader().await;
    let follower = (leader + 1) % 3;
    let index = world.put("kept").await;
    world.assert_in_sync(follower, leader, index).await;
    world.stop(follower).await;
    world.save_disk(follower);
    world.start(follower).unwrap();
    let index = world.put("lost by the follower").await;
    world.assert_in_sync(follower, leader, index).await;
    world.stop(follower).await;
    world.restore_disk(follower);
    world.start(follower).unwrap();
    world.assert_in_sync(follower, leader, index).await;
    assert_eq!(
        world.leader().await,
        leader,
        "without help from an election"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_write_survives_election_after_one_disk_rolls_back() {
    let options = Options {
        on_disk: true,
        // Give server 0, the only server that will have the write, the longest election timeout.
        tune: |config| {
            if config.id == id(0) {
                config.election_min = Duration::from_secs(1);
                config.election_max = Duration::from_secs(2);
            }
        },
    };
    let mut world = World::cluster(3, options).await;
    let index = world.put("before").await;
    for n in 0..3 {
        world.assert_in_sync(n, world.leader().await, index).await;
    }
    world.stop(1).await;
    world.save_disk(1);
    world.start(1).unwrap();
    world.stop(2).await;
    world.put("acknowledged").await;
    world.stop(1).await;
    world.stop(0).await;
    world.restore_disk(1);
    for n in 0..3 {
        world.start(n).unwrap();
    }
    let index = world.put("after").await;
    for n in 0..3 {
        world.assert_in_sync(n, world.leader().await, index).await;
        let bodies = world.journal(n).0.into_values();
        assert_eq!(bodies.filter(|body| body == "acknowledged").count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_preserved_across_full_cluster_restart() {
    let mut world = World::cluster(
        3,
        Options {
            on_disk: true,
            tune: FREQUENT_SNAPSHOTS,
        },
    )
    .await;
    let index = fill(&world, 1_000).await;
    let leader = world.leader().await;
    let before = world.journal(leader);
    purged(&world, leader).await;
    for n in 0..3 {
        world.stop(n).await;
    }
    for n in 0..3 {
        world.start(n).unwrap();
    }
    let leader = world.leader().await;
    for n in 0..3 {
        world.node(n).wait_recovered(TIME_LIMIT).await.unwrap();
        world.assert_in_sync(n, leader, index).await;
        assert_eq!(world.journal(n), before);
    }
    let next = world.put("next").await;
    assert!(next > index);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_all_servers_change_address() {
    let mut world = World::cluster(3, DISK).await;
    let index = world.put("before").await;
    for n in 0..3 {
        world.stop(n).await;
        world.move_to(n, &format!("10.1.0.{n}:8300"));
    }
    // In production, the dialer gets the new addresses from gossip. Simulate that by aliasing the old addresses, and
    // update only one address in the membership.
    for n in 0..3 {
        world.start(n).unwrap();
        world.alias(n, &format!("10.0.0.{n}:8300"));
    }
    let leader = world.leader().await;
    world.assert_in_sync((leader + 1) % 3, leader, index).await;
    let moved = (leader + 1) % 3;
    world
        .node(leader)
        .update_address(id(moved), format!("10.1.0.{moved}:8300"))
        .await
        .unwrap();
    let known = |status: &std::sync::Arc<weft_raft::RaftNodeStatus>| {
        let found = status
            .members
            .iter()
            .find(|member| member.peer.id == id(moved));
        found.is_some_and(|member| member.peer.address == format!("10.1.0.{moved}:8300"))
    };
    for n in 0..3 {
        world.wait_status(n, "knew the new address", known).await;
    }
    // Remove the alias, so that the leader can only reach the server at its new address.
    world.unalias(&format!("10.0.0.{moved}:8300"));
    world.isolate(moved);
    world.heal();
    let index = world.put("after").await;
    world.assert_in_sync(moved, leader, index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_server_regains_leadership_after_restart() {
    let mut world = World::cluster(1, DISK).await;
    let index = world.put("x").await;
    world.stop(0).await;
    world.start(0).unwrap();
    assert_eq!(world.leader().await, 0);
    assert!(world.put("y").await > index);
    assert_eq!(world.journal(0).0.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_falls_back_to_older_snapshot_or_fails_startup() {
    let mut world = World::cluster(
        1,
        Options {
            on_disk: true,
            tune: FREQUENT_SNAPSHOTS,
        },
    )
    .await;
    fill(&world, 1_000).await;
    purged(&world, 0).await;
    // Take two snapshots close together, so that falling back to the older snapshot does not trigger a third.
    world.put("almost").await;
    world.node(0).snapshot().await.unwrap();
    let end = world.put("end").await;
    world.node(0).snapshot().await.unwrap();
    let before = world.journal(0);
    world.stop(0).await;
    let mut snapshots: Vec<_> = std::fs::read_dir(world.dir(0).join("snapshots"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    let index = |path: &std::path::PathBuf| -> u64 {
        path.file_name()
            .unwrap()
            .to_str()
            .unwrap()
            .split('-')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap()
    };
    snapshots.sort_by_key(index);
    assert_eq!(snapshots.len(), 2);

    damage(&snapshots[1]);
    world.start(0).unwrap();
    world.leader().await;
    world.assert_in_sync(0, 0, end).await;
    assert_eq!(world.journal(0), before);
    world.stop(0).await;

    damage(&snapshots[0]);
    let refused = world.start(0).unwrap_err().to_string();
    let file = snapshots[1].file_name().unwrap().to_str().unwrap();
    assert!(
        refused.contains(file) && refused.contains("join again"),
        "{refused}"
    );
}

fn damage(snapshot: &std::path::Path) {
    let file = snapshot.join("state.bin");
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_limits_are_enforced_and_fatal_apply_error_stops_raft() {
    let options = Options {
        on_disk: false,
        tune: |config| {
            config.proposals_max = 4;
            config.proposal_max_bytes = 1_000;
        },
    };
    let world = World::cluster(1, options).await;
    let node = world.node(0);
    let large = node.propose(Bytes::from(vec![0; 1_001])).await.unwrap_err();
    assert_eq!(
        large,
        ProposeError::TooLarge {
            size_bytes: 1_001,
            limit_bytes: 1_000
        }
    );
    let many =
        futures::future::join_all((0..50).map(|_| node.propose(Bytes::from_static(b"x")))).await;
    assert!(many.iter().any(Result::is_ok));
    assert!(many.contains(&Err(ProposeError::Overloaded { limit: 4 })));

    let unknown = node
        .propose(Bytes::from_static(b"poison"))
        .await
        .unwrap_err();
    assert!(matches!(unknown, ProposeError::Unknown(_)), "{unknown:?}");
    let status = world
        .wait_status(0, "fatal", |status| status.fatal.is_some())
        .await;
    assert!(
        status.fatal.as_ref().unwrap().contains("poisoned"),
        "{status:?}"
    );
    let stopped = node.propose(Bytes::from_static(b"x")).await.unwrap_err();
    assert_eq!(stopped.reason(), "raft_stopped");
}
