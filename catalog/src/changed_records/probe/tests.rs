use weft_proto::ids::LogIndex;

use weft_proto::v1::CatalogVerb;

use super::*;
use crate::CLUSTER_VERSION_MAX;

struct ProbeFixture {
    catalog: Catalog,
    log: u64,
}

impl ProbeFixture {
    fn new() -> Self {
        let mut world = Self {
            catalog: Catalog::new(),
            log: 0,
        };
        let version = CLUSTER_VERSION_MAX;
        world.changes(Command::ClusterVersion(v1::ClusterVersion { version }));
        world
    }

    /// Applies a command and returns a one-line description of each resulting change.
    fn changes(&mut self, command: Command) -> Vec<String> {
        self.log += 1;
        let stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        let command = stamped.command.as_ref().unwrap();
        let probe = RecordProbe::new(self.catalog.state(), command);
        self.catalog.apply(LogIndex(self.log), &stamped).unwrap();
        let changes = probe.map(|probe| probe.changes(&mut self.catalog));
        changes.unwrap_or_default().iter().map(line).collect()
    }

    fn register(&mut self, node: &str, id: &str, service: &str, checks: &[&str]) -> Vec<String> {
        self.changes(registration(node, id, service, checks))
    }
}

fn line(change: &RecordChange) -> String {
    fn versions<T>(before: Option<&T>, after: Option<&T>, text: fn(&T) -> &str) -> String {
        let text = |row: Option<&T>| row.map_or("-", text).to_owned();
        format!("{} -> {}", text(before), text(after))
    }
    match change {
        RecordChange::Node { before, after } => {
            let text = versions(before.as_deref(), after.as_deref(), |node| &node.address);
            format!("node {text}")
        }
        RecordChange::Service {
            node,
            before,
            after,
        } => {
            let text = versions(before.as_deref(), after.as_deref(), |service| &service.name);
            format!("service on {node} {text}")
        }
        RecordChange::Check { before, after } => {
            let text = versions(before.as_deref(), after.as_deref(), |check| &check.status);
            format!("check {text}")
        }
        RecordChange::ConfigEntry { before, after } => {
            let text = versions(before.as_deref(), after.as_deref(), |entry| &entry.name);
            format!("config {text}")
        }
        other => format!("{other:?}"),
    }
}

/// Builds a command that registers a node, a service, and one check for each status in `checks`.
fn registration(name: &str, id: &str, service: &str, checks: &[&str]) -> Command {
    let checks = checks.iter().enumerate().map(|(at, status)| v1::Check {
        id: format!("c{at}"),
        status: (*status).to_owned(),
        service_id: service.to_owned(),
        ..v1::Check::default()
    });
    Command::Register(v1::Register {
        node: Some(v1::Node {
            id: id.to_owned(),
            name: name.to_owned(),
            address: format!("address-{id}"),
            ..v1::Node::default()
        }),
        service: Some(v1::Service {
            name: service.to_owned(),
            ..v1::Service::default()
        }),
        checks: checks.collect(),
        ..v1::Register::default()
    })
}

#[test]
fn reregistration_reports_only_modified_records() {
    let mut world = ProbeFixture::new();
    assert_eq!(
        world.register("N1", "a", "web", &["passing", "critical"]),
        [
            "node - -> address-a",
            "service on N1 - -> web",
            "check - -> critical"
        ]
    );
    let again = world.register("N1", "a", "web", &["passing", "critical"]);
    assert_eq!(again, [""; 0], "registered periodically");
    let worse = world.register("N1", "a", "web", &["warning", "critical"]);
    assert_eq!(worse, ["check passing -> warning"]);
    let kv = Command::Kv(v1::KvCommand::default());
    assert!(RecordProbe::new(world.catalog.state(), &kv).is_none());
}

#[test]
fn removing_or_renaming_node_reports_its_services_as_removed() {
    let mut world = ProbeFixture::new();
    world.register("n1", "a", "web", &["critical"]);
    world.register("n1", "a", "db", &[]);
    // Register the same node id under a new name, with one service.
    assert_eq!(
        world.register("n2", "a", "web", &[]),
        [
            "node address-a -> -",
            "node - -> address-a",
            "service on n1 db -> -",
            "service on n1 web -> -",
            "service on n2 - -> web",
        ]
    );
    let node = "N2".to_owned();
    let deregister = v1::Deregister {
        node,
        ..v1::Deregister::default()
    };
    assert_eq!(
        world.changes(Command::Deregister(deregister)),
        ["node address-a -> -", "service on n2 web -> -"]
    );
}

