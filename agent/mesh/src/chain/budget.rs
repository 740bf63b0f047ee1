//! Limits the size of a discovery chain by estimating how much data is copied while the chain is resolved.
//!
//! Each route holds a copy of its splits, and each split holds a copy of the header changes that it inherits. Without a
//! limit, two small config entries could expand to gigabytes.

use weft_proxy::filter::headers::HeaderChanges;
use weft_proxy::http::route::{HashedPart, RequestHashPolicy};
use weft_proxy::plan::SplitPlan;

use crate::problem::ProxyProblem;

/// Reason ID reported when requests are rejected because the discovery chain is too large.
pub const CHAIN_TOO_LARGE: &str = "proxy.chain_too_large";
/// Maximum size of the discovery chain of a service or of a single gateway rule.
const CHAIN_BYTES_MAX: usize = 32 << 20;

/// Counts the bytes copied while resolving a discovery chain.
#[derive(Debug, Default)]
pub(crate) struct ChainBudget {
    spent_bytes: usize,
}

impl ChainBudget {
    /// Adds `bytes` to the total. Returns `true` if the total is still within the limit.
    pub(crate) fn spend(&mut self, bytes: usize) -> bool {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
        !self.is_exceeded()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.spent_bytes > CHAIN_BYTES_MAX
    }
}

/// Builds the problem reported for a chain that exceeds the size limit. `subject` names the service or gateway rule.
pub(crate) fn too_large(subject: &str) -> ProxyProblem {
    let why = format!(
        "the discovery chain of {subject} is larger than {} MiB, so its requests are refused: use fewer routes, splits, header changes or hash policies",
        CHAIN_BYTES_MAX >> 20
    );
    ProxyProblem::new(CHAIN_TOO_LARGE, why)
}

/// Returns the combined size of the request and response header changes.
pub(crate) fn changes_bytes(request: &HeaderChanges, response: &HeaderChanges) -> usize {
    let texts = [request, response].into_iter().flat_map(|changes| {
        let pairs = changes.set.iter().chain(&changes.add);
        let pairs = pairs.flat_map(|(name, value)| [name, value]);
        pairs.chain(&changes.remove)
    });
    texts.map(|text| size_of::<String>() + text.len()).sum()
}

pub(crate) fn splits_bytes(splits: &[SplitPlan]) -> usize {
    let bytes = |split: &SplitPlan| {
        size_of::<SplitPlan>() + split.label.len() + changes_bytes(&split.request, &split.response)
    };
    splits.iter().map(bytes).sum()
}

