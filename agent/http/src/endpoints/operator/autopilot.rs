//! Handlers for `/v1/operator/autopilot/{health,state}` and `/v1/operator/usage`.
//!
//! Cluster health is derived from the per-server health that the leader reports.
//!
//! See the Consul HTTP API docs, "Autopilot" and "Usage".

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use weft_catalog::mesh;
use weft_cluster::{PoolMember, SerfMemberStatus};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::{duration, v1};

use crate::api::HttpApi;
use crate::request::blocking::{
    CONSISTENCY, KNOWN_LEADER, LAST_CONTACT, ReadFeatures, ReadResult, read,
};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::{ApiReply, ReplyContent};

/// Gossip tag that contains a server's Raft id.
const RAFT_ID: &str = "raft_id";
/// Gossip tag that marks a server as a permanent non-voter.
const READ_REPLICA: &str = "read_replica";
/// Gossip tag that contains a server's version.
const BUILD: &str = "build";

/// The Raft peers reported by the leader, plus the gossip members that provide each server's status and version.
struct AutopilotServers {
    peers: Vec<v1::RaftPeer>,
    members: Vec<PoolMember>,
}

impl AutopilotServers {
    async fn load(call: &ApiCall) -> Result<Self, ApiError> {
        let deps = &call.api.deps;
        Ok(Self {
            peers: deps.operator.raft_configuration(false).await?.peers,
            members: deps.membership.members(),
        })
    }

    fn member(&self, peer: &v1::RaftPeer) -> Option<&PoolMember> {
        self.members
            .iter()
            .find(|member| member.tags.get(RAFT_ID) == Some(&peer.raft_id))
    }

    fn serf_status(&self, peer: &v1::RaftPeer) -> &'static str {
        match self.member(peer).map(|member| member.status) {
            Some(SerfMemberStatus::Alive) => "alive",
            Some(SerfMemberStatus::Leaving) => "leaving",
            Some(SerfMemberStatus::Left) => "left",
            Some(SerfMemberStatus::Failed) => "failed",
            Some(SerfMemberStatus::None) | None => "none",
        }
    }

    fn is_read_replica(&self, peer: &v1::RaftPeer) -> bool {
        let member = self.member(peer);
        member.is_some_and(|member| member.tags.contains_key(READ_REPLICA))
    }

    fn version(&self, peer: &v1::RaftPeer) -> &str {
        self.member(peer)
            .and_then(|member| member.tags.get(BUILD))
            .and_then(|build| build.split(':').next())
            .unwrap_or_default()
    }

    fn healthy(&self) -> bool {
        !self.peers.is_empty() && self.peers.iter().all(|peer| peer.healthy)
    }

    /// Returns the number of voters that can fail without losing quorum.
    fn failure_tolerance(&self) -> u64 {
        let voters = self.peers.iter().filter(|peer| peer.voter);
        let healthy = voters.clone().filter(|peer| peer.healthy).count();
        healthy.saturating_sub(voters.count() / 2 + 1) as u64
    }
}

/// Returns whether all servers are healthy, or `None` if this server is not the leader.
pub(crate) async fn healthy(api: &HttpApi) -> Option<bool> {
    let operator = &api.deps.operator;
    let leads = operator.stats().get("consul")?.get("leader")? == "true";
    if !leads {
        return None;
    }
    let peers = operator.raft_configuration(false).await.ok()?.peers;
    Some(!peers.is_empty() && peers.iter().all(|peer| peer.healthy))
}

pub(crate) async fn health(call: ApiCall) -> Result<ApiReply, ApiError> {
    let servers = AutopilotServers::load(&call).await?;
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Healthy").boolean(servers.healthy());
            json.key("FailureTolerance")
                .number(servers.failure_tolerance());
            json.key("Servers").list(&servers.peers, |json, peer| {
                json.object(|json| {
                    identity(json, peer);
                    json.key("SerfStatus").string(servers.serf_status(peer));
                    json.key("Version").string(servers.version(peer));
                    json.key("Leader").boolean(peer.leader);
                    progress(json, peer);
                    json.key("Healthy").boolean(peer.healthy);
                    json.key("Voter").boolean(peer.voter);
                    stable_since(json, peer);
                });
            });
        });
    });
    // Return 429 when unhealthy, because load balancers and scripts only check the status code.
    let status = if servers.healthy() {
        StatusCode::OK
    } else {
        StatusCode::TOO_MANY_REQUESTS
    };
    Ok(reply.status(status))
}

pub(crate) async fn state(call: ApiCall) -> Result<ApiReply, ApiError> {
    let servers = AutopilotServers::load(&call).await?;
    let leader = servers.peers.iter().find(|peer| peer.leader);
    let voters = servers.peers.iter().filter(|peer| peer.voter);
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Healthy").boolean(servers.healthy());
            let tolerance = servers.failure_tolerance();
            json.key("FailureTolerance").number(tolerance);
            json.key("OptimisticFailureTolerance").number(tolerance);
            json.key("Leader")
                .string(leader.map_or("", |peer| &peer.raft_id));
            json.key("Voters").strings(voters.map(|peer| &peer.raft_id));
            json.key("Servers").object(|json| {
                for peer in &servers.peers {
                    json.dynamic_key(&peer.raft_id)
                        .object(|json| write_state(json, &servers, peer));
                }
            });
        });
    }))
}

