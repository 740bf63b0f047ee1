//! Runs three servers and five agents, each on its own simulated machine. Covers joining with tokens, node failures,
//! partitions, an outage of all servers, key rotation and server replacement.
//!
//! `WEFT_LONG=1` extends the server outage to a full minute.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use weft_harness::dns::{self, A};
use weft_harness::machines::{Machine, Network, in_own_network};
use weft_harness::{Api, World, output_text, times};

const SERVERS: [usize; 3] = [1, 2, 3];
const AGENTS: [usize; 5] = [11, 12, 13, 14, 15];
const CACHED: &str = "/v1/health/service/web?cached";

#[test]
#[ignore = "needs network namespaces"]
fn multi_machine_cluster_survives_sequence_of_faults() {
    in_own_network(fail_and_return);
}

fn fail_and_return() {
    let world = World::servers(3).clients(5);
    let world = world.with("-hcl=autopilot { server_stabilization_time = \"2s\" }");
    let mut pool = Pool(world.on_machines(Network::first()).start());
    pool.wait_all_alive();
    pool.services_are_found_everywhere();
    let writer = Writer::start(pool.at(11));
    pool.fail_and_restore_nodes();
    pool.partition_minority(&writer);
    pool.partition_leader(&writer);
    pool.rotate_keys_under_traffic(&writer);
    writer.finish(&pool);
    pool.stop_all_servers_temporarily();
    pool.replace_lost_server();
}

struct Pool(World);

impl Deref for Pool {
    type Target = World;

    fn deref(&self) -> &World {
        &self.0
    }
}

impl DerefMut for Pool {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.0
    }
}

/// Steps of the test scenario.
impl Pool {
    fn services_are_found_everywhere(&self) {
        for agent in [11, 12] {
            let service = r#"{"Name":"web","Port":80}"#;
            let registered = self.at(agent).put("/v1/agent/service/register", service);
            registered.unwrap().ok();
        }
        for agent in AGENTS {
            self.until(&format!("{agent} to find both instances"), || {
                (self.found(agent) == (2, 2)).then_some(())
            });
        }
    }

    fn fail_and_restore_nodes(&mut self) {
        self.kill(15);
        self.wait_failed(15);
        self.until("its check to be critical", || {
            (self.serf_health(15)? == "critical").then_some(())
        });
        self.launch(15);
        self.machine(14).set_link(false);
        self.wait_failed(14);
        assert_eq!(self.found(14), (2, 2), "it answers from what it knows");
        self.machine(14).set_link(true);
        self.wait_all_alive();
        self.until("both checks to pass", || {
            let passing = |node| self.serf_health(node).as_deref() == Some("passing");
            (passing(14) && passing(15)).then_some(())
        });
        println!("a machine was lost, and a cable; both are back");
    }

    fn partition_minority(&self, writer: &Writer) {
        let leader = self.confirmed_leader(&SERVERS);
        let alone = SERVERS.into_iter().find(|s| *s != leader).unwrap();
        self.machine(alone).cut_off();
        writer.wait_for_progress(self, 20);
        let refused = self.refuses(alone);
        assert_eq!(
            self.at(alone).kv_get("before", "stale"),
            Some("there".into()),
            "reads that may be old go on"
        );
        self.machine(alone).reconnect();
        self.wait_ready(alone);
        self.wait_all_alive();
        self.assert_not_written(&refused);
        println!("a server was cut off and is back");
    }

    fn partition_leader(&self, writer: &Writer) {
        let old = self.confirmed_leader(&SERVERS);
        self.machine(old).cut_off();
        let others: Vec<_> = SERVERS.into_iter().filter(|s| *s != old).collect();
        self.confirmed_leader(&others);
        writer.wait_for_progress(self, 20);
        let refused = self.refuses(old);
        self.machine(old).reconnect();
        self.wait_ready(old);
        self.wait_all_alive();
        self.assert_not_written(&refused);
        println!("the leader was cut off and is back");
    }

    fn rotate_keys_under_traffic(&mut self, writer: &Writer) {
        let old = self.files().gossip_key();
        let new = output_text(&self.cli(1, &["keygen"])).trim().to_owned();
        for step in [
            format!("-install={new}"),
            format!("-use={new}"),
            format!("-remove={old}"),
        ] {
            self.until(&format!("keyring {step}"), || {
                let done = self.cli(2, &["keyring", &step]);
                done.status.success().then_some(())
            });
            writer.wait_for_progress(self, 5);
            self.wait_all_alive();
        }
        let listed = output_text(&self.cli(13, &["keyring", "-list"]));
        assert!(listed.contains(&format!("{new} [8/8]")), "{listed}");
        assert!(!listed.contains(&old), "{listed}");
        // A server that joins later needs the new key.
        self.add(4);
        self.argument(4, format!("-encrypt={new}"));
        println!("the pool has another key");
    }

