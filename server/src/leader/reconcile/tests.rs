use std::net::IpAddr;

use weft_catalog::{Catalog, NODE_REPLACEMENT_MIN_VERSION};
use weft_gossip::GossipMemberStatus;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::commands::{SERF_CHECK_ID, SERVER_SERVICE};
use super::*;

const NOW: ClockReading = ClockReading {
    wall: UnixMillis(1_000_000),
    cluster: UnixMillis(3_000_000),
};

fn member(name: &str, ip: &str, status: GossipMemberStatus) -> Arc<GossipMember> {
    let tags = [
        ("role", "consul"),
        ("dc", "dc1"),
        ("port", "8300"),
        ("id", name),
    ]
    .map(|(k, v)| (k.to_owned(), v.to_owned()));
    Arc::new(GossipMember {
        name: name.into(),
        id: name.into(),
        address: ip.parse::<IpAddr>().unwrap(),
        port: 8301,
        tags: tags.into(),
        status,
        incarnation: 1,
    })
}

/// Reconciles repeatedly until no commands remain. Returns the number of commands applied.
fn settle(catalog: &mut Catalog, members: &[Arc<GossipMember>], unseen: bool) -> usize {
    let mut total = 0;
    for _ in 0..3 {
        let todo = reconcile_commands(members, catalog.state(), "dc1", NOW, unseen);
        if todo.is_empty() {
            return total;
        }
        total += todo.len();
        for command in todo {
            catalog.apply_accepted(command);
        }
    }
    panic!("reconciliation does not settle");
}

fn serf(catalog: &Catalog, node: &str) -> Option<String> {
    serf_status(catalog.state(), node)
}

#[test]
fn catalog_tracks_member_join_failure_recovery_and_leave() {
    let mut catalog = Catalog::new();
    let alive = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
    assert_eq!(settle(&mut catalog, &alive, false), 1);
    assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
    assert_eq!(
        settle(&mut catalog, &alive, false),
        0,
        "nothing to do twice"
    );

    settle(
        &mut catalog,
        &[member("s1", "127.0.0.1", GossipMemberStatus::Failed)],
        false,
    );
    assert_eq!(serf(&catalog, "s1").as_deref(), Some("critical"));

    settle(
        &mut catalog,
        &[member("s1", "127.0.0.9", GossipMemberStatus::Alive)],
        false,
    );
    assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
    let trace = ReadTrace::off();
    assert_eq!(
        catalog
            .state()
            .read(&trace)
            .node("s1")
            .rows
            .unwrap()
            .address,
        "127.0.0.9"
    );

    settle(
        &mut catalog,
        &[member("s1", "127.0.0.9", GossipMemberStatus::Left)],
        false,
    );
    assert!(catalog.state().read(&trace).node("s1").rows.is_none());
}

#[test]
fn reconcile_preserves_concurrent_agent_registration() {
    let mut catalog = Catalog::new();
    let members = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
    let late = reconcile_commands(&members, catalog.state(), "dc1", NOW, false);
    let mut node = v1::Node {
        id: members[0].tags["id"].clone(),
        name: "s1".into(),
        address: "127.0.0.1".into(),
        ..v1::Node::default()
    };
    node.meta.insert("rack".into(), "r2".into());
    let own = Command::Register(v1::Register {
        node: Some(node),
        ..v1::Register::default()
    });
    for command in std::iter::once(own).chain(late) {
        catalog.apply_accepted(command);
    }
    let trace = ReadTrace::off();
    let node = catalog.state().read(&trace).node("s1").rows.cloned();
    assert_eq!(
        node.unwrap().meta.get("rack").map(String::as_str),
        Some("r2")
    );
    assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
}

#[test]
fn node_missing_from_gossip_is_marked_critical_then_removed() {
    let mut catalog = Catalog::new();
    settle(
        &mut catalog,
        &[
            member("s1", "127.0.0.1", GossipMemberStatus::Alive),
            member("s2", "127.0.0.2", GossipMemberStatus::Alive),
        ],
        false,
    );
    let only = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
    assert_eq!(settle(&mut catalog, &only, false), 0);
    settle(&mut catalog, &only, true);
    assert_eq!(serf(&catalog, "s2").as_deref(), Some("critical"));
    let mut unseen = UnseenNodes::default();
    let removed = [0, 71, 72].map(|hours| {
        unseen
            .overdue(Duration::from_hours(hours), &only, catalog.state())
            .len()
    });
    assert_eq!(removed, [0, 0, 1]);
}

#[test]
fn node_is_renamed_when_gossip_member_is_renamed() {
    let mut catalog = Catalog::new();
    let old = [member("old", "127.0.0.1", GossipMemberStatus::Alive)];
    settle(&mut catalog, &old, true);
    let renamed = [Arc::new(GossipMember {
        name: "new".into(),
        ..GossipMember::clone(&old[0])
    })];
    assert_eq!(settle(&mut catalog, &renamed, true), 1);
    assert_eq!(serf(&catalog, "new").as_deref(), Some("passing"));
    assert_eq!(serf(&catalog, "old"), None);
}

