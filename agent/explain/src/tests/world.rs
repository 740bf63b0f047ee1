//! Test fixture for a small, healthy mesh. `web` on `n1` calls `db` on `n2`, and `spare` on `n3` is idle. Each service
//! has a sidecar.

use serde_json::{Value, json};
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{CLUSTER_VERSION_MAX, Catalog, CatalogState, ReadTrace, StateReader};
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::service_name::{ServiceName, key_in, parse_namespace};
use weft_proto::v1::{self, peering_command::Change, stamped::Command};

use crate::{CallFacts, CalledPort, ClusterFacts, Explanation, explain_call};

pub(super) const NOW_MILLIS: u64 = 1_800_000_007_000;
const STEP_MILLIS: u64 = 15_000;
/// An index higher than any index in the test catalog.
const NEWEST: u64 = 100_000;

pub(super) struct TestWorld {
    services: Vec<(&'static str, v1::Service)>,
    checks: Vec<v1::Check>,
    entries: Vec<Value>,
    /// Nodes without services.
    pub(super) nodes: Vec<v1::Node>,
    /// Peering changes, which are applied after all other commands.
    pub(super) peerings: Vec<Change>,
    pub(super) observations: v1::ObserveReply,
    pub(super) denies: bool,
    pub(super) has_leader: bool,
    /// Time of the last configuration change for these services, in Unix milliseconds.
    pub(super) changed_millis: u64,
    pub(super) caller: &'static str,
    pub(super) destination: &'static str,
    pub(super) port: Option<CalledPort>,
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) headers: Vec<(String, String)>,
    /// Catalog changes, newest first.
    pub(super) changes: Vec<std::sync::Arc<weft_cluster::CatalogChange>>,
}

fn is_shown(_name: &str) -> bool {
    true
}

impl TestWorld {
    pub(super) fn healthy() -> Self {
        let mut world = Self {
            services: Vec::new(),
            checks: Vec::new(),
            entries: Vec::new(),
            nodes: Vec::new(),
            peerings: Vec::new(),
            observations: v1::ObserveReply {
                now_millis: NOW_MILLIS,
                ..v1::ObserveReply::default()
            },
            denies: false,
            has_leader: true,
            changed_millis: 0,
            caller: "web",
            destination: "db",
            port: None,
            method: "",
            path: "",
            headers: Vec::new(),
            changes: Vec::new(),
        };
        let to_db = json!([{"DestinationName": "db", "LocalBindPort": 5000}]);
        world.register("n1", "web", to_db);
        world.register("n2", "db", json!([]));
        world.register("n3", "spare", json!([]));
        world
    }

    /// Registers a service and its sidecar on `node`. `name` is a service key, such as `shop/web`.
    pub(super) fn register(&mut self, node: &'static str, name: &str, upstreams: Value) {
        let own = ServiceName::parse(name);
        let service = v1::Service {
            namespace: parse_namespace(own.namespace()).unwrap(),
            id: name.to_owned(),
            name: name.to_owned(),
            port: 9_090,
            tags: vec!["v1".to_owned()],
            meta: [("version".to_owned(), "v1".to_owned())].into(),
            ..v1::Service::default()
        };
        let proxy = json!({"DestinationServiceName": name, "DestinationServiceID": name,
            "LocalServiceAddress": "127.0.0.1", "LocalServicePort": 9_090, "Upstreams": upstreams});
        let sidecar = v1::Service {
            id: format!("{name}-proxy"),
            name: format!("{name}-sidecar-proxy"),
            kind: "connect-proxy".to_owned(),
            port: 21_000,
            proxy_json: proxy.to_string(),
            ..service.clone()
        };
        let check = |id: String, service: &str, kind: &str| v1::Check {
            node: node.to_owned(),
            name: format!("{name} port"),
            status: "passing".to_owned(),
            output: "TCP connect 127.0.0.1:9090: Success".to_owned(),
            service_id: service.to_owned(),
            r#type: kind.to_owned(),
            interval: "10s".to_owned(),
            id,
            ..v1::Check::default()
        };
        self.checks.extend([
            check("serfHealth".to_owned(), "", ""),
            check(
                key_in(own.namespace(), &format!("check:{}", own.name())),
                name,
                "tcp",
            ),
            check(
                key_in(own.namespace(), &format!("alias:{}", own.name())),
                &sidecar.id,
                "alias",
            ),
        ]);
        let observed = v1::ObservedProxy {
            id: sidecar.id.clone(),
            service: name.to_owned(),
            listen: "0.0.0.0:21000".to_owned(),
            wanted_index: NEWEST,
            applied_index: NEWEST,
            has_intentions: true,
            leaf_not_after: i64::try_from(NOW_MILLIS / 1_000).unwrap() + 3_600,
            ..v1::ObservedProxy::default()
        };
        self.observations.reports.push(v1::NodeReport {
            node_name: node.to_owned(),
            version: "0.1.0".to_owned(),
            proxies: vec![observed],
            server_time_millis: NOW_MILLIS,
            ..v1::NodeReport::default()
        });
        self.services.extend([(node, service), (node, sidecar)]);
    }

