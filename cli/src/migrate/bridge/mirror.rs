//! Shows the nodes of each cluster in the other one.
//!
//! Nodes with an agent get a mirror. Consul's nodes without one are copied as they are, because they stay after the move.
//!
//! Owns: which node is written or removed where. Never: changes a node that has a live agent.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use weft_config::stderr::note;
use weft_proto::clock::{Clock as _, SystemClock};

use super::ledger::CopyLedger;
use super::{ClusterBridge, WATCH_WAIT};
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::nodes::{CatalogNode, MIRRORED_AGENT_CHECK, NODES_PATH, NodesByName, send_all};
use crate::migrate::{index_of, send};

/// Least pause between two rounds. It is as long as reading the catalogs has taken, if that is more.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// Paths and bodies of the requests for one node, in Consul and in weft.
type NodeRequests = [Vec<(String, Value)>; 2];

pub(super) async fn run(bridge: &ClusterBridge) -> Result<Infallible, CliFailure> {
    let (clock, mut ledger, mut is_first) = (
        SystemClock::new(),
        CopyLedger::load(&bridge.weft, "nodes").await?,
        true,
    );
    let clusters = [("Consul", &bridge.consul), ("weft", &bridge.weft)];
    loop {
        let begun = clock.monotonic();
        let ((theirs, their_index), (ours, our_index)) =
            tokio::try_join!(catalog(clusters[0], 0), catalog(clusters[1], 0))?;
        let pause = ROUND_PAUSE.max(clock.monotonic().saturating_sub(begun));
        let names: BTreeSet<_> = theirs
            .keys()
            .chain(ours.keys())
            .chain(ledger.ids())
            .cloned()
            .collect();
        let (mut problems, mut is_checked) = (Vec::new(), false);
        for name in names {
            let (their, our) = (theirs.get(&name), ours.get(&name));
            let requests = requests(their, our, ledger.version(&name).is_some());
            for ((cluster, client), requests) in clusters.iter().zip(requests) {
                if requests
                    .iter()
                    .any(|(path, _)| !path.ends_with("/register"))
                    && !std::mem::replace(&mut is_checked, true)
                {
                    bridge.check_ends().await?;
                }
                problems.extend(
                    send_all(client, &requests)
                        .await?
                        .map(|why| format!("{cluster} refuses the node {name}: {why}")),
                );
            }
            let is_copy = their.is_some_and(|node| !node.has_agent() && !node.is_mirror())
                && !our.is_some_and(CatalogNode::has_agent);
            ledger.set(&name, is_copy.then_some(1));
            if their.zip(our).is_some_and(|(their, our)| {
                [their, our]
                    .iter()
                    .all(|node| node.has_agent() && node.is_alive())
                    && !their.services.is_empty()
            }) {
                problems.push(format!("both clusters have a live agent {name}, so its services are not shared: rename one"));
            }
        }
        ledger.save(&bridge.weft).await?;
        bridge.set_problems("instances", problems);
        if std::mem::take(&mut is_first) {
            note!("each cluster sees the other's instances");
            bridge.report.borrow_mut().parts_in_step += 1;
        }
        tokio::time::sleep(pause).await;
        tokio::select! {
            changed = catalog(clusters[0], their_index) => changed?,
            changed = catalog(clusters[1], our_index) => changed?,
        };
    }
}

/// The nodes once their index is higher than `after`, and that index.
async fn catalog(
    (cluster, client): (&str, &AgentHttpClient),
    after: u64,
) -> Result<(NodesByName, u64), CliFailure> {
    let after = after.to_string();
    let response = send(
        client,
        Method::GET,
        NODES_PATH,
        &[("index", &after), ("wait", WATCH_WAIT)],
        &Value::Null,
    )
    .await;
    let response = response.map_err(|why| why.context(cluster))?;
    if !response.status.is_success() {
        return Err(response.failure_of_status().context(cluster));
    }
    Ok((CatalogNode::all_of(&response.json()?), index_of(&response)))
}

/// What has to be done about one name. `is_copy`: weft's node was copied from one of Consul without an agent.
fn requests(their: Option<&CatalogNode>, our: Option<&CatalogNode>, is_copy: bool) -> NodeRequests {
    let their_own = their.filter(|node| !node.is_mirror());
    let our_own = our.filter(|node| node.has_agent() || !(node.is_mirror() || is_copy));
    let owned = |requests: Vec<(&str, Value)>| {
        requests
            .into_iter()
            .map(|(path, body)| (path.to_owned(), body))
            .collect()
    };
    let removal =
        |node: Option<&CatalogNode>| owned(node.map(CatalogNode::removal).into_iter().collect());
    match (their_own, our_own) {
        (None, None) => [removal(their), removal(our)],
        (None, Some(node)) => [owned(node.mirror().requests(their)), leftovers(node, None)],
        (Some(node), None) if node.has_agent() => {
            [leftovers(node, None), owned(node.mirror().requests(our))]
        }
        (Some(node), None) => [Vec::new(), owned(node.requests(our))],
        // The import has copied it.
        (Some(node), Some(copy)) if !node.has_agent() && !copy.has_agent() => {
            [Vec::new(), owned(node.requests(our))]
        }
        (Some(their), Some(our)) => [leftovers(their, Some(our)), leftovers(our, Some(their))],
    }
}

/// Removes what remains of a host's time in the other cluster. `twin`: the node of this name there.
fn leftovers(node: &CatalogNode, twin: Option<&CatalogNode>) -> Vec<(String, Value)> {
    let has_moved = twin
        .is_some_and(|twin| twin.has_id_of(node) && twin.has_agent() && twin.is_alive())
        && !node.is_alive();
    let (path, body) = match node.removal() {
        // Its agent has stopped without leaving; the failed node would hide the live one for days.
        _ if has_moved && node.has_agent() => (
            format!("/v1/agent/force-leave/{}", node.name()),
            Value::Null,
        ),
        (path, body) if has_moved => (path.to_owned(), body),
        (path, _) if node.checks.contains_key(MIRRORED_AGENT_CHECK) => (
            path.to_owned(),
            json!({"Node": node.name(), "CheckID": MIRRORED_AGENT_CHECK}),
        ),
        _ => return Vec::new(),
    };
    vec![(path, body)]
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
        CatalogNode::all_of(&dump).remove("a").unwrap()
    }

    #[test]
    fn only_copies_and_the_remains_of_moved_hosts_are_changed() {
        let (alive, failed, outside) = (node("passing"), node("critical"), node(""));
        let mirror = alive.mirror();
        for (their, our, is_copy, expected) in [
            (Some(&alive), None, false, ["", "register register"]),
            (Some(&alive), Some(&mirror), false, ["", ""]),
            (Some(&failed), Some(&mirror), false, ["", "register"]),
            (None, Some(&mirror), false, ["", "deregister"]),
            (Some(&mirror), Some(&alive), false, ["", ""]),
            (Some(&mirror), None, false, ["deregister", ""]),
            (Some(&failed), Some(&alive), false, ["a", ""]),
            (Some(&alive), Some(&alive), false, ["", ""]),
            (Some(&outside), Some(&outside), false, ["", ""]),
            (None, Some(&outside), true, ["", "deregister"]),
            (None, Some(&outside), false, ["register register", ""]),
        ] {
            let verbs = requests(their, our, is_copy).map(|all| {
                all.iter()
                    .map(|(path, _)| path.rsplit('/').next().unwrap())
                    .collect::<Vec<_>>()
                    .join(" ")
            });
            assert_eq!(verbs, expected, "{their:?} {our:?}");
        }
    }
}
