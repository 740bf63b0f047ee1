//! Shows the nodes of each cluster in the other one.
//!
//! Nodes with an agent get a mirror. Consul's nodes without one are copied as they are, because they stay after the migration.
//!
//! A node that has a live agent is never changed.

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

/// Least pause between two rounds. It is as long as reading the catalogs has taken, if that is more.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Time for Consul's leader to learn of a pruned member. It then removes the node of that name once more.
const PRUNE_TIME: Duration = Duration::from_millis(600);

pub(super) struct NodeMirror<'b> {
    bridge: &'b ClusterBridge,
    /// Consul's nodes without an agent of which weft has a copy.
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

/// The requests for the node of one name.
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
        let mut remains = remains_in_consul(&members, &theirs, &ours);
        remains.extend(returned_members(&members, &theirs).map(NodeRequest::mark_alive));
        if !remains.is_empty() {
            self.bridge.check_ends().await?;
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
                self.bridge.check_ends().await?;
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

/// The requests that make Consul forget the hosts that have moved, so that their mirrors can take their place.
fn remains_in_consul(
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
        // While the leader knows a member that has left, it removes the node of that name once a minute, with its sessions.
        requests.extend(member.map(|member| NodeRequest::Prune(member.name.clone())));
        // If the host has left during an election, its node stays for a minute.
        let outdated = theirs
            .get(name)
            .filter(|their| their.has_agent() && their.has_id_of(our) && our.is_alive());
        requests.extend(outdated.map(CatalogNode::removal));
    }
    requests
}

/// The live members whose nodes would be taken for mirrors, or for nodes without an agent.
fn returned_members<'m>(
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

/// The nodes once their index is higher than `after`, and that index.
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

/// What has to be done about one name. `is_copy`: weft's node was copied from one of Consul without an agent.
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
            leftovers(node, None),
        ),
        (Some(node), None) if node.has_agent() => (
            leftovers(node, None),
            node.mirror(NamedPortSupport::AllServices).requests(our),
        ),
        (Some(node), None) => (Vec::new(), node.requests(our)),
        // The import has copied it.
        (Some(node), Some(copy)) if !node.has_agent() && !copy.has_agent() => {
            (Vec::new(), node.requests(our))
        }
        (Some(their), Some(our)) => (leftovers(their, Some(our)), leftovers(our, Some(their))),
    };
    NodeRequests { consul, weft }
}

/// Removes what remains of a host's time in the other cluster. `twin`: the node of this name there.
fn leftovers(node: &CatalogNode, twin: Option<&CatalogNode>) -> Vec<NodeRequest> {
    let has_moved = twin
        .is_some_and(|twin| twin.has_id_of(node) && twin.has_agent() && twin.is_alive())
        && !node.is_alive();
    if has_moved && node.has_agent() {
        // Its agent has stopped without leaving; the failed node would hide the live one for days.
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

    /// `agent`: status of its agent; empty: it has none.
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
    fn consul_forgets_a_member_only_once_it_has_moved() {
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
                verbs(&remains_in_consul(listed.as_slice(), &theirs, &ours)),
                expected,
                "{status:?}"
            );
        }
    }

    #[test]
    fn only_copies_and_the_remains_of_moved_hosts_are_changed() {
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