    pub(super) fn entry(&mut self, entry: Value) {
        self.entries.push(entry);
    }

    pub(super) fn service(&mut self, id: &str) -> &mut v1::Service {
        let mut services = self.services.iter_mut();
        let (_, service) = services.find(|(_, service)| service.id == id).unwrap();
        service
    }

    /// Sets a field in the registration of a proxy.
    pub(super) fn proxy(&mut self, id: &str, field: &str, content: Value) {
        let service = self.service(id);
        let mut proxy: Value = serde_json::from_str(&service.proxy_json).unwrap();
        proxy[field] = content;
        service.proxy_json = proxy.to_string();
    }

    /// Sets a field of the upstream from `web` to `db`.
    pub(super) fn upstream(&mut self, field: &str, content: Value) {
        let mut upstream = json!({"DestinationName": "db", "LocalBindPort": 5000});
        upstream[field] = content;
        self.proxy("web-proxy", "Upstreams", json!([upstream]));
    }

    /// Removes a service or proxy from the catalog and from the agents' reports.
    pub(super) fn remove(&mut self, id: &str) {
        self.services.retain(|(_, service)| service.id != id);
        self.checks.retain(|check| check.service_id != id);
        self.remove_reported_proxy(id);
    }

    /// Removes a service and its proxy from the catalog, but keeps the proxy in its agent's report.
    pub(super) fn unregister(&mut self, id: &str) {
        let ids = [id.to_owned(), format!("{id}-proxy")];
        self.services
            .retain(|(_, service)| !ids.contains(&service.id));
        self.checks.retain(|check| !ids.contains(&check.service_id));
    }

