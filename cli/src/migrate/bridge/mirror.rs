//! Mirrors the nodes of each cluster into the other cluster's catalog.
//!
//! A node with an agent is represented by a mirror node. Consul nodes without an agent are copied unchanged, because
//! they must remain after the migration.
//!
//! A node that has a live agent is never modified.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use weft_config::stderr::note;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::migration::MIRRORED_AGENT_CHECK;

use super::ledger::CopyLedger;
use super::{ClusterBridge, WATCH_WAIT};
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::api::{get, get_with_index};
use crate::migrate::named_ports::NamedPortSupport;
use crate::migrate::nodes::{CatalogNode, NODES_PATH, NodeRequest, NodesByName, send_all};
use crate::migrate::responses::ListedMember;
use crate::migrate::state;

/// Minimum delay between sync rounds. If reading the catalogs took longer than this, the read time is used as the
/// delay.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Time to wait for Consul's leader to process a pruned member. The leader then deregisters the member's node again.
const PRUNE_TIME: Duration = Duration::from_millis(600);

pub(super) struct NodeMirror<'b> {
    bridge: &'b ClusterBridge,
    /// Tracks the agentless Consul nodes that have been copied to weft.
    ledger: CopyLedger,
}

#[derive(Default)]
pub(super) struct MirrorRound {
    pub(super) refused_by_weft: Vec<String>,
    other_problems: Vec<String>,
    consul_index: u64,
    weft_index: u64,
    read_time: Duration,
}

/// Requests to send to each cluster to sync one node.
struct NodeRequests {
    consul: Vec<NodeRequest>,
    weft: Vec<NodeRequest>,
}

/// A row of `/v1/catalog/nodes`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeCreation {
    node: String,
    create_index: u64,
}

pub(super) async fn run(bridge: &ClusterBridge) -> Result<Infallible, CliFailure> {
    let mut mirror = NodeMirror::load(bridge).await?;
    loop {
        let round = mirror.round().await?;
        bridge.set_problems(
            "instances",
            [round.refused_by_weft, round.other_problems].concat(),
        );
        if bridge.report.borrow_mut().parts_in_step.insert("instances") {
            note!("each cluster sees the other's instances");
        }
        tokio::time::sleep(ROUND_PAUSE.max(round.read_time)).await;
        tokio::select! {
            changed = catalog("Consul", &bridge.consul, round.consul_index) => changed?,
            changed = catalog("weft", &bridge.weft, round.weft_index) => changed?,
        };
    }
}

impl<'b> NodeMirror<'b> {
    pub(super) async fn load(bridge: &'b ClusterBridge) -> Result<Self, CliFailure> {
        let mut ledger = CopyLedger::load(&bridge.weft, "nodes").await?;
        let migration = state::read(&bridge.weft).await?;
        let nodes: Vec<NodeCreation> = get(&bridge.weft, "/v1/catalog/nodes", &[]).await?;
        for imported in nodes
            .iter()
            .filter(|node| migration.is_imported(node.create_index))
        {
            ledger.add_imported(&imported.node.to_lowercase());
        }
        Ok(Self { bridge, ledger })
    }

    /// Compares both catalogs once, and writes the differences.
    pub(super) async fn round(&mut self) -> Result<MirrorRound, CliFailure> {
        let ClusterBridge { consul, weft, .. } = self.bridge;
        let clock = SystemClock::new();
        let begun = clock.monotonic();
        let ((mut theirs, mut consul_index), (ours, weft_index)) =
            tokio::try_join!(catalog("Consul", consul, 0), catalog("weft", weft, 0))?;
        let members: Vec<ListedMember> = get(consul, ListedMember::PATH, &[]).await?;
        let read_time = clock.monotonic().saturating_sub(begun);
        let mut other_problems = Vec::new();
        let mut remains = consul_cleanup_requests(&members, &theirs, &ours);
        remains.extend(members_missing_agent_check(&members, &theirs).map(NodeRequest::mark_alive));
        if !remains.is_empty() {
            self.bridge.verify_clusters().await?;
            other_problems.extend(
                send_all(consul, &remains)
                    .await?
                    .map(|why| format!("Consul refuses the change of a member: {why}")),
            );
            tokio::time::sleep(PRUNE_TIME).await;
            (theirs, consul_index) = catalog("Consul", consul, 0).await?;
        }
        let mut round = MirrorRound {
            other_problems,
            consul_index,
            weft_index,
            read_time,
            ..MirrorRound::default()
        };
        let names: BTreeSet<_> = theirs
            .keys()
            .chain(ours.keys())
            .chain(self.ledger.ids())
            .cloned()
            .collect();
        let consul_ports = NamedPortSupport::of_consul(&members);
        let mut are_ends_checked = false;
        for name in names {
            let their = theirs.get(&name);
            let our = ours.get(&name);
            let requests = requests(
                their,
                our,
                self.ledger.version(&name).is_some(),
                consul_ports,
            );
            let removes = requests
                .consul
                .iter()
                .chain(&requests.weft)
                .any(|request| !matches!(request, NodeRequest::Register(_)));
            if removes && !are_ends_checked {
                self.bridge.verify_clusters().await?;
                are_ends_checked = true;
            }
            let refusal = send_all(consul, &requests.consul).await?;
            round
                .other_problems
                .extend(refusal.map(|why| format!("Consul refuses the node {name}: {why}")));
            let refusal = send_all(weft, &requests.weft).await?;
            round
                .refused_by_weft
                .extend(refusal.map(|why| format!("weft refuses the node {name}: {why}")));
            let is_copy = their.is_some_and(|node| !node.has_agent() && !node.is_mirror())
                && !our.is_some_and(CatalogNode::has_agent);
            self.ledger.set(&name, is_copy.then_some(1));
            let runs = |node: &CatalogNode| node.has_agent() && node.is_alive();
            if our.is_some_and(runs)
                && their.is_some_and(|their| runs(their) && !their.services.is_empty())
            {
                round.other_problems.push(format!("both clusters have a live agent {name}, so its services are not shared: rename one, unless it has just switched"));
            }
        }
        self.ledger.save(weft).await?;
        Ok(round)
    }
}