#[test]
fn slow_comparison_does_not_delay_check_for_missing_nodes() {
    let late = UNSEEN_CRITICAL_AFTER + Duration::from_secs(5);
    assert!(until_next(late, false) < Duration::from_secs(1));
    assert_eq!(until_next(late, true), FULL_COMPARISON_INTERVAL);
}

#[test]
fn node_of_pruned_member_is_deregistered() {
    let mut catalog = Catalog::new();
    let alive = ["s1", "s2"].map(|name| member(name, "127.0.0.1", GossipMemberStatus::Alive));
    settle(&mut catalog, &alive, false);
    let pruned = [member("s2", "127.0.0.1", GossipMemberStatus::Left)];
    let successor = [Arc::new(GossipMember {
        id: "a-new-id".into(),
        ..GossipMember::clone(&pruned[0])
    })];
    for (removed, members, expected) in [
        (&pruned, &alive[..], 0),
        (&successor, &alive[..1], 0),
        (&pruned, &alive[..1], 1),
        (&pruned, &alive[..1], 0),
    ] {
        let commands = deregister_removed(removed, members, catalog.state());
        assert_eq!(commands.len(), expected);
        for command in commands {
            catalog.apply_accepted(command);
        }
    }
    let trace = ReadTrace::off();
    let nodes = catalog.state().read(&trace).nodes().rows;
    let nodes: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(nodes, ["s1"]);
    assert_eq!(settle(&mut catalog, &alive[..1], true), 0);
}

#[test]
fn leave_does_not_remove_node_with_same_name_and_different_id() {
    let mut catalog = Catalog::new();
    settle(
        &mut catalog,
        &[member("s1", "127.0.0.1", GossipMemberStatus::Alive)],
        false,
    );
    let mut old = (*member("s1", "127.0.0.1", GossipMemberStatus::Left)).clone();
    old.id = "somebody-else".into();
    assert_eq!(settle(&mut catalog, &[Arc::new(old)], false), 0);
}

#[test]
fn member_with_new_id_immediately_replaces_node_with_same_name() {
    let mut catalog = Catalog::new();
    let old = member("s1", "127.0.0.1", GossipMemberStatus::Alive);
    settle(&mut catalog, std::slice::from_ref(&old), false);
    let mut new = (*old).clone();
    new.id = "a-new-id".into();
    assert_eq!(settle(&mut catalog, &[Arc::new(new)], false), 2);
    let trace = ReadTrace::off();
    assert_eq!(
        catalog.state().read(&trace).node("s1").rows.unwrap().id,
        "a-new-id"
    );
}

#[test]
fn node_replacement_keeps_sessions_created_by_new_agent() {
    let mut catalog = Catalog::new();
    let version = v1::ClusterVersion {
        version: NODE_REPLACEMENT_MIN_VERSION,
    };
    catalog.apply_next(1, Command::ClusterVersion(version));
    let old = member("s1", "127.0.0.1", GossipMemberStatus::Alive);
    for command in reconcile_commands(
        std::slice::from_ref(&old),
        catalog.state(),
        "dc1",
        NOW,
        false,
    ) {
        catalog.apply_next(1, command);
    }
    let session = |id: &str| {
        Command::SessionCreate(v1::SessionCreate {
            session: Some(v1::Session {
                id: id.into(),
                node: "s1".into(),
                node_checks: vec![SERF_CHECK_ID.into()],
                ..v1::Session::default()
            }),
        })
    };
    // The new agent has been running for five seconds.
    let started = NOW.cluster.get() - 5_000;
    catalog.apply_next(started - 200, session("before"));
    catalog.apply_next(started + 200, session("after"));
    let service = v1::Service {
        name: "web".into(),
        ..v1::Service::default()
    };
    let node = v1::Node {
        name: "s1".into(),
        ..v1::Node::default()
    };
    let web = v1::Register {
        node: Some(node),
        service: Some(service),
        skip_node_update: true,
        ..v1::Register::default()
    };
    catalog.apply_next(started + 200, Command::Register(web));

    let successor = [Arc::new(GossipMember {
        id: "a-new-id".into(),
        incarnation: NOW.wall.get() - 5_000,
        ..GossipMember::clone(&old)
    })];
    for command in reconcile_commands(&successor, catalog.state(), "dc1", NOW, false) {
        catalog.apply_next(NOW.cluster.get(), command);
    }
    let trace = ReadTrace::off();
    let read = catalog.state().read(&trace);
    let sessions: Vec<_> = read.sessions().rows.iter().map(|s| s.id.clone()).collect();
    assert_eq!(sessions, ["after"]);
    assert_eq!(read.node("s1").rows.unwrap().id, "a-new-id");
    let services = read.node_services("s1").rows;
    assert_eq!(services.len(), 1, "{services:?}");
    assert_eq!(services[0].name, SERVER_SERVICE);
    assert!(reconcile_commands(&successor, catalog.state(), "dc1", NOW, false).is_empty());
}