    /// Adds a second instance of a service on the same node, with a sidecar.
    pub(super) fn second_instance(&mut self, service: &'static str) {
        let ids = [service.to_owned(), format!("{service}-proxy")];
        let both = self.services.iter();
        let both = both.filter(|(_, one)| ids.contains(&one.id)).cloned();
        let both: Vec<(&'static str, v1::Service)> = both.collect();
        for (node, mut one) in both {
            one.id = one.id.replace(service, &format!("{service}-2"));
            let proxy = one.proxy_json.replace(
                &format!(r#""DestinationServiceID":"{service}""#),
                &format!(r#""DestinationServiceID":"{service}-2""#),
            );
            one.proxy_json = proxy;
            self.services.push((node, one));
        }
        let observed = self.observed(&ids[1]).clone();
        let mut reports = self.observations.reports.iter_mut();
        let report = reports.find(|report| report.proxies.contains(&observed));
        report.unwrap().proxies.push(v1::ObservedProxy {
            id: format!("{service}-2-proxy"),
            ..observed
        });
    }

    /// Adds an instance of a service on another node, with a sidecar and without checks.
    pub(super) fn copy_to(&mut self, node: &'static str, service: &str) {
        let proxy = format!("{service}-proxy");
        let copies = [service, &proxy].map(|id| (node, self.service(id).clone()));
        self.services.extend(copies);
        let observed = self.observed(&proxy).clone();
        let mut reports = self.observations.reports.iter_mut();
        let report = reports.find(|report| report.node_name == node);
        report.unwrap().proxies.push(observed);
    }

    /// Sets the health of a service, which its proxy mirrors.
    pub(super) fn check(&mut self, service: &str, status: &str, output: &str) -> &mut v1::Check {
        let ids = [format!("alias:{service}"), format!("check:{service}")];
        for check in &mut self.checks {
            if ids.contains(&check.id) {
                status.clone_into(&mut check.status);
                output.clone_into(&mut check.output);
            }
        }
        let mut checks = self.checks.iter_mut();
        checks.find(|check| check.id == ids[1]).unwrap()
    }

    /// Adds a critical check indicating that the sidecar's port does not accept connections.
    pub(super) fn fail_sidecar_port_check(&mut self, id: &str) {
        let mut services = self.services.iter();
        let (node, _) = services.find(|(_, service)| service.id == id).unwrap();
        self.checks.push(v1::Check {
            node: (*node).to_owned(),
            id: format!("listening:{id}"),
            name: "Connect Sidecar Listening".to_owned(),
            status: "critical".to_owned(),
            service_id: id.to_owned(),
            ..v1::Check::default()
        });
    }

    /// Makes a check of a node critical.
    pub(super) fn node_check(&mut self, node: &str, id: &str) {
        self.checks
            .retain(|check| check.node != node || check.id != id);
        self.checks.push(v1::Check {
            node: node.to_owned(),
            id: id.to_owned(),
            status: "critical".to_owned(),
            ..v1::Check::default()
        });
    }

    /// Removes the report of the agent on `node`.
    pub(super) fn remove_report(&mut self, node: &str) {
        let reports = &mut self.observations.reports;
        reports.retain(|report| report.node_name != node);
    }

    /// Removes proxy `id` from its agent's report.
    pub(super) fn remove_reported_proxy(&mut self, id: &str) {
        for report in &mut self.observations.reports {
            report.proxies.retain(|proxy| proxy.id != id);
        }
    }

    pub(super) fn observed(&mut self, id: &str) -> &mut v1::ObservedProxy {
        let reports = self.observations.reports.iter_mut();
        let mut proxies = reports.flat_map(|report| &mut report.proxies);
        proxies.find(|proxy| proxy.id == id).unwrap()
    }

    /// Adds a critical problem to the report of proxy `id`.
    pub(super) fn problem(&mut self, id: &str, reason: &str, detail: &str) {
        self.observed(id).problems.push(v1::ObservedProblem {
            reason: reason.to_owned(),
            detail: detail.to_owned(),
            severity: "critical".to_owned(),
        });
    }

    /// Adds a diagnostic finding to the report of `node`.
    pub(super) fn finding(&mut self, node: &str, id: &str, detail: &str) {
        let mut reports = self.observations.reports.iter_mut();
        let report = reports.find(|report| report.node_name == node).unwrap();
        report.findings.push(v1::ObservedFinding {
            id: id.to_owned(),
            detail: detail.to_owned(),
            ..v1::ObservedFinding::default()
        });
    }

    /// Records a call from `web` to `db` that just failed, as reported by `proxy`.
    pub(super) fn fails(&mut self, proxy: &str, reason: &str) -> &mut v1::ObservedRequest {
        let is_outbound = proxy == "web-proxy";
        let report = &mut self.observations.reports[usize::from(!is_outbound)];
        report.refusals.push(v1::ObservedRequest {
            number: 1,
            began_millis: NOW_MILLIS - 1_000,
            outbound: is_outbound,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            instance: proxy.to_owned(),
            status: 503,
            reason: reason.to_owned(),
            took_micros: 5_000,
            request_id: "r1".to_owned(),
            ..v1::ObservedRequest::default()
        });
        report.refusals.last_mut().unwrap()
    }

    /// Records calls from `web` to `db` in the time step `steps_ago` steps before the current step.
    pub(super) fn traffic(&mut self, steps_ago: u64, requests: u64, failures: u64) {
        let counts = v1::CallCounts {
            requests,
            failures,
            ..v1::CallCounts::default()
        };
        self.observations.calls.push(v1::CallSeries {
            source: "web".to_owned(),
            destination: "db".to_owned(),
            outbound: true,
            steps: vec![v1::StepCounts {
                number: NOW_MILLIS / STEP_MILLIS - steps_ago,
                counts: Some(counts),
            }],
            ..v1::CallSeries::default()
        });
    }

    /// Records ten successful calls from `web` to `db`, the last of which ended `ago` milliseconds ago.
    pub(super) fn succeeds(&mut self, ago: u64) {
        self.traffic(
            NOW_MILLIS / STEP_MILLIS - (NOW_MILLIS - ago) / STEP_MILLIS,
            10,
            0,
        );
        let step = &mut self.observations.calls.last_mut().unwrap().steps[0];
        step.counts.as_mut().unwrap().last_success_millis = NOW_MILLIS - ago;
    }

    /// Asserts that the call has the given verdict and that its summary contains `words`.
    #[track_caller]
    pub(super) fn expect(&self, verdict: crate::ExplainVerdict, words: &str) -> Explanation {
        let found = self.explain_call();
        assert!(
            found.verdict == verdict && found.summary.contains(words),
            "{found:#?}"
        );
        found
    }

    fn commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        let version = Command::ClusterVersion(v1::ClusterVersion {
            version: CLUSTER_VERSION_MAX,
        });
        let mut services = self.services.iter();
        if let Some((_, service)) = services.find(|(_, service)| !service.namespace.is_empty()) {
            let namespace = v1::NamespaceCommand {
                verb: v1::NamespaceVerb::Set.into(),
                namespace: Some(v1::Namespace {
                    name: service.namespace.clone(),
                    ..v1::Namespace::default()
                }),
            };
            commands.extend([version.clone(), Command::Namespace(namespace)]);
        }
        for (node, service) in &self.services {
            let checks = self.checks.iter().filter(|check| {
                check.node == *node
                    && (check.service_id.is_empty() || check.service_id == service.id)
            });
            commands.push(Command::Register(v1::Register {
                node: Some(v1::Node {
                    name: (*node).to_owned(),
                    address: node.replace('n', "10.0.0."),
                    ..v1::Node::default()
                }),
                service: Some(service.clone()),
                checks: checks.cloned().collect(),
                ..v1::Register::default()
            }));
        }
        commands.extend(self.nodes.iter().map(|node| {
            Command::Register(v1::Register {
                node: Some(node.clone()),
                ..v1::Register::default()
            })
        }));
        for entry in &self.entries {
            let entry = ParsedConfigEntry::parse(entry).unwrap();
            commands.push(Command::ConfigEntry(v1::ConfigEntryCommand {
                verb: v1::ConfigEntryVerb::Set.into(),
                entry: Some(entry.row()),
            }));
        }
        commands.push(version);
        let peerings = self.peerings.iter().cloned().map(|change| {
            Command::Peering(v1::PeeringCommand {
                change: Some(change),
                ..v1::PeeringCommand::default()
            })
        });
        commands.extend(peerings);
        commands
    }

    fn state(&self) -> CatalogState {
        let mut catalog = Catalog::new();
        for (index, command) in (1..).zip(self.commands()) {
            let stamped = v1::Stamped {
                command: Some(command),
                ..v1::Stamped::default()
            };
            let outcome = catalog.apply(LogIndex(index), &stamped).unwrap();
            let is_refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
            assert!(!is_refused, "{outcome:?}");
        }
        catalog.state().clone()
    }

    fn facts<'a>(&'a self, reader: StateReader<'a>) -> ClusterFacts<'a> {
        ClusterFacts {
            reader,
            datacenter: "dc1",
            default_policy: if self.denies {
                DefaultPolicy::Deny
            } else {
                DefaultPolicy::Allow
            },
            has_leader: self.has_leader,
            now: UnixMillis(NOW_MILLIS),
            changed_millis: self.changed_millis,
            changes: &self.changes,
            observations: &self.observations,
            traffic_findings: &[],
            shows_service: &is_shown,
            shows_node: &is_shown,
        }
    }

    pub(super) fn with_facts<T>(&self, run: impl FnOnce(&ClusterFacts<'_>) -> T) -> T {
        let state = self.state();
        let trace = ReadTrace::off();
        run(&self.facts(state.read(&trace)))
    }

    pub(super) fn explain_call(&self) -> Explanation {
        self.with_facts(|cluster| {
            explain_call(&CallFacts {
                cluster: *cluster,
                caller: self.caller,
                destination: self.destination,
                port: self.port.as_ref(),
                method: self.method,
                path: self.path,
                headers: &self.headers,
            })
        })
    }
}