    fn stop_all_servers_temporarily(&mut self) {
        let mut rises = Vec::new();
        // Allow up to three attempts, because simultaneous candidates occasionally split the vote.
        for _ in 0..3 {
            // Warm the views first: agents cache only what has been requested, and some agents were started since the
            // last request.
            self.views_are_served();
            let before = self.term();
            self.without_servers();
            let elected = self.term();
            self.wait_all_alive();
            self.views_are_served();
            let after = self.term();
            rises.push((elected - before, after - elected));
            if after <= before + 1 {
                break;
            }
        }
        let _ = rises.len();
        let last = *rises.last().unwrap();
        assert!(last.0 + last.1 <= 1, "elections beyond one: {rises:?}");
        println!("without servers, and back: terms rose by {rises:?}");
    }

    fn without_servers(&mut self) {
        let readers = [11, 12].map(|n| Reader::start(self, n));
        for server in SERVERS {
            self.kill(server);
        }
        for agent in AGENTS {
            self.until(&format!("{agent} to notice"), || {
                self.at(agent)
                    .metric("weft_autonomy_seconds")
                    .filter(|s| *s > 1.0)
            });
        }
        for (agent, gently) in [(13, false), (14, true)] {
            if gently {
                self.stop(agent);
            } else {
                self.kill(agent);
            }
            self.launch(agent);
            self.wait_serving(agent);
            for _ in 0..50 {
                assert_eq!(
                    self.found(agent),
                    (2, 2),
                    "{agent} without servers, after a restart"
                );
            }
        }
        std::thread::sleep(Duration::from_secs(u64::from(times(1, 60))));
        for reader in readers {
            reader.finish();
        }
        let stale = self.at(14).get(CACHED).unwrap().ok();
        assert_eq!(stale.header("X-Consul-Knownleader"), Some("false"));
        for server in SERVERS {
            self.launch(server);
        }
        for server in SERVERS {
            self.wait_ready(server);
        }
    }

    fn views_are_served(&self) {
        for agent in AGENTS {
            self.until(&format!("{agent} to be served again"), || {
                let alone = self.at(agent).metric("weft_autonomy_seconds")?;
                (alone == 0.0 && self.found(agent) == (2, 2)).then_some(())
            });
        }
    }

    fn replace_lost_server(&mut self) {
        let leader = self.confirmed_leader(&SERVERS);
        let lost = SERVERS.into_iter().find(|s| *s != leader).unwrap();
        self.kill(lost);
        std::fs::remove_dir_all(self.data_dir(lost)).unwrap();
        self.launch(4);
        let mut members: BTreeSet<usize> = SERVERS.into_iter().filter(|s| *s != lost).collect();
        members.insert(4);
        let mut seen = Vec::new();
        self.until("the new server in the place of the lost one", || {
            let voters = voters(&self.at(leader))?;
            if seen.last() != Some(&voters) {
                seen.push(voters.clone());
            }
            voters
                .into_iter()
                .eq(members.iter().map(|n| self.node(*n)))
                .then_some(())
        });
        // The new voter must be added before the old voter is removed, so that fault tolerance never decreases.
        for voters in &seen {
            assert!(voters.len() >= 3, "{seen:?}");
        }
        self.until("the servers to bear another failure", || {
            let health = self.at(leader).get("/v1/operator/autopilot/health").ok()?;
            (health.status == 200 && health.json()["FailureTolerance"] == 1).then_some(())
        });
        self.wait_ready(4);
        let next = members.iter().find(|s| **s != leader && **s != 4).unwrap();
        self.kill(*next);
        self.until("a write with the new server's vote", || {
            let put = self.at(11).put("/v1/kv/last", "word").ok()?;
            (put.status == 200).then_some(())
        });
        assert_eq!(self.at(4).kv_get("before", "stale"), Some("there".into()));
        println!("a server was replaced");
    }
}

/// Helpers for the scenario steps.
impl Pool {
    fn term(&self) -> u64 {
        let leader = self.confirmed_leader(&SERVERS);
        let about = self.at(leader).get("/v1/agent/self").unwrap().ok().json();
        let term = about["Stats"]["raft"]["term"].as_str().unwrap();
        term.parse().unwrap()
    }

    /// Writes to a server without quorum until it rejects a write with `raft.no_leader`, and returns the rejected key.
    /// Writes forwarded before the server noticed the loss of its leader may fail with `raft.outcome_unknown`.
    fn refuses(&self, name: usize) -> String {
        let mut tries = 0;
        self.until(&format!("{name} to refuse"), || {
            tries += 1;
            let key = format!("refused/{name}/{tries}");
            let path = format!("/v1/kv/{key}");
            let refused = self.at(name).put(&path, "lost").ok()?;
            assert_eq!(refused.status, 500, "{}", refused.text());
            let reason = refused.header("X-Weft-Reason").unwrap_or_default();
            assert!(
                ["raft.no_leader", "raft.outcome_unknown"].contains(&reason),
                "{reason}: {}",
                refused.text()
            );
            (reason == "raft.no_leader").then_some(key)
        })
    }

