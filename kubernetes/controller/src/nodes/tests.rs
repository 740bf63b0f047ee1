use std::sync::Arc;

use serde_json::Value;

use super::marks::{AVOID_TAINT, MarkChanges, STARTUP_TAINT, changes};
use super::*;
use crate::plan::tests::{TestCluster, object};

/// weft is ready on `n1`, and not on `n2`.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.options.hold_pods = true;
    cluster.pod(
        "weft/proxy",
        "proxy",
        json!({"labels": {NAME_LABEL: PROXY}}),
    );
    cluster
}

fn refused(path: &str, labels: Value) -> Arc<WatchedPod> {
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "SchedulerError"});
    object(
        path,
        json!({"metadata": {"labels": labels}, "status": {"conditions": [condition]}}),
    )
}

fn node_changes(cluster: &TestCluster) -> Vec<(&str, NodeMark)> {
    changes(&cluster.objects, &cluster.options)
        .nodes
        .into_iter()
        .collect()
}

#[test]
fn only_a_ready_proxy_of_weft_makes_its_node_ready() {
    assert_eq!(node_changes(&cluster()), [("n1", NodeMark::Ready)]);
    let faults: [fn(&mut WatchedPod); 3] = [
        |pod| pod.status.conditions.clear(),
        |pod| pod.metadata.namespace = "plain".to_owned(),
        |pod| pod.metadata.deletion_timestamp = Some(String::new()),
    ];
    for fault in faults {
        let mut cluster = cluster();
        cluster.objects.nodes[0] =
            object("n1", json!({"metadata": {"labels": {READY_LABEL: "true"}}}));
        assert_eq!(node_changes(&cluster), []);
        fault(Arc::make_mut(&mut cluster.objects.pods[0]));
        assert_eq!(node_changes(&cluster), [("n1", NodeMark::Unmarked)]);
    }
}

#[test]
fn the_proxy_of_an_earlier_node_with_the_name_does_not_count() {
    let mut cluster = cluster();
    cluster.objects.nodes[0] = object(
        "n1",
        json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    assert_eq!(node_changes(&cluster), []);
    assert_eq!(
        changes(&cluster.objects, &cluster.options).stale_proxies,
        ["proxy"]
    );
}

#[test]
fn a_node_is_avoided_only_while_a_pod_of_the_mesh_is_refused() {
    let mut cluster = cluster();
    cluster.objects.pods.push(refused("plain/a", json!({})));
    assert_eq!(node_changes(&cluster).len(), 1);
    cluster.objects.pods.push(refused("shop/a", json!({})));
    assert_eq!(node_changes(&cluster)[1], ("n2", NodeMark::Avoided));
    cluster.options.hold_pods = false;
    let only_ready = MarkChanges {
        nodes: [("n1", NodeMark::Ready)].into(),
        ..MarkChanges::default()
    };
    assert_eq!(changes(&cluster.objects, &cluster.options), only_ready);
}

#[test]
fn the_taints_of_others_stay() {
    let given: Vec<_> =
        serde_json::from_value(json!([{"key": "gpu"}, {"key": STARTUP_TAINT}])).unwrap();
    let avoided = NodeMark::Avoided.taints(&given);
    assert_eq!(avoided[2].key, AVOID_TAINT);
    assert_eq!(NodeMark::Avoided.taints(&avoided), avoided);
    assert_eq!(NodeMark::Unmarked.taints(&avoided), given);
    assert_eq!(NodeMark::Ready.taints(&avoided), given[..1]);
}

#[test]
fn a_namespace_holds_its_pods_except_those_outside_the_mesh() {
    let mut cluster = cluster();
    cluster.objects.pods.extend([
        refused("shop/in", json!({})),
        refused("shop/out", json!({"weft/mesh": "disabled"})),
        refused("plain/out", json!({})),
    ]);
    let held = |uids: Option<&str>| NamespaceMark {
        holds_pods: true,
        exempt_pods: uids.map(str::to_owned),
    };
    assert_eq!(
        changes(&cluster.objects, &cluster.options).namespaces,
        [("mail", held(None)), ("shop", held(Some("shop-out")))].into()
    );
    cluster
        .objects
        .pods
        .push(refused("plain/in", json!({"weft/mesh": "misspelt"})));
    assert_eq!(
        changes(&cluster.objects, &cluster.options).namespaces["plain"],
        held(Some("plain-out"))
    );
    cluster.objects.nodes.pop();
    assert_eq!(
        changes(&cluster.objects, &cluster.options).namespaces["plain"],
        held(None)
    );
}

#[test]
fn a_running_pod_of_the_mesh_without_a_proxy_is_reported() {
    let mut cluster = cluster();
    cluster.pod("plain/a", "a", json!({}));
    cluster.pod("shop/a", "a", json!({}));
    for (started, warnings) in [(1, 0), (2, 1), (0, 0)] {
        Arc::make_mut(&mut cluster.objects.pods[started])
            .status
            .phase = "Running".to_owned();
        assert_eq!(
            open_pods::unprotected(&cluster.objects, &cluster.options).len(),
            warnings
        );
    }
}

#[test]
fn an_agent_reports_late_captures_only_for_its_own_node() {
    let mut cluster = cluster();
    cluster.pod("shop/a", "a", json!({}));
    for (node, warnings) in [("n1", 1), ("n2", 0)] {
        let late = [(node, ["shop-a".to_owned()].into())].into();
        assert_eq!(
            open_pods::captured_late(&cluster.objects, &late).len(),
            warnings
        );
    }
}
