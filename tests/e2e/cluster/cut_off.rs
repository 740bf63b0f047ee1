//! Tests that requests keep succeeding while a server is fully or partially partitioned, or paused, both at that server
//! and at the agents that use it.

use std::process::Command;
use std::time::Duration;

use weft_harness::machines::{Network, in_own_network};
use weft_harness::process::output_of;
use weft_harness::{Api, World, check_duration, output_text};

const SERVERS: [usize; 3] = [1, 2, 3];
const AGENT: usize = 11;
/// Documented recovery time for a follower that is partitioned from only the leader.
const DOCUMENTED_RECOVERY_TIME: Duration = Duration::from_secs(2);
/// Upper bound for failover. Much shorter than the time a request would block on a partitioned server.
const FAILOVER_LIMIT: Duration = Duration::from_secs(6);

#[test]
#[ignore = "needs network namespaces"]
fn requests_succeed_while_server_is_partitioned() {
    in_own_network(cut_off_servers);
}

#[test]
#[ignore = "needs network namespaces"]
fn agent_keeps_using_server_when_only_gossip_is_blocked() {
    in_own_network(|| {
        let world = World::servers(1).clients(1);
        let mut world = world.on_machines(Network::first()).start();
        let rules = "add table ip f; add chain ip f i { type filter hook input priority 0; }; \
                     add rule ip f i iif eth0 meta l4proto { tcp, udp } th dport 8301 drop";
        for n in [1, AGENT] {
            let drop_gossip = || output_of(Command::new("nft").arg(rules));
            world.machine(n).run(drop_gossip).unwrap();
        }
        let agent = world.at(AGENT);
        let write = || agent.put("/v1/kv/color", "red").unwrap();
        world.until("gossip to count the server as failed", || {
            write().ok();
            let members = output_text(&world.cli(AGENT, &["members"]));
            members.contains("failed").then_some(())
        });
        write().ok();

        world.kill(1);
        world.until("the agent to drop the server", || {
            (write().header("x-weft-reason")? == "rpc.no_servers").then_some(())
        });
        world.launch(1);
        world.until("the agent to use it again", || {
            (write().status == 200).then_some(())
        });
    });
}

fn cut_off_servers() {
    let world = World::servers(3).clients(1);
    let world = world.on_machines(Network::first()).start();
    world.at(AGENT).kv_put("color", "red");
    a_follower_reaches_its_leader_through_the_third(&world);
    check_agent_fails_over(
        &world,
        "a leader that has lost the others",
        Cut::FromServers,
    );
    check_agent_fails_over(&world, "a leader that nobody reaches", Cut::FromAll);
    check_agent_fails_over(&world, "a leader that is frozen", Cut::Frozen);
}

fn a_follower_reaches_its_leader_through_the_third(world: &World) {
    let leader = world.confirmed_leader(&SERVERS);
    let follower = SERVERS.into_iter().find(|s| *s != leader).unwrap();
    let term = term(world, leader);
    separate(world, leader, follower, true);
    let read = first(world, follower, |api| {
        let reply = api.get("/v1/kv/color?consistent&raw").ok()?;
        (reply.text() == "red").then_some(())
    });
    let write = |api: &Api| {
        let path = "/v1/kv/from-the-follower";
        let reply = api.put(path, "1").ok()?;
        (reply.status == 200).then_some(())
    };
    let written = first(world, follower, write);
    check_duration("the cut-off follower reads", read, DOCUMENTED_RECOVERY_TIME);
    check_duration("it then writes", written, DOCUMENTED_RECOVERY_TIME);
    assert!(read < FAILOVER_LIMIT && written < FAILOVER_LIMIT);
    world.until("the log to say how", || {
        let detour = |server| world.log(server).contains("server.detour");
        (detour(leader) || detour(follower)).then_some(())
    });
    assert_eq!(
        world.at(follower).kv_get("from-the-follower", "stale"),
        Some("1".into())
    );
    assert_eq!(
        (world.confirmed_leader(&SERVERS), self::term(world, leader)),
        (leader, term),
        "no election"
    );
    separate(world, leader, follower, false);

    let is_third = |server: &usize| ![leader, follower].contains(server);
    let third = SERVERS.into_iter().find(is_third).unwrap();
    for (end, role) in [(follower, "follower"), (leader, "leader")] {
        // A relayed connection keeps using the relay even after the direct route recovers.
        separate(world, leader, follower, true);
        first(world, follower, write);
        separate(world, leader, follower, false);
        separate(world, third, end, true);
        let written = first(world, follower, write);
        println!("the detour was cut off from the {role}: written after {written:?}");
        assert!(written < FAILOVER_LIMIT);
        separate(world, third, end, false);
    }
    world.wait_all_alive();
}

