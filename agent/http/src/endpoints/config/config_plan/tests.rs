//! Tests that dry-run plans match the effect of actually applying the change.

use proptest::prelude::*;
use serde_json::{Value, json};
use weft_catalog::Catalog;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::ids::LogIndex;

use super::*;

const SERVICES: [&str; 4] = ["a", "b", "c", "d"];
/// The test services and their upstreams.
const UPSTREAMS: [(&str, &[&str]); 4] = [("a", &["b", "c"]), ("b", &["c"]), ("c", &[]), ("d", &[])];

/// Test catalog that applies commands in the same way as a server.
struct PlannedCatalog {
    catalog: Catalog,
    log_index: u64,
}

impl PlannedCatalog {
    /// Creates a catalog in which each service has one instance and a sidecar proxy.
    fn new() -> Self {
        let mut planned = Self {
            catalog: Catalog::new(),
            log_index: 0,
        };
        for (service, upstreams) in UPSTREAMS {
            let upstreams: Vec<Value> = upstreams
                .iter()
                .map(|name| json!({"DestinationName": name, "LocalBindPort": 9_000}))
                .collect();
            let proxy = json!({"DestinationServiceName": service, "Upstreams": upstreams});
            let instance = v1::Service {
                id: service.to_owned(),
                name: service.to_owned(),
                port: 80,
                ..v1::Service::default()
            };
            planned.register(instance.clone());
            planned.register(v1::Service {
                id: format!("{service}-proxy"),
                name: format!("{service}-proxy"),
                kind: "connect-proxy".to_owned(),
                port: 21_000,
                proxy_json: proxy.to_string(),
                ..instance
            });
        }
        planned
    }

    fn register(&mut self, service: v1::Service) {
        let node = v1::Node {
            name: "n1".to_owned(),
            address: "10.0.0.1".to_owned(),
            ..v1::Node::default()
        };
        let outcome = self.apply(Command::Register(v1::Register {
            node: Some(node),
            service: Some(service),
            ..v1::Register::default()
        }));
        let is_refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
        assert!(!is_refused, "{outcome:?}");
    }

    fn apply(&mut self, command: Command) -> v1::Outcome {
        self.log_index += 1;
        let stamped = v1::Stamped {
            at_millis: 1_000,
            term: 1,
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.catalog
            .apply(LogIndex(self.log_index), &stamped)
            .unwrap()
    }
}

fn service() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&SERVICES[..])
}

fn service_or_any() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["a", "b", "c", "d", "*"][..])
}

/// Generates a `weft-mode` value. Only `audit` has an effect.
fn mode() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["audit", "enforce"][..])
}

/// Generates a random config entry as JSON.
fn entry() -> impl Strategy<Value = Value> {
    let protocol = || prop::sample::select(&["http", "tcp"][..]);
    prop_oneof![
        2 => protocol().prop_map(
            |protocol| json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": protocol}})
        ),
        2 => (service(), protocol()).prop_map(
            |(name, protocol)| json!({"Kind": "service-defaults", "Name": name, "Protocol": protocol})
        ),
        4 => (service(), service(), prop::bool::ANY).prop_map(|(name, to, is_exact)| {
            let test = if is_exact { json!({"PathExact": "/x"}) } else { json!({"PathPrefix": "/x"}) };
            json!({"Kind": "service-router", "Name": name,
                "Routes": [{"Match": {"HTTP": test}, "Destination": {"Service": to, "RequestTimeout": "3s"}}]})
        }),
        4 => (service(), service(), service(), 1..100).prop_map(|(name, to, other, weight)| {
            json!({"Kind": "service-splitter", "Name": name,
                "Splits": [{"Weight": weight, "Service": to}, {"Weight": 100 - weight, "Service": other}]})
        }),
        4 => (service(), service(), prop::bool::ANY).prop_map(|(name, to, redirects)| if redirects { json!({"Kind": "service-resolver", "Name": name, "Redirect": {"Service": to}}) } else { json!({"Kind": "service-resolver", "Name": name, "Failover": {"*": {"Service": to}}}) }),
        6 => (service_or_any(), service_or_any(), prop::bool::ANY, mode()).prop_map(|(name, from, allows, mode)| {
            let action = if allows { "allow" } else { "deny" };
            json!({"Kind": "service-intentions", "Name": name, "Meta": {"weft-mode": mode},
                "Sources": [{"Name": from, "Action": action}]})
        }),
        3 => mode().prop_map(|mode| json!({"Kind": "mesh", "Meta": {"weft-mode": mode}})),
    ]
}

/// Builds a change that writes `entry`, or deletes it if `deletes` is true.
fn planned(entry: &ParsedConfigEntry, deletes: bool) -> PlannedChange {
    PlannedChange {
        kind: entry.kind,
        name: entry.name.clone(),
        entry: (!deletes).then(|| entry.row()),
        expected: None,
        warnings: Vec::new(),
    }
}

fn context() -> PlanContext {
    PlanContext {
        datacenter: "dc1".to_owned(),
        default_policy: DefaultPolicy::Allow,
    }
}

fn routes(state: &CatalogState, service: &str) -> Vec<ChainRoute> {
    let trace = ReadTrace::off();
    summarize_chain(state.read(&trace), service, "dc1").routes
}