    fn serf_health(&self, n: usize) -> Option<String> {
        let path = format!("/v1/health/node/{}", self.node(n));
        let checks = self.at(11).try_json(&path)?;
        let mut checks = checks.as_array()?.iter();
        let serf = checks.find(|check| check["CheckID"] == "serfHealth")?;
        Some(serf["Status"].as_str()?.to_owned())
    }

    fn found(&self, n: usize) -> (usize, usize) {
        found(self.machine(n), &self.at(n))
    }

    /// Asserts that the rejected write to `key` was not applied.
    fn assert_not_written(&self, key: &str) {
        let path = format!("/v1/kv/{key}?consistent");
        let status = self.until("an answer about a key", || {
            let reply = self.at(self.confirmed_leader(&SERVERS)).get(&path).ok()?;
            (reply.status < 500).then_some(reply.status)
        });
        assert_eq!(status, 404, "{key} was refused");
    }
}

/// Returns the number of `web` instances that one machine sees through DNS and through a cached HTTP read.
fn found(machine: Machine, api: &Api) -> (usize, usize) {
    let names = machine.run(|| dns::udp("127.0.0.1", "web.service.consul.", A, None));
    let rows = api.get(CACHED).ok().filter(|reply| reply.status == 200);
    let rows = rows.map_or(0, |reply| reply.json().as_array().unwrap().len());
    (
        if names.rcode == 0 {
            names.answers.len()
        } else {
            0
        },
        rows,
    )
}

fn voters(api: &Api) -> Option<Vec<String>> {
    let configuration = api.try_json("/v1/operator/raft/configuration")?;
    let servers = configuration["Servers"].as_array()?.iter();
    let voters = servers.filter(|server| server["Voter"] == true);
    let mut names: Vec<_> = voters
        .filter_map(|server| server["Node"].as_str().map(str::to_owned))
        .collect();
    names.sort();
    Some(names)
}

/// Continuously writes keys through an agent and records which writes were acknowledged.
struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<Vec<u64>>,
}

impl Writer {
    fn start(api: Api) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::<AtomicU64>::default();
        let stopped = stop.clone();
        let count = acknowledged.clone();
        let thread = std::thread::spawn(move || {
            api.kv_put("before", "there");
            let mut done = Vec::new();
            for n in 0.. {
                if stopped.load(Ordering::SeqCst) {
                    break;
                }
                let reply = api.put(&format!("/v1/kv/w/{n}"), n.to_string());
                if reply.is_ok_and(|reply| reply.status == 200 && reply.text() == "true") {
                    done.push(n);
                    count.fetch_add(1, Ordering::SeqCst);
                }
                // Throttle the writes: the test needs steady traffic, not high load.
                std::thread::sleep(Duration::from_millis(10));
            }
            done
        });
        Self {
            stop,
            acknowledged,
            thread,
        }
    }

    /// Waits until `more` additional writes have been acknowledged.
    fn wait_for_progress(&self, pool: &Pool, more: u64) {
        let now = self.acknowledged.load(Ordering::SeqCst);
        pool.until("writes to go on", || {
            (self.acknowledged.load(Ordering::SeqCst) >= now + more).then_some(())
        });
    }

    /// Stops writing and asserts that every acknowledged key exists.
    fn finish(self, pool: &Pool) {
        self.stop.store(true, Ordering::SeqCst);
        let acknowledged = self.thread.join().unwrap();
        let keys = pool.until("the keys", || {
            let reply = pool.at(1).get("/v1/kv/w/?keys&consistent").ok()?;
            (reply.status == 200).then(|| reply.json())
        });
        let keys: BTreeSet<_> = keys
            .as_array()
            .unwrap()
            .iter()
            .map(|k| k.as_str().unwrap())
            .collect();
        for n in &acknowledged {
            assert!(
                keys.contains(format!("w/{n}").as_str()),
                "{n} was acknowledged and is gone"
            );
        }
        println!("{} writes acknowledged, none lost", acknowledged.len());
    }
}

/// Continuously queries an agent over DNS and HTTP. Every response must contain all instances.
struct Reader {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(u64, Vec<String>)>,
}

impl Reader {
    fn start(world: &World, n: usize) -> Self {
        let name = world.node(n);
        let machine = world.machine(n);
        let api = world.at(n);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut request_count = 0;
            let mut wrong = Vec::new();
            while !stopped.load(Ordering::SeqCst) {
                let answer = found(machine, &api);
                request_count += 1;
                if answer != (2, 2) {
                    wrong.push(format!("{name}: {answer:?} in round {request_count}"));
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            (request_count, wrong)
        });
        Self { stop, thread }
    }

    fn finish(self) {
        self.stop.store(true, Ordering::SeqCst);
        let (request_count, wrong) = self.thread.join().unwrap();
        assert!(
            wrong.is_empty() && request_count > 0,
            "of {request_count} rounds: {wrong:?}"
        );
        println!("{request_count} rounds of DNS and cached reads without servers, all answered");
    }
}
