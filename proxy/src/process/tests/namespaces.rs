//! Tests how a process without namespace support decodes a snapshot that uses namespaces.

use serde_json::{Value, json};
use weft_catalog::intention::CallingService;

use super::*;

fn entry(namespace: &str, name: &str, sources: &Value) -> Option<Arc<ParsedConfigEntry>> {
    let entry = json!({"Kind": "service-intentions", "Namespace": namespace, "Name": name, "Sources": sources});
    Some(Arc::new(ParsedConfigEntry::parse(&entry).unwrap()))
}

/// Applies `change` to the test snapshot, then decodes the result without the fields that older versions ignore.
fn as_older(change: impl FnOnce(&mut ServicePlan)) -> ProxySnapshot {
    let mut whole = snapshot();
    change(Arc::make_mut(&mut whole.services[0]));
    Arc::make_mut(whole.trust.as_mut().unwrap())
        .cut_offs
        .push((of_shop(), UnixMillis(1)));
    assert_eq!(ProxySnapshot::decode(&whole.encode()).unwrap(), whole);
    let mut message = crate::control::SnapshotMessage::from(&whole);
    message
        .trust
        .as_mut()
        .unwrap()
        .namespaced_revocations
        .clear();
    let service = &mut message.services[0];
    service.namespaced_leaf = None;
    service.inbound.as_mut().unwrap().namespaced_intentions = None;
    let branches = service.upstreams.iter_mut().flat_map(|upstream| {
        upstream
            .branches
            .iter_mut()
            .chain(&mut upstream.guarded_branches)
    });
    for target in branches.flat_map(|branch| &mut branch.targets) {
        target.namespaced_expected.clear();
    }
    assert!(!format!("{message:?}").contains("/ns/shop/"));
    ProxySnapshot::try_from(message).unwrap()
}

fn of_shop() -> SpiffeId {
    SpiffeId::parse("spiffe://1.consul/ns/shop/dc/dc1/svc/db").unwrap()
}

#[test]
fn namespaced_identities_are_hidden_from_older_processes() {
    let older = as_older(|plan| {
        plan.leaf.as_mut().unwrap().spiffe = of_shop();
        plan.upstreams[0].branches[0].targets[0].expected = vec![of_shop()];
    });
    assert!(older.services[0].leaf.is_none());
}

#[test]
fn intentions_are_not_more_permissive_in_older_processes() {
    let closed = json!([{"Namespace": "*", "Name": "*", "Action": "deny"},
        {"Namespace": "shop", "Name": "*", "Action": "allow"}, {"Name": "api", "Action": "allow"}]);
    for (entries, expected) in [
        (
            [entry("", "db", &closed), None, None],
            ["intention.deny", "intention.allow"],
        ),
        (
            [None, None, entry("*", "*", &closed)],
            ["intention.unknown"; 2],
        ),
    ] {
        let older = as_older(|plan| plan.inbound.as_mut().unwrap().intentions.entries = entries);
        let intentions = &older.services[0].inbound.as_ref().unwrap().intentions;
        assert!(
            intentions
                .entries()
                .iter()
                .flatten()
                .all(|entry| !entry.json().contains('/'))
        );
        let reason = |caller| intentions.decide(CallingService::local(caller)).reason;
        assert_eq!(["web", "api"].map(reason), expected);
    }
}
