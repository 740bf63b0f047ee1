//! Tests `weft check` on healthy and unhealthy clusters.

use serde_json::Value;
use weft_harness::mesh::{Application, ask, proxy, register};
use weft_harness::{World, output_text};

/// Runs `weft check` against agent `n`. Returns the exit code and the status and ID of each check.
fn checked(world: &World, n: usize, more: &[&str]) -> (Option<i32>, Vec<(String, String)>) {
    let output = world.cli(n, &[&["check", "-o", "json"], more].concat());
    let found: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", output_text(&output)));
    let rows = found["Checks"].as_array().unwrap().iter();
    let text = |row: &Value, name: &str| row[name].as_str().unwrap().to_owned();
    let rows = rows.map(|row| (text(row, "Status"), text(row, "ID")));
    (output.status.code(), rows.collect())
}

fn of<'a>(found: &'a [(String, String)], status: &str) -> Vec<&'a str> {
    let of = found.iter().filter(|(is, _)| is == status);
    of.map(|(_, id)| id.as_str()).collect()
}

/// Checks that warn if the machine that runs the tests is short of a resource, which a test cannot control. The unit
/// tests of `weft-diagnostics` cover their thresholds.
const HOST_RESOURCE_CHECKS: [&str; 3] = ["agent.memory", "agent.disk", "agent.inodes"];

/// Checks that are skipped on a client agent in a single-host cluster without ACLs or encryption.
const SKIPPED_ON_CLIENTS: [&str; 31] = [
    "agent.loopback_services",
    "servers.disk",
    "servers.same_state",
    "servers.slow_disk",
    "servers.slow_network",
    "servers.connections",
    "servers.tombstones",
    "servers.snapshots",
    "gossip.keys",
    "gossip.old_keys",
    "gossip.addresses",
    "acme.certificates",
    "ca.agent",
    "ca.server_renewal",
    "ca.replacement",
    "ca.cluster",
    "ca.files",
    "acl.default_policy",
    "acl.anonymous",
    "acl.expiring_tokens",
    "acl.login_keys",
    "acl.login_namespace",
    "acl.namespace_rules",
    "acl.unknown_tokens",
    "acl.denied",
    "acl.audit_log",
    "acl.own_tokens",
    "dns.recursors",
    "dns.resolver",
    "mesh.grpc_ca",
    "proxies.loopback",
];

#[test]
fn check_command_reports_only_actual_problems() {
    let mut w = World::plain(3).clients(1).start();
    let there = w.at(11);
    let db = Application::start("db", &format!("{}:5432", w.address(11)));
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    let upstream = format!("{}:9191", w.address(11));
    let calls_db = proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    register(
        &there,
        db.address(),
        &proxy("db", 21_000, db.address(), &[]),
    );
    register(&there, web.address(), &calls_db);
    w.until("db to answer web", || ask(&upstream).ok());

    // Server-only checks are skipped on clients and vice versa. A check with a misspelt metric name would also show up
    // as skipped.
    let (code, found) = checked(&w, 11, &["-wait=30s"]);
    assert_eq!(code, Some(0), "{found:?}");
    assert_eq!(of(&found, "critical"), [""; 0]);
    // Expect warnings because no agent has a sealing key. Ignore `calls.*` warnings, because the first calls failed
    // before `db` was discovered.
    let mut warnings = of(&found, "warning");
    warnings.retain(|id| !id.starts_with("calls.") && !HOST_RESOURCE_CHECKS.contains(id));
    assert_eq!(warnings, ["agent.secrets", "others.warnings"]);
    let mut skipped = of(&found, "skipped");
    // Some file systems, such as Btrfs, do not count inodes.
    skipped.retain(|id| *id != "agent.inodes");
    assert_eq!(skipped, SKIPPED_ON_CLIENTS);
    let (code, found) = checked(&w, 1, &["-wait=30s"]);
    assert_eq!(code, Some(0), "{found:?}");
    let skipped = of(&found, "skipped");
    for of_servers in ["servers.disk", "servers.same_state", "servers.connections"] {
        assert!(!skipped.contains(&of_servers), "{skipped:?}");
    }

    let brief = output_text(&w.cli(11, &["check", "-only=agent"]));
    assert!(
        brief.starts_with("WARN  keys and tokens in data_dir"),
        "{brief}"
    );
    let host_warnings = HOST_RESOURCE_CHECKS.iter().filter(|id| brief.contains(*id));
    let summary = format!(" checks, {} warning", 1 + host_warnings.count());
    assert!(brief.contains(&summary), "{brief}");
    let all = output_text(&w.cli(11, &["check", "-only=agent", "-v"]));
    assert!(!brief.contains("  ok  ") && all.contains("  ok  the agent responds: client c11"));

    drop(db);
    let (code, found) = checked(&w, 11, &["-only=mesh"]);
    assert_eq!(
        (code, of(&found, "warning")),
        (Some(0), vec!["mesh.services"])
    );

    w.kill(1);
    w.kill(2);
    w.until("the client to miss its servers", || {
        let (code, found) = checked(&w, 11, &["-only=servers", "-only=views"]);
        let failed = of(&found, "critical");
        let is_named = ["servers.leader", "servers.quorum"]
            .iter()
            .all(|id| failed.contains(id));
        (code == Some(1) && is_named).then_some(())
    });
    let text = output_text(&w.cli(11, &["check", "-only=servers"]));
    assert!(text.contains("FAIL  no leader is known"), "{text}");

    w.kill(11);
    let (code, found) = checked(&w, 11, &["-only=dns"]);
    let failed = of(&found, "critical");
    assert_eq!((code, failed), (Some(1), vec!["agent.answers"]));
    let text = output_text(&w.cli(11, &["check", "-only=sevrers"]));
    assert!(text.contains("no check id begins with"), "{text}");
}