#[test]
fn transaction_reports_changes_only_when_committed() {
    let mut world = ProbeFixture::new();
    world.register("n1", "a", "web", &["passing"]);
    let check = |status: &str| {
        txn_op::Op::Check(v1::CheckOp {
            verb: CatalogVerb::Set.into(),
            check: Some(v1::Check {
                node: "n1".into(),
                id: "c0".into(),
                service_id: "web".into(),
                status: status.into(),
                ..v1::Check::default()
            }),
        })
    };
    let txn = |ops: Vec<txn_op::Op>| {
        let ops = ops.into_iter().map(|op| v1::TxnOp { op: Some(op) });
        Command::Txn(v1::Txn { ops: ops.collect() })
    };
    let changed = world.changes(txn(vec![check("critical")]));
    assert_eq!(changed, ["check passing -> critical"]);
    let refused = world.changes(txn(vec![check("passing"), check("unknown")]));
    assert_eq!(refused, [""; 0]);
    let session = txn_op::Op::Session(v1::SessionOp::default());
    let keys = txn(vec![session]);
    assert!(RecordProbe::new(world.catalog.state(), &keys).is_none());
}

#[test]
fn config_entry_change_contains_old_and_new_version() {
    use v1::ConfigEntryVerb::{Delete, Set};
    let mut world = ProbeFixture::new();
    let mut write = |verb: v1::ConfigEntryVerb, protocol: &str| {
        let json = format!(r#"{{"Kind":"service-defaults","Name":"Web","Protocol":"{protocol}"}}"#);
        world.changes(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: verb.into(),
            entry: Some(v1::ConfigEntry {
                kind: "service-defaults".into(),
                name: "Web".into(),
                json,
                ..v1::ConfigEntry::default()
            }),
        }))
    };
    assert_eq!(write(Set, "http"), ["config - -> Web"]);
    assert_eq!(write(Set, "http"), [""; 0], "the same content");
    assert_eq!(write(Set, "tcp"), ["config Web -> Web"]);
    assert_eq!(write(Delete, ""), ["config Web -> -"]);
}

#[test]
fn deleting_namespace_reports_its_config_entries_as_removed() {
    use v1::NamespaceVerb::{Create, Delete, DeleteWithEntries};
    let mut world = ProbeFixture::new();
    let shop = |verb: v1::NamespaceVerb| {
        Command::Namespace(v1::NamespaceCommand {
            verb: verb.into(),
            namespace: Some(v1::Namespace {
                name: "shop".into(),
                ..v1::Namespace::default()
            }),
        })
    };
    world.changes(shop(Create));
    for namespace in ["", "shop"] {
        let entry = serde_json::json!({"Kind": "service-defaults", "Name": "db"});
        let entry = ParsedConfigEntry::parse_in(namespace, &entry).unwrap();
        world.changes(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Set.into(),
            entry: Some(v1::ConfigEntry {
                kind: "service-defaults".into(),
                name: entry.name.clone(),
                json: entry.json().to_owned(),
                ..v1::ConfigEntry::default()
            }),
        }));
    }
    assert_eq!(world.changes(shop(Delete)), [""; 0], "refused");
    assert_eq!(
        world.changes(shop(DeleteWithEntries)),
        ["config shop/db -> -"]
    );
}

#[test]
fn acl_policy_change_contains_name_but_not_rules() {
    let mut world = ProbeFixture::new();
    let mut change = |op| {
        let op = Some(op);
        world.changes(Command::Acl(v1::AclCommand {
            secret: Default::default(),
            op,
            update: false,
        }))
    };
    let policy = v1::AclPolicy {
        id: "11111111-2222-4333-8444-555555555555".into(),
        name: "kv-read".into(),
        rules: "key_prefix \"\" { policy = \"read\" }".into(),
        ..v1::AclPolicy::default()
    };
    let created = change(Op::PolicySet(policy.clone()));
    assert!(
        created[0].contains("kv-read") && created[0].contains("Created"),
        "{created:?}"
    );
    assert!(!created[0].contains("key_prefix"), "{created:?}");
    assert_eq!(change(Op::PolicySet(policy.clone())), [""; 0], "refused");
    let deleted = change(Op::PolicyDelete(policy.id));
    assert!(
        deleted[0].contains("kv-read") && deleted[0].contains("Deleted"),
        "{deleted:?}"
    );
}

#[test]
fn root_rotation_and_new_cut_offs_are_reported() {
    let row = |root: &str, cut_off: &[&str]| v1::MeshCa {
        roots: vec![v1::MeshRoot {
            id: root.to_owned(),
            active: true,
            ..v1::MeshRoot::default()
        }],
        cut_offs: cut_off
            .iter()
            .map(|id| v1::MeshCutOff {
                spiffe_id: (*id).to_owned(),
                ..v1::MeshCutOff::default()
            })
            .collect(),
        ..v1::MeshCa::default()
    };
    let count = |before: &v1::MeshCa, after: &v1::MeshCa| ca_changes(Some(before), Some(after));
    assert!(count(&row("r1", &[]), &row("r1", &[])).is_empty());
    let rotated = count(&row("r1", &["web"]), &row("r2", &["web", "db"]));
    let [
        RecordChange::CaRoot { before, after },
        RecordChange::CaCutOff { spiffe_id },
    ] = &rotated[..]
    else {
        panic!("{rotated:?}");
    };
    assert_eq!((&**before, &**after, &**spiffe_id), ("r1", "r2", "db"));
}