pub(crate) fn hash_bytes(policies: &[RequestHashPolicy]) -> usize {
    let texts = policies.iter().map(|policy| match &policy.part {
        HashedPart::Header(name) | HashedPart::Query(name) => name.len(),
        HashedPart::Cookie { name, made } => {
            name.len() + made.as_ref().map_or(0, |made| made.path.len())
        }
        HashedPart::Source => 0,
    });
    size_of_val(policies) + texts.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
    use weft_catalog::gateway::{BoundRule, BoundService};

    use crate::chain::resolver::{DiscoveryChain, resolve, resolve_rules};

    fn reader(
        entries: &[Value],
    ) -> impl FnMut(Kind, &str) -> Option<Option<Arc<ParsedConfigEntry>>> + use<> {
        let parsed = entries
            .iter()
            .map(|entry| ParsedConfigEntry::parse(entry).unwrap());
        let parsed: Vec<Arc<ParsedConfigEntry>> = parsed.map(Arc::new).collect();
        move |kind, name| {
            let mut entries = parsed.iter();
            Some(
                entries
                    .find(|entry| entry.kind == kind && entry.name == name)
                    .cloned(),
            )
        }
    }

    fn chain_of(entries: &[Value]) -> DiscoveryChain {
        resolve("web", "http", "dc1", &mut reader(entries))
    }

    /// Builds a router with `routes` routes. `to` maps a route's index to its destination.
    fn router(routes: usize, to: impl Fn(usize) -> Value) -> Value {
        let routes = (0..routes).map(|number| json!({"Destination": to(number)}));
        json!({"Kind": "service-router", "Name": "web", "Routes": routes.collect::<Vec<_>>()})
    }

    /// Builds a splitter with equal splits to `PREFIX-0`, `PREFIX-1` and so on. `headers` is set on the first split.
    fn splitter(name: &str, prefix: &str, splits: u32, headers: Value) -> Value {
        let split = |number| json!({"Weight": 100.0 / f64::from(splits), "Service": format!("{prefix}-{number}")});
        let mut splits: Vec<Value> = (0..splits).map(split).collect();
        splits[0]["RequestHeaders"] = headers;
        json!({"Kind": "service-splitter", "Name": name, "Splits": splits})
    }

    fn headers(bytes: usize) -> Value {
        json!({"Set": {"x-large": "v".repeat(bytes)}})
    }

    fn resolver(subsets: usize, hash_policies: usize) -> Value {
        let subsets =
            (0..subsets).map(|number| (format!("v{number}"), json!({"OnlyPassing": true})));
        let policies = vec![json!({"SourceIP": true}); hash_policies];
        json!({
            "Kind": "service-resolver", "Name": "web", "Subsets": Value::Object(subsets.collect()),
            "LoadBalancer": {"Policy": "maglev", "HashPolicies": policies},
        })
    }

    #[test]
    fn service_is_unreachable_when_chain_exceeds_size_limit() {
        let large = headers(100_000);
        let to_subset = |number| json!({"ServiceSubset": format!("v{number}")});
        for (what, entries) in [
            (
                "routes and the headers of a split",
                [
                    router(400, |_| json!({})),
                    splitter("web", "db", 1, large.clone()),
                ],
            ),
            (
                "the headers of a route and splits",
                [
                    router(1, |_| json!({"RequestHeaders": large})),
                    splitter("web", "db", 400, Value::Null),
                ],
            ),
            (
                "the headers of a split and splits",
                [
                    splitter("web", "db", 1, large.clone()),
                    splitter("db-0", "api", 400, Value::Null),
                ],
            ),
            (
                "routes and splits",
                [
                    router(400, |_| json!({})),
                    splitter("web", "db", 1_000, Value::Null),
                ],
            ),
            (
                "subsets and hash policies",
                [router(400, to_subset), resolver(400, 2_000)],
            ),
        ] {
            let chain = chain_of(&entries);
            let reasons: Vec<_> = chain.problems.iter().map(|it| it.reason).collect();
            assert_eq!(reasons, ["proxy.chain_too_large"], "{what}");
            assert_eq!(chain.unreachable.as_ref(), chain.problems.first(), "{what}");
            assert!(
                chain.routes.is_empty() && chain.branches.is_empty(),
                "{what}"
            );
        }
    }

    #[test]
    fn oversized_gateway_rule_does_not_affect_other_rules() {
        let entries = [
            splitter("web", "db", 1, headers(100_000)),
            splitter("db-0", "api", 400, Value::Null),
        ];
        let rules = ["shop", "web", "api-0"].map(|name| BoundRule {
            source: format!("the rule for {name}"),
            services: vec![BoundService {
                name: name.into(),
                weight: 1,
                ..BoundService::default()
            }],
            ..BoundRule::default()
        });
        let chain = resolve_rules(&rules, "dc1", &mut reader(&entries));
        let splits = chain.routes.iter().flat_map(|route| &route.splits);
        let targets = splits.map(|split| chain.branches[split.branch].targets.first());
        let services: Vec<_> = targets.map(|target| Some(&*target?.service)).collect();
        assert_eq!(services, [Some("shop"), None, Some("api-0")]);
        assert_eq!(chain.problems, [super::too_large("the rule for web")]);
    }

    #[test]
    fn chain_with_thousands_of_routes_is_within_size_limit() {
        for below in [splitter("web", "db", 10, headers(200)), resolver(1, 2_000)] {
            let chain = chain_of(&[router(5_000, |_| json!({})), below]);
            assert_eq!((chain.routes.len(), chain.problems), (5_001, Vec::new()));
        }
    }
}
