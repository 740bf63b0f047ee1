//! A server that is cut off, from all others or from one of them, or frozen: answers go on, at it and at its agents.

use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::machines::{Machines, api, say};
use crate::support::netns::{at, inside_namespaces};
use crate::support::said;

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
const AGENT: &str = "c11";
/// An address of a machine that does not exist: what is sent there vanishes.
const NOBODY: &str = "02:00:00:00:00:99";
/// What the guide promises for a follower that is cut off from its leader alone.
const PROMISED: Duration = Duration::from_secs(2);
/// Far less than it took while a call waited for the server that was cut off.
const SOON: Duration = Duration::from_secs(6);

#[test]
fn answers_arrive_although_a_server_is_cut_off() {
    if !inside_namespaces() {
        return;
    }
    let mut world = Machines::new(&SERVERS, &[AGENT]);
    world.found(&SERVERS);
    world.join_by_token(&[AGENT]);
    at(AGENT, || api().kv_put("color", "red"));
    a_follower_reaches_its_leader_through_the_third(&world);
    the_agent_leaves(
        &world,
        "a leader that has lost the others",
        Cut::FromServers,
    );
    the_agent_leaves(&world, "a leader that nobody reaches", Cut::FromAll);
    the_agent_leaves(&world, "a leader that is frozen", Cut::Frozen);
}

fn a_follower_reaches_its_leader_through_the_third(world: &Machines) {
    let leader = world.leader(&SERVERS);
    let follower = SERVERS.into_iter().find(|s| *s != leader).unwrap();
    let term = term(leader);
    vanish(world, leader, follower, true);
    let read = first(world, follower, || {
        let reply = api().within(SOON).get("/v1/kv/color?consistent&raw").ok()?;
        (reply.text() == "red").then_some(())
    });
    let write = || {
        let path = "/v1/kv/from-the-follower";
        let reply = api().within(SOON).put(path, "1").ok()?;
        (reply.status == 200).then_some(())
    };
    let written = first(world, follower, write);
    say(&format!(
        "a follower was cut off from its leader: read after {read:?}, written after {written:?} more"
    ));
    assert!(read < PROMISED && written < PROMISED);
    world.until("the log to say how", || {
        let detour = |server| world.log(server).contains("server.detour");
        (detour(leader) || detour(follower)).then_some(())
    });
    assert_eq!(
        at(follower, || api().kv_get("from-the-follower", "stale")),
        Some("1".into())
    );
    assert_eq!(
        (world.leader(&SERVERS), self::term(leader)),
        (leader, term),
        "no election"
    );
    vanish(world, leader, follower, false);

    let is_third = |server: &&str| ![leader, follower].contains(server);
    let third = SERVERS.into_iter().find(is_third).unwrap();
    for (end, role) in [(follower, "follower"), (leader, "leader")] {
        // A connection stays on its detour when the direct route works again.
        vanish(world, leader, follower, true);
        first(world, follower, write);
        vanish(world, leader, follower, false);
        vanish(world, third, end, true);
        let written = first(world, follower, write);
        say(&format!(
            "the detour was cut off from the {role}: written after {written:?}"
        ));
        assert!(written < SOON);
        vanish(world, third, end, false);
    }
    world.everybody_is_alive();
}

#[derive(Clone, Copy, PartialEq)]
enum Cut {
    FromServers,
    FromAll,
    Frozen,
}

/// The agent's calls go to the leader, which is cut off; reads and writes must go on at once.
fn the_agent_leaves(world: &Machines, what: &str, cut: Cut) {
    let leader = lead_the_agent(world);
    let others = SERVERS.into_iter().filter(|s| *s != leader);
    // It asks for changes there, too.
    let waiting = std::thread::spawn(|| {
        at(AGENT, || {
            let index = api()
                .get("/v1/kv/news")
                .unwrap()
                .header("x-consul-index")
                .unwrap()
                .to_owned();
            let path = format!("/v1/kv/news?raw&index={index}&wait=100s");
            api().within(Duration::from_secs(110)).get(&path)
        })
    });
    std::thread::sleep(Duration::from_millis(500));
    match cut {
        Cut::FromServers => others.for_each(|other| vanish(world, leader, other, true)),
        Cut::FromAll => world.network.cut_off(leader),
        Cut::Frozen => signal(world, leader, Signal::STOP),
    }
    let read = first(world, AGENT, || {
        let reply = api().within(SOON).get("/v1/kv/color?raw").ok()?;
        (reply.status == 200).then_some(())
    });
    let written = first(world, AGENT, || {
        let reply = api().within(SOON).put("/v1/kv/news", what).ok()?;
        (reply.status == 200).then_some(())
    });
    let woken = world.now();
    let news = waiting.join().unwrap().unwrap();
    assert_eq!((news.status, news.text().as_str()), (200, what));
    let woken = world.now().saturating_sub(woken);
    say(&format!(
        "{what}: read after {read:?}, written after {written:?} more, seen after {woken:?} more"
    ));
    assert!(read < SOON && written < SOON && woken < SOON, "{what}");
    match cut {
        Cut::FromServers => {
            let others = SERVERS.into_iter().filter(|s| *s != leader);
            others.for_each(|other| vanish(world, leader, other, false));
        }
        Cut::FromAll => world.network.heal(leader),
        Cut::Frozen => signal(world, leader, Signal::CONT),
    }
    world.ready(leader);
    world.everybody_is_alive();
}

/// How long it takes until `look` succeeds at `machine`.
fn first(world: &Machines, machine: &str, look: impl Fn() -> Option<()> + Sync) -> Duration {
    let begun = world.now();
    world.until(&format!("an answer at {machine}"), || at(machine, &look));
    world.now().saturating_sub(begun)
}

/// Makes the server that the agent asks the leader, and names it.
fn lead_the_agent(world: &Machines) -> &'static str {
    world.until("the agent's server to lead", || {
        let about = at(AGENT, || api().get("/v1/agent/self")).ok()?.json();
        let asked = about["Stats"]["consul"]["current_server"]
            .as_str()?
            .to_owned();
        let is_asked = |s: &&str| format!("{}:8300", world.machines[s].address) == asked;
        let server = SERVERS.into_iter().find(is_asked)?;
        let leader = world.leader(&SERVERS);
        if leader == server {
            return Some(server);
        }
        let about = at(server, || api().get("/v1/agent/self")).ok()?.json();
        let id = about["Stats"]["raft"]["raft_id"].as_str()?.to_owned();
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        at(leader, || api().request("POST", &path, b"")).ok()?;
        None
    })
}

fn term(server: &str) -> String {
    let about = at(server, || api().get("/v1/agent/self").unwrap().ok().json());
    about["Stats"]["raft"]["term"].as_str().unwrap().to_owned()
}

fn signal(world: &Machines, server: &str, signal: Signal) {
    let child = world.machines[server].child.as_ref().unwrap();
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// What these two machines send each other vanishes, or arrives again; neither notices.
fn vanish(world: &Machines, one: &str, other: &str, begin: bool) {
    for (from, to) in [(one, other), (other, one)] {
        let address = &world.machines[to].address;
        let line = match begin {
            true => {
                format!("-n {from} neigh replace {address} lladdr {NOBODY} dev eth0 nud permanent")
            }
            false => format!("-n {from} neigh del {address} dev eth0"),
        };
        let done = Command::new("ip").args(line.split(' ')).output().unwrap();
        assert!(done.status.success(), "ip {line}: {}", said(&done));
    }
}