/// Returns the requests that remove migrated hosts from Consul, so that mirror nodes can replace them.
fn consul_cleanup_requests(
    members: &[ListedMember],
    theirs: &NodesByName,
    ours: &NodesByName,
) -> Vec<NodeRequest> {
    let members: BTreeMap<_, _> = members
        .iter()
        .map(|member| (member.name.to_lowercase(), member))
        .collect();
    let mut requests = Vec::new();
    for (name, our) in ours.iter().filter(|(_, node)| !node.is_mirror()) {
        let member = members.get(name);
        if member.is_some_and(|member| !member.has_left()) {
            continue;
        }
        // Prune the member. As long as it is listed as left, Consul's leader deletes its node and sessions once a
        // minute.
        requests.extend(member.map(|member| NodeRequest::Prune(member.name.clone())));
        // If the host left during a leader election, its stale node would remain for up to a minute, so deregister the
        // node now.
        let outdated = theirs
            .get(name)
            .filter(|their| their.has_agent() && their.has_same_id(our) && our.is_alive());
        requests.extend(outdated.map(CatalogNode::removal));
    }
    requests
}

/// Returns the live members that have no agent check in the catalog. Their nodes would be mistaken for mirrors or
/// agentless nodes.
fn members_missing_agent_check<'m>(
    members: &'m [ListedMember],
    theirs: &NodesByName,
) -> impl Iterator<Item = &'m ListedMember> {
    members.iter().filter(|member| {
        member.is_alive()
            && theirs
                .get(&member.name.to_lowercase())
                .is_some_and(|node| !node.has_agent())
    })
}

/// Runs a blocking query until the catalog index exceeds `after`. Returns the nodes and the new index.
async fn catalog(
    cluster: &str,
    client: &AgentHttpClient,
    after: u64,
) -> Result<(NodesByName, u64), CliFailure> {
    let query = [
        ("index", &*after.to_string()),
        ("wait", WATCH_WAIT),
        ("consistent", ""),
    ];
    let (dump, index) = get_with_index(client, NODES_PATH, &query)
        .await
        .map_err(|why| why.context(cluster))?;
    Ok((CatalogNode::all_of(dump), index))
}

/// Returns the requests needed to sync the node with a given name. `is_copy` is true if weft's node is a copy of an
/// agentless Consul node.
fn requests(
    their: Option<&CatalogNode>,
    our: Option<&CatalogNode>,
    is_copy: bool,
    consul_ports: NamedPortSupport,
) -> NodeRequests {
    let their_own = their.filter(|node| !node.is_mirror());
    let our_own = our.filter(|node| node.has_agent() || !(node.is_mirror() || is_copy));
    let removal = |node: Option<&CatalogNode>| node.map(CatalogNode::removal).into_iter().collect();
    let (consul, weft) = match (their_own, our_own) {
        (None, None) => (removal(their), removal(our)),
        (None, Some(node)) => (
            node.mirror(consul_ports).requests(their),
            stale_data_cleanup(node, None),
        ),
        (Some(node), None) if node.has_agent() => (
            stale_data_cleanup(node, None),
            node.mirror(NamedPortSupport::AllServices).requests(our),
        ),
        (Some(node), None) => (Vec::new(), node.requests(our)),
        // The node is agentless in both clusters, so weft's node was created by the import.
        (Some(node), Some(copy)) if !node.has_agent() && !copy.has_agent() => {
            (Vec::new(), node.requests(our))
        }
        (Some(their), Some(our)) => (
            stale_data_cleanup(their, Some(our)),
            stale_data_cleanup(our, Some(their)),
        ),
    };
    NodeRequests { consul, weft }
}

