//! Tests that the discovery chain graph is consistent with the plans of weft's proxies.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::chain::resolver;

/// Split weights of a route, keyed by the split's targets in failover order.
type Shares = BTreeMap<Vec<String>, u32>;

const SERVICES: [&str; 4] = ["a", "b", "c", "d"];

/// Generates valid config entries from the bytes in `choices`. A service only references itself and later services.
fn entries(choices: &[u8]) -> Vec<Value> {
    let mut choices = choices.iter().copied();
    let mut choose = |count: usize| usize::from(choices.next().unwrap_or_default()) % count;
    let mut entries =
        vec![json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})];
    for (at, name) in SERVICES.iter().enumerate() {
        let next = SERVICES.get(at + 1 + choose(2));
        let mut has_subsets = false;
        let mut resolver = json!({"Kind": "service-resolver", "Name": name});
        match (choose(4), next) {
            (0, _) | (3, None) => {}
            (3, Some(next)) => resolver["Redirect"] = json!({"Service": next}),
            (kind, next) => {
                has_subsets = true;
                resolver["Subsets"] = json!({"v1": {}, "v2": {"OnlyPassing": true}});
                resolver["DefaultSubset"] = json!(["", "v1"][choose(2)]);
                let mut targets = vec![json!({"ServiceSubset": "v2"})];
                targets.extend(next.map(|next| json!({"Service": next})));
                if kind == 2 {
                    resolver["Failover"] = json!({"*": {"Targets": targets}});
                }
            }
        }
        entries.push(resolver);
        let other = match (choose(3), next) {
            (1, Some(next)) => json!({"Service": next}),
            (2, _) if has_subsets => json!({"ServiceSubset": "v2"}),
            _ => continue,
        };
        let weight = 10 * (1 + choose(9));
        let mut splits = [json!({"Weight": 100 - weight}), other];
        splits[1]["Weight"] = json!(weight);
        entries.push(json!({"Kind": "service-splitter", "Name": name, "Splits": splits}));
    }
    if choose(2) == 1 {
        let route = |service: &&str| json!({"Match": {"HTTP": {"PathPrefix": format!("/{service}")}}, "Destination": {"Service": service}});
        let routes: Vec<Value> = SERVICES.iter().map(route).collect();
        entries.push(json!({"Kind": "service-router", "Name": "a", "Routes": routes}));
    }
    entries
}

/// Returns the routes of service `a` as resolved for weft's proxies.
fn planned(fetch: &mut ChainEntryReader<'_>) -> Vec<Shares> {
    let chain = resolver::resolve("a", "http", "dc1", fetch);
    assert_eq!(chain.problems, []);
    let targets = |branch: usize| {
        let targets = chain.branches[branch].targets.iter();
        let names = targets.map(|target| format!("{}/{}", target.service, target.subset));
        names.collect::<Vec<_>>()
    };
    let routes = chain.routes.iter().map(|route| {
        let mut shares = Shares::new();
        for split in &route.splits {
            *shares.entry(targets(split.branch)).or_default() += split.weight;
        }
        shares
    });
    let routes: Vec<Shares> = routes.collect();
    if routes.is_empty() {
        vec![Shares::from([(targets(0), 10_000)])]
    } else {
        routes
    }
}

/// Returns the routes described by the graph, in the same form as `planned`.
fn graph_routes(graph: &ChainGraph) -> Vec<Shares> {
    let targets = |node: &str| {
        let ChainNode::Resolver(resolver) = &graph.nodes[node] else {
            panic!("{node} is no resolver");
        };
        let ids = [&resolver.target].into_iter().chain(&resolver.failover);
        let targets = ids.map(|id| &graph.targets[id]);
        let names = targets.map(|target| format!("{}/{}", target.service, target.service_subset));
        names.collect::<Vec<_>>()
    };
    let shares = |node: &String| match &graph.nodes[node] {
        ChainNode::Splitter(splits, _) => {
            let mut shares = Shares::new();
            for split in splits {
                *shares.entry(targets(&split.next)).or_default() += split.weight;
            }
            shares
        }
        _ => Shares::from([(targets(node), 10_000)]),
    };
    match &graph.nodes[&graph.start] {
        ChainNode::Router(routes) => routes.iter().map(|route| shares(&route.next)).collect(),
        _ => vec![shares(&graph.start)],
    }
}

proptest! {
    #[test]
    fn graph_has_same_routes_as_proxy_plan(choices in prop::collection::vec(any::<u8>(), 32)) {
        let entries = entries(&choices);
        let parsed: Vec<_> = entries
            .iter()
            .map(|entry| Arc::new(ParsedConfigEntry::parse(entry).unwrap()))
            .collect();
        let mut fetch = |kind: Kind, name: &str| {
            let found = parsed.iter().find(|entry| entry.kind == kind && entry.name == name);
            found.cloned()
        };
        let request = ChainRequest {
            service: "a",
            datacenter: "dc1",
            trust_domain: &TrustDomain::parse("1.consul").unwrap(),
            overrides: &ChainOverrides::default(),
        };
        let graph = compile_chain(&request, &mut fetch).unwrap();
        let planned = planned(&mut |kind, name| Some(fetch(kind, name)));
        prop_assert_eq!(graph_routes(&graph), planned, "{}", json!(entries));
    }
}