#[derive(Clone, Copy, PartialEq)]
enum Cut {
    FromServers,
    FromAll,
    Frozen,
}

/// Partitions or pauses the leader while the agent is using it. Reads and writes must fail over promptly.
fn check_agent_fails_over(world: &World, what: &str, cut: Cut) {
    let leader = make_current_server_leader(world);
    let others = SERVERS.into_iter().filter(|s| *s != leader);
    // Also keep a blocking query open on that server.
    let agent = world.at(AGENT).within(Duration::from_secs(110));
    let waiting = std::thread::spawn(move || {
        let index = agent.get("/v1/kv/news").unwrap().index();
        agent.get(&format!("/v1/kv/news?raw&index={index}&wait=100s"))
    });
    std::thread::sleep(Duration::from_millis(500));
    match cut {
        Cut::FromServers => others.for_each(|other| separate(world, leader, other, true)),
        Cut::FromAll => world.machine(leader).cut_off(),
        Cut::Frozen => world.pause(leader),
    }
    let read = first(world, AGENT, |api| {
        let reply = api.get("/v1/kv/color?raw").ok()?;
        (reply.status == 200).then_some(())
    });
    let written = first(world, AGENT, |api| {
        let reply = api.put("/v1/kv/news", what).ok()?;
        (reply.status == 200).then_some(())
    });
    let woken = world.now();
    let update = waiting.join().unwrap().unwrap();
    assert_eq!((update.status, update.text().as_str()), (200, what));
    let woken = world.now().saturating_sub(woken);
    println!(
        "{what}: read after {read:?}, written after {written:?} more, seen after {woken:?} more"
    );
    assert!(
        read < FAILOVER_LIMIT && written < FAILOVER_LIMIT && woken < FAILOVER_LIMIT,
        "{what}"
    );
    match cut {
        Cut::FromServers => {
            let others = SERVERS.into_iter().filter(|s| *s != leader);
            others.for_each(|other| separate(world, leader, other, false));
        }
        Cut::FromAll => world.machine(leader).reconnect(),
        Cut::Frozen => world.resume(leader),
    }
    world.wait_ready(leader);
    world.wait_all_alive();
}

/// Returns the time it takes until `probe` succeeds against agent `n`.
fn first(world: &World, n: usize, probe: impl Fn(&Api) -> Option<()>) -> Duration {
    let api = world.at(n).within(FAILOVER_LIMIT);
    let begun = world.now();
    world.until(&format!("an answer at {n}"), || probe(&api));
    world.now().saturating_sub(begun)
}

/// Transfers leadership to the server that the agent currently uses, and returns that server's number.
fn make_current_server_leader(world: &World) -> usize {
    world.until("the agent's server to lead", || {
        let about = world.at(AGENT).get("/v1/agent/self").ok()?.json();
        let request = about["Stats"]["consul"]["current_server"]
            .as_str()?
            .to_owned();
        let is_current = |s: &usize| format!("{}:8300", world.address(*s)) == request;
        let server = SERVERS.into_iter().find(is_current)?;
        let leader = world.confirmed_leader(&SERVERS);
        if leader == server {
            return Some(server);
        }
        let about = world.at(server).get("/v1/agent/self").ok()?.json();
        let id = about["Stats"]["raft"]["raft_id"].as_str()?.to_owned();
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        world.at(leader).request("POST", &path, b"").ok()?;
        None
    })
}

fn term(world: &World, server: usize) -> String {
    let about = world.at(server).get("/v1/agent/self").unwrap().ok().json();
    about["Stats"]["raft"]["term"].as_str().unwrap().to_owned()
}

/// Blocks or restores traffic between two servers.
fn separate(world: &World, one: usize, other: usize, is_separated: bool) {
    let other = world.machine(other);
    world.machine(one).set_separated(&other, is_separated);
}