/// Returns the requests that clean up stale catalog data after a host switched clusters. `twin` is the node with the
/// same name in the other cluster.
fn stale_data_cleanup(node: &CatalogNode, twin: Option<&CatalogNode>) -> Vec<NodeRequest> {
    let has_moved = twin
        .is_some_and(|twin| twin.has_same_id(node) && twin.has_agent() && twin.is_alive())
        && !node.is_alive();
    if has_moved && node.has_agent() {
        // The old agent stopped without leaving. Prune it, or the failed node would shadow the live node for days.
        vec![NodeRequest::Prune(node.name()), node.removal()]
    } else if has_moved {
        vec![node.removal()]
    } else if node.checks.contains_key(MIRRORED_AGENT_CHECK) {
        vec![NodeRequest::Deregister(
            json!({"Node": node.name(), "CheckID": MIRRORED_AGENT_CHECK}),
        )]
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a node with an agent check in the status `agent`. An empty string builds a node without an agent.
    fn node(agent: &str) -> CatalogNode {
        let checks: Vec<_> = [agent]
            .iter()
            .filter(|status| !status.is_empty())
            .map(|status| json!({"CheckID": "serfHealth", "Status": status}))
            .collect();
        let dump = json!([{"ID": "1", "Node": "a", "Address": "10.0.0.1", "Services": [{"ID": "web", "Service": "web"}], "Checks": checks}]);
        CatalogNode::all_of(serde_json::from_value(dump).unwrap())
            .remove("a")
            .unwrap()
    }

    fn verbs(requests: &[NodeRequest]) -> String {
        let verbs = requests.iter().map(|request| match request {
            NodeRequest::Register(_) => "register",
            NodeRequest::Deregister(_) => "deregister",
            NodeRequest::RemoveMirror(_) => "remove-mirror",
            NodeRequest::Prune(_) => "prune",
        });
        verbs.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn member_is_removed_from_consul_only_after_migrating_to_weft() {
        let alive = node("passing");
        let mirror = alive.mirror(NamedPortSupport::AllServices);
        let member = Some(1);
        let left = Some(3);
        for (status, their, our, expected) in [
            (left, &mirror, &alive, "prune"),
            (left, &alive, &alive, "prune deregister"),
            (None, &alive, &alive, "deregister"),
            (None, &mirror, &alive, ""),
            (member, &alive, &alive, ""),
            (left, &alive, &mirror, ""),
        ] {
            let listed = status.map(|status| {
                serde_json::from_value(json!({"Name": "A", "Status": status})).unwrap()
            });
            let [theirs, ours] = [their, our].map(|node| [("a".to_owned(), node.clone())].into());
            assert_eq!(
                verbs(&consul_cleanup_requests(listed.as_slice(), &theirs, &ours)),
                expected,
                "{status:?}"
            );
        }
    }

    #[test]
    fn sync_modifies_only_copied_nodes_and_stale_nodes_of_migrated_hosts() {
        let alive = node("passing");
        let failed = node("critical");
        let outside = node("");
        let mirror = alive.mirror(NamedPortSupport::AllServices);
        for (their, our, is_copy, expected) in [
            (Some(&alive), None, false, ["", "register register"]),
            (Some(&alive), Some(&mirror), false, ["", ""]),
            (Some(&failed), Some(&mirror), false, ["", "register"]),
            (None, Some(&mirror), false, ["", "remove-mirror"]),
            (Some(&mirror), Some(&alive), false, ["", ""]),
            (Some(&mirror), None, false, ["remove-mirror", ""]),
            (Some(&failed), Some(&alive), false, ["prune deregister", ""]),
            (Some(&alive), Some(&alive), false, ["", ""]),
            (Some(&outside), Some(&outside), false, ["", ""]),
            (None, Some(&outside), true, ["", "deregister"]),
            (None, Some(&outside), false, ["register register", ""]),
        ] {
            let NodeRequests { consul, weft } =
                requests(their, our, is_copy, NamedPortSupport::NoServices);
            let verbs = [consul, weft].map(|all| verbs(&all));
            assert_eq!(verbs, expected, "{their:?} {our:?}");
        }
    }
}