fn write_state(json: &mut JsonWriter, servers: &AutopilotServers, peer: &v1::RaftPeer) {
    let status = match (peer.leader, peer.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "non-voter",
    };
    identity(json, peer);
    json.key("NodeStatus").string(servers.serf_status(peer));
    json.key("Version").string(servers.version(peer));
    progress(json, peer);
    json.key("Healthy").boolean(peer.healthy);
    stable_since(json, peer);
    json.key("Status").string(status);
    json.key("Meta").string_map(&BTreeMap::new());
    let kind = match (peer.voter, servers.is_read_replica(peer)) {
        (true, _) => "voter",
        (false, true) => "read-replica",
        // The server has not been promoted yet because it is still catching up.
        (false, false) => "non-voter",
    };
    json.key("NodeType").string(kind);
}

fn identity(json: &mut JsonWriter, peer: &v1::RaftPeer) {
    json.key("ID").string(&peer.raft_id);
    json.key("Name").string(&peer.node_name);
    json.key("Address").string(&peer.address);
}

fn progress(json: &mut JsonWriter, peer: &v1::RaftPeer) {
    let last_contact = if peer.has_had_contact {
        duration::format(Duration::from_millis(peer.last_contact_millis))
    } else {
        "never".to_owned()
    };
    json.key("LastContact").string(&last_contact);
    json.key("LastTerm").number(peer.last_term);
    json.key("LastIndex").number(peer.last_index);
}

/// Writes `StableSince` if it is known. A newly elected leader has no value until it has checked the servers.
fn stable_since(json: &mut JsonWriter, peer: &v1::RaftPeer) {
    if peer.stable_since_millis > 0 {
        json.key("StableSince")
            .string(&rfc3339(UnixMillis(peer.stable_since_millis)));
    }
}

/// Service kinds that Consul counts separately, in the order of Consul's response.
const KINDS: [&str; 6] = [
    "connect-proxy",
    "connect-native",
    "mesh-gateway",
    "ingress-gateway",
    "terminating-gateway",
    "api-gateway",
];

pub(crate) async fn usage(call: ApiCall) -> Result<ApiReply, ApiError> {
    let mut reply = read(&call, ReadFeatures::PLAIN, |pass| {
        let counts = pass.state.counts();
        let instances = pass.reader.all_instances();
        let index = instances.index.max(pass.reader.nodes().index).get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut kinds = [0_u64; KINDS.len()];
        for row in &instances.rows {
            let service = &**row.service;
            for (count, kind) in kinds.iter_mut().zip(KINDS) {
                *count += u64::from(match kind {
                    "connect-native" => mesh::is_native(service),
                    _ => service.kind == kind,
                });
            }
        }
        // As in Consul, all instances are billable except proxies, gateways and the `consul` service.
        let billable = instances
            .rows
            .iter()
            .filter(|row| row.service.kind.is_empty() && row.service.name != "consul")
            .count() as u64;
        let mut json = JsonWriter::with_capacity(512);
        json.object(|json| {
            json.key("Usage").object(|json| {
                json.dynamic_key(&call.api.deps.info.datacenter)
                    .object(|json| {
                        json.key("Services").number(counts.services as u64);
                        json.key("ServiceInstances").number(counts.instances as u64);
                        json.key("ConnectServiceInstances").object(|json| {
                            for (kind, count) in KINDS.into_iter().zip(kinds) {
                                json.key(kind).number(count);
                            }
                        });
                        json.key("BillableServiceInstances").number(billable);
                        json.key("Nodes").number(counts.nodes as u64);
                    });
            });
            json.key("Index").number(index);
            json.key("NotModified").boolean(false);
            json.key("Backend").number(0);
            json.key("ResultsFilteredByACLs").boolean(false);
        });
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await?;
    add_consistency_to_body(&mut reply);
    Ok(reply)
}

/// Copies the consistency headers into the JSON body. Their values are only available after the read, which may have
/// blocked.
fn add_consistency_to_body(reply: &mut ApiReply) {
    let header = |name| {
        let value = reply.headers.get(name);
        value
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    let known = header(KNOWN_LEADER) == "true";
    let last_contact = Duration::from_millis(header(LAST_CONTACT).parse().unwrap_or_default());
    let mut json = JsonWriter::with_capacity(96);
    json.object(|json| {
        // Go encodes durations as nanoseconds.
        json.key("LastContact")
            .raw(&last_contact.as_nanos().to_string());
        json.key("KnownLeader").boolean(known);
        json.key("ConsistencyLevel").string(header(CONSISTENCY));
    });
    let tail = json.into_bytes();
    if let ReplyContent::Whole(_, body) = &mut reply.content
        && let Some(head) = body.strip_suffix(b"}")
    {
        *body = [head, b",", &tail[1..]].concat().into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(well: &[bool]) -> AutopilotServers {
        let peer = |healthy: &bool| v1::RaftPeer {
            voter: true,
            healthy: *healthy,
            ..v1::RaftPeer::default()
        };
        AutopilotServers {
            peers: well.iter().map(peer).collect(),
            members: Vec::new(),
        }
    }

    #[test]
    fn failure_tolerance_is_healthy_voters_minus_quorum() {
        for (well, tolerance) in [
            (&[true][..], 0),
            (&[true, true, true], 1),
            (&[true, true, false], 0),
            (&[true, false, false], 0),
            (&[true, true, true, true, true], 2),
            (&[], 0),
        ] {
            assert_eq!(servers(well).failure_tolerance(), tolerance, "{well:?}");
        }
        assert!(servers(&[true]).healthy());
        assert!(!servers(&[]).healthy(), "nobody is not well");
        assert!(!servers(&[true, false]).healthy());
    }
}
