//! Helpers that wait for agents to become ready, alive or leader.

use std::time::Duration;

use serde_json::Value;

use super::World;

/// Timeout for probes, needed because a paused server accepts connections but never responds.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// Member status codes in `/v1/agent/members`.
const ALIVE: u64 = 1;
const FAILED: u64 = 4;

impl World {
    /// Waits until every running agent serves a linearizable read.
    pub fn settle(&self) {
        self.running().into_iter().for_each(|n| self.wait_ready(n));
    }

    /// Waits until agent `n` serves a linearizable read.
    pub fn wait_ready(&self, n: usize) {
        let api = self.at(n);
        let node = self.node(n);
        self.until(&format!("{node} to answer a linearizable read"), || {
            let reply = api.get("/v1/kv/weft-is-there?consistent").ok()?;
            (reply.status == 404 || reply.status == 200).then_some(())
        });
    }

    /// Waits until agent `n` serves HTTP. This does not require any server to be reachable.
    pub fn wait_serving(&self, n: usize) {
        self.until(&format!("{} to serve HTTP", self.node(n)), || {
            self.at(n).try_json("/v1/agent/version")
        });
    }

    /// Waits until the node's `serfHealth` check is passing in the catalog.
    pub fn wait_passing(&self, n: usize) {
        let node = self.node(n);
        self.until(&format!("the node {node} to pass"), || {
            let checks = self.at(n).try_json(&format!("/v1/health/node/{node}"))?;
            let mut checks = checks.as_array()?.iter();
            let serf = checks.find(|check| check["CheckID"] == "serfHealth")?;
            (serf["Status"] == "passing").then_some(())
        });
    }

    /// Waits until all running agents report each other as alive.
    pub fn wait_all_alive(&self) {
        for member in self.running() {
            self.wait_status(&self.running(), member, ALIVE);
        }
    }

    /// Waits until all other running agents report `member` as failed.
    pub fn wait_failed(&self, member: usize) {
        let mut others = self.running();
        others.retain(|n| *n != member);
        self.wait_status(&others, member, FAILED);
    }

    fn wait_status(&self, agents: &[usize], member: usize, status: u64) {
        let member = self.node(member);
        for n in agents {
            let what = format!("{} to have {member} with status {status}", self.node(*n));
            self.until(&what, || {
                let members = self.at(*n).try_json("/v1/agent/members")?;
                let found = members.as_array()?.iter().find(|m| m["Name"] == *member)?;
                (found["Status"] == status).then_some(())
            });
        }
    }

    /// Waits until a running server reports itself as the leader, and returns its number.
    pub fn leader(&self) -> usize {
        self.until("a leader", || {
            self.running()
                .into_iter()
                .find(|n| self.claims_leadership(*n))
        })
    }

    /// Returns the server in `among` that is the leader, confirmed by a consistent read. A partitioned server may still
    /// report itself as the leader.
    pub fn confirmed_leader(&self, among: &[usize]) -> usize {
        let confirms = |n: usize| {
            let read = self.at(n).within(PROBE_LIMIT).get("/v1/kv/x?consistent");
            read.is_ok_and(|reply| reply.status < 500)
        };
        self.until("a leader", || {
            let mut servers = among.iter().copied();
            servers.find(|n| self.claims_leadership(*n) && confirms(*n))
        })
    }

    fn claims_leadership(&self, n: usize) -> bool {
        let leader = self.at(n).within(PROBE_LIMIT).try_json("/v1/status/leader");
        leader.is_some_and(|leader| leader == format!("{}:8300", self.address(n)))
    }

    /// Returns a running server that is not the leader.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let mut running = self.running().into_iter();
        let follower = running.find(|n| *n != leader && self.agents[n].is_server);
        follower.expect("more than one server")
    }

    /// Returns the servers in the Raft configuration, as reported by server `n`.
    pub fn raft_servers(&self, n: usize) -> Vec<Value> {
        let reply = self.at(n).get("/v1/operator/raft/configuration").unwrap();
        reply.ok().json()["Servers"].as_array().unwrap().clone()
    }
}