/// Returns `"allow"` or `"deny"` for a call. The intentions in these tests have no L7 permissions.
fn decision(state: &CatalogState, source: &str, destination: &str) -> &'static str {
    let trace = ReadTrace::off();
    let caller = CallingService::local(source);
    let reader = state.read(&trace);
    let decided = reader.intention_decision(caller, destination, DefaultPolicy::Allow);
    let is_audited = |kind, name: &str| {
        let entry = reader.config_entry(kind, name).rows;
        entry.is_some_and(|entry| entry.body.meta()["weft-mode"] == "audit")
    };
    let matched = decided.rows.matched;
    let passes = decided.rows.allowed
        || is_audited(Kind::Mesh, "mesh")
        || matched.is_some_and(|rule| is_audited(Kind::ServiceIntentions, &rule.destination));
    if passes { "allow" } else { "deny" }
}

proptest! {
    #[test]
    fn plan_matches_result_of_applying_change(
        changes in prop::collection::vec((entry(), prop::bool::weighted(0.2)), 1..20)
    ) {
        let mut fixture = PlannedCatalog::new();
        let rates = CallRates::from([(("D".to_owned(), "a".to_owned()), 7.0)]);
        for (json, deletes) in changes {
            // Skip invalid entries, such as a service that redirects to itself. They are rejected before planning.
            let Ok(entry) = ParsedConfigEntry::parse(&json) else {
                continue;
            };
            let change = planned(&entry, deletes);
            let command = Command::ConfigEntry(change.command());
            let before = fixture.catalog.state().clone();
            let preview = before.preview(command.clone());
            let outcome = fixture.apply(command);
            let after = match preview {
                Ok(after) => after,
                Err(refusal) => {
                    let expected = v1::outcome::Result::Refusal(refusal);
                    prop_assert_eq!(outcome.result, Some(expected));
                    continue;
                }
            };
            let plan = compare(&before, &after, &[(change.kind, change.name.clone())], &rates, &context());
            prop_assert_eq!(plan.omitted, 0);
            let now = fixture.catalog.state();
            for service in SERVICES {
                let old = routes(&before, service);
                let new = routes(now, service);
                match plan.routes.iter().find(|change| change.service == service) {
                    Some(change) => {
                        prop_assert_eq!((&change.before, &change.after), (&old, &new));
                        prop_assert_ne!(old, new);
                    }
                    None => prop_assert_eq!(old, new, "{} {}", json, service),
                }
            }
            for (source, destination) in [("a", "b"), ("a", "c"), ("b", "c"), ("d", "a")] {
                let old = decision(&before, source, destination);
                let new = decision(now, source, destination);
                let mut decisions = plan.decisions.iter();
                match decisions.find(|one| one.source == source && one.destination == destination) {
                    Some(change) => {
                        prop_assert_eq!((change.before, change.after), (old, new));
                        prop_assert_ne!(old, new);
                    }
                    None => prop_assert_eq!(old, new, "{} {} => {}", json, source, destination),
                }
            }
        }
    }
}

#[test]
fn plan_reports_denied_calls_when_audit_mode_is_disabled() {
    let mut fixture = PlannedCatalog::new();
    let write = |fixture: &mut PlannedCatalog, json: Value| {
        let entry = ParsedConfigEntry::parse(&json).unwrap();
        let before = fixture.catalog.state().clone();
        fixture.apply(Command::ConfigEntry(planned(&entry, false).command()));

        let rates = CallRates::default();
        compare(
            &before,
            fixture.catalog.state(),
            &[(entry.kind, entry.name.clone())],
            &rates,
            &context(),
        )
    };
    let mesh = json!({"Kind": "mesh", "Meta": {"weft-mode": "audit"}});
    assert_eq!(write(&mut fixture, mesh), ConfigPlan::default());
    let deny = json!({"Kind": "service-intentions", "Name": "c", "Sources": [{"Name": "*", "Action": "deny"}]});
    let only_recorded = ConfigPlan {
        is_audited: true,
        ..ConfigPlan::default()
    };
    assert_eq!(write(&mut fixture, deny), only_recorded);
    let mesh = ParsedConfigEntry::parse(&json!({"Kind": "mesh"})).unwrap();
    let deletion = planned(&mesh, true);
    let before = fixture.catalog.state();
    let after = before.preview(Command::ConfigEntry(deletion.command()));
    let rates = CallRates::default();
    let of_mesh = &[(deletion.kind, deletion.name)];
    let plan = compare(before, &after.unwrap(), of_mesh, &rates, &context());
    let decisions = plan.decisions.iter();
    let decisions = decisions.map(|one| (&*one.source, &*one.destination, one.before, one.after));
    let expected = [("a", "c", "allow", "deny"), ("b", "c", "allow", "deny")];
    assert_eq!(decisions.collect::<Vec<_>>(), expected);
}

#[test]
fn known_calls_include_upstreams_and_observed_traffic() {
    let fixture = PlannedCatalog::new();
    let trace = ReadTrace::off();
    let reader = fixture.catalog.state().read(&trace);
    let rates = CallRates::from([
        (("D".to_owned(), "a".to_owned()), 7.0),
        (("a".to_owned(), "b".to_owned()), 2.0),
        ((String::new(), String::new()), 9.0),
    ]);
    let calls = known_calls(reader, &rates);
    let calls: Vec<_> = calls
        .iter()
        .map(|((source, destination), rate)| (source.as_str(), destination.as_str(), *rate))
        .collect();
    assert_eq!(
        calls,
        [
            ("a", "b", 2.0),
            ("a", "c", 0.0),
            ("b", "c", 0.0),
            ("d", "a", 7.0)
        ]
    );
}
