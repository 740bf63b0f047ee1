//! Failover targets for a prepared query that finds no local instances.
//!
//! Determines the order of datacenters and peers, and the view that contains their instances. The caller executes the
//! query.
//!
//! See `Failover` under "Prepared queries" in the Consul HTTP API.

use std::time::Duration;

use weft_catalog::prepared_query::service_key;
use weft_catalog::view::ViewTopic;
use weft_proto::v1::PreparedQuery;

/// Maximum age of a remote datacenter's view for use in failover. An unreachable datacenter would only provide stale
/// instances.
pub const FAILOVER_AGE_MAX: Duration = Duration::from_secs(10);

/// A failover target: a remote datacenter or a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryPlace {
    Datacenter(String),
    Peer(String),
}

/// Returns the failover targets of `query`, in order and without duplicates. `known` lists all remote datacenters,
/// nearest first. Datacenters that are not in `known` are skipped.
pub fn failover_places(query: &PreparedQuery, known: &[String]) -> Vec<QueryPlace> {
    let Some(failover) = &query.failover else {
        return Vec::new();
    };
    let datacenter = |name: &String| {
        known
            .iter()
            .find(|one| one.eq_ignore_ascii_case(name))
            .cloned()
            .map(QueryPlace::Datacenter)
    };
    let nearest = known
        .iter()
        .take(usize::try_from(failover.nearest_n).unwrap_or(usize::MAX));
    let targets = failover
        .targets
        .iter()
        .filter_map(|target| match target.peer.as_str() {
            "" => datacenter(&target.datacenter),
            peer => Some(QueryPlace::Peer(peer.to_owned())),
        });
    let mut order = Vec::new();
    for place in nearest
        .chain(&failover.datacenters)
        .filter_map(datacenter)
        .chain(targets)
    {
        if !order.contains(&place) {
            order.push(place);
        }
    }
    order
}

/// Returns the topic of the view that contains the candidate instances for a rendered query.
#[must_use]
pub fn instances_topic(query: &PreparedQuery) -> ViewTopic {
    if query.connect {
        ViewTopic::connect(service_key(query))
    } else {
        ViewTopic::service(service_key(query))
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::v1::{QueryFailover, QueryTarget};

    use super::*;

    #[test]
    fn failover_targets_are_ordered_nearest_first_without_duplicates() {
        let known = ["near", "mid", "far"].map(str::to_owned);
        let order = |failover: QueryFailover| {
            let query = PreparedQuery {
                failover: Some(failover),
                ..PreparedQuery::default()
            };
            let names = failover_places(&query, &known)
                .into_iter()
                .map(|place| match place {
                    QueryPlace::Datacenter(name) => name,
                    QueryPlace::Peer(name) => format!("peer:{name}"),
                });
            names.collect::<Vec<_>>().join(" ")
        };
        let texts = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let listed = QueryFailover {
            nearest_n: 1,
            datacenters: texts(&["far", "unknown", "Near", "mid"]),
            ..QueryFailover::default()
        };
        assert_eq!(order(listed), "near far mid");
        let target = |datacenter: &str, peer: &str| QueryTarget {
            datacenter: datacenter.to_owned(),
            peer: peer.to_owned(),
        };
        let targets = QueryFailover {
            targets: vec![target("", "east"), target("far", ""), target("near", "")],
            ..QueryFailover::default()
        };
        assert_eq!(order(targets), "peer:east far near");
    }
}
