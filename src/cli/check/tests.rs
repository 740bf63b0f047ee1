//! Tests that each simulated fault triggers exactly the corresponding `-pre` check.

use super::preflight;

#[test]
fn each_preflight_fault_triggers_only_matching_check() {
    type Fault = (&'static str, fn(&mut preflight::PreflightFacts));
    let healthy = preflight::PreflightFacts {
        config: Some(Ok(())),
        ports: vec![("tcp 127.0.0.1:8500".into(), None)],
        data_dir: Some(("/var/lib/weft".into(), None)),
        free_bytes: Some(2 << 30),
        files_max: Some(65_536),
        joins: vec![("s1".into(), None)],
        ..preflight::PreflightFacts::default()
    };
    let triggered_checks = |facts: &preflight::PreflightFacts| -> Vec<&'static str> {
        let checks = preflight::CHECKS.iter();
        let triggered_checks = checks.filter(|check| !check.verdict(facts).problems().is_empty());
        triggered_checks.map(|check| check.id).collect()
    };
    assert_eq!(triggered_checks(&healthy), [""; 0]);
    let faults: [Fault; 7] = [
        ("pre.config", |facts| facts.config = Some(Err("bad".into()))),
        ("pre.exposed", |facts| facts.exposed.push("gossip".into())),
        ("pre.ports", |facts| facts.ports[0].1 = Some("taken".into())),
        ("pre.data_dir", |facts| {
            facts.data_dir = Some(("/x".into(), Some("denied".into())));
        }),
        ("pre.disk", |facts| facts.free_bytes = Some(1)),
        ("pre.files", |facts| facts.files_max = Some(1_024)),
        ("pre.join", |facts| {
            facts.joins[0].1 = Some("refused".into())
        }),
    ];
    assert_eq!(faults.len(), preflight::CHECKS.len());
    for (id, inject_fault) in faults {
        let mut facts = healthy.clone();
        inject_fault(&mut facts);
        assert_eq!(triggered_checks(&facts), [id]);
    }
}
