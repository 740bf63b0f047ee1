//! Validates the `Merge` field of a prepared query, and converts it for agents before cluster version 7.

use weft_proto::v1::{PreparedQuery, QueryFailover, QueryTarget};

use super::{PreparedQueryError, error, is_template};

/// Selects all datacenters, or all peers.
pub const ALL_SOURCES: &str = "*";
/// Maximum number of datacenters and peers that a query names.
pub const MERGE_NAMES_MAX: usize = 64;
/// Maximum length of the name of a datacenter or peer.
const NAME_BYTES_MAX: usize = 128;
/// A name that no peering can have.
const NO_PEER: &str = "weft:none";

/// Validates the query's `Merge` field, if there is one. The datacenters and peers need not exist yet.
pub fn check_merge(query: &PreparedQuery) -> Result<(), PreparedQueryError> {
    let Some(merge) = &query.merge else {
        return Ok(());
    };
    let count = merge.datacenters.len() + merge.peers.len();
    let has_failover = query
        .failover
        .iter()
        .any(|one| *one != QueryFailover::default());
    let problem = if count == 0 {
        Some(" is empty: list Datacenters or Peers, or remove the field".to_owned())
    } else if count > MERGE_NAMES_MAX {
        Some(format!(
            " has {count} names, but at most {MERGE_NAMES_MAX} are allowed: use \"*\""
        ))
    } else if has_failover {
        Some(" cannot be combined with Service.Failover: remove one of them".to_owned())
    } else if !query.peer.is_empty() {
        Some(
            " cannot be combined with Service.Peer: move the peer to Service.Merge.Peers"
                .to_owned(),
        )
    } else {
        list_problem("Datacenters", &merge.datacenters, is_template(query))
            .or_else(|| list_problem("Peers", &merge.peers, is_template(query)))
    };
    problem.map_or(Ok(()), |problem| {
        let text = format!("Invalid prepared query: Service.Merge{problem}");
        Err(error("query.merge", text))
    })
}

fn list_problem(field: &str, names: &[String], is_template: bool) -> Option<String> {
    let is_name = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && (name.bytes().all(is_allowed) || (is_template && name.contains("${")))
    };
    names.iter().enumerate().find_map(|(at, name)| {
        let problem = if name == ALL_SOURCES {
            (names.len() > 1).then_some("which includes all names: remove the other names")?
        } else if !is_name(name) {
            "which is not a valid name: write letters, digits, - and _, or \"*\" for all"
        } else {
            let is_repeated = names[..at].iter().any(|one| one.eq_ignore_ascii_case(name));
            is_repeated.then_some("which is already in the list: remove it")?
        };
        Some(format!(".{field}[{at}] is {name:?}, {problem}"))
    })
}

/// Converts a merged query to a query that tries the same sources in turn. `here` is the local datacenter.
///
/// An older agent would drop `Merge`, and would then return local instances even if the query excludes them. With this
/// query, it returns a part of the correct result.
pub(crate) fn as_failover(query: &PreparedQuery, here: &str) -> PreparedQuery {
    let mut query = query.clone();
    let merge = query.merge.take().unwrap_or_default();
    let has_all = merge.datacenters == [ALL_SOURCES];
    let mut names = merge.datacenters.iter();
    if !has_all && !names.any(|name| name.eq_ignore_ascii_case(here)) {
        // A query for a peer skips the local instances, and fails over if that peer has none.
        NO_PEER.clone_into(&mut query.peer);
    }
    let named = |names: Vec<String>| names.into_iter().filter(|name| name != ALL_SOURCES);
    let targets = named(merge.peers).map(|peer| QueryTarget {
        peer,
        datacenter: String::new(),
    });
    query.failover = Some(QueryFailover {
        nearest_n: if has_all { u64::MAX } else { 0 },
        datacenters: named(merge.datacenters).collect(),
        targets: targets.collect(),
    });
    query
}

#[cfg(test)]
mod tests {
    use weft_proto::v1::{QueryMerge, QueryTemplate};

    use super::super::{TemplateRegexCache, check, render};
    use super::*;

    fn merged(datacenters: &[&str], peers: &[&str]) -> PreparedQuery {
        let texts = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        PreparedQuery {
            name: "all-".into(),
            service: "db".into(),
            merge: Some(QueryMerge {
                datacenters: texts(datacenters),
                peers: texts(peers),
            }),
            ..PreparedQuery::default()
        }
    }

    #[test]
    fn invalid_merge_is_rejected_with_field_name() {
        let with_peer = PreparedQuery {
            peer: "east".into(),
            ..merged(&["dc1"], &[])
        };
        let with_failover = |nearest_n| PreparedQuery {
            failover: Some(QueryFailover {
                nearest_n,
                ..QueryFailover::default()
            }),
            ..merged(&["dc1"], &["*"])
        };
        for (query, expected) in [
            (merged(&[], &[]), "Service.Merge is empty"),
            (merged(&["a"; MERGE_NAMES_MAX + 1], &[]), "at most 64"),
            (merged(&["dc1", "*"], &[]), "Merge.Datacenters[1] is \"*\""),
            (merged(&["dc*"], &[]), "not a valid name"),
            (merged(&["${name.suffix}"], &[]), "not a valid name"),
            (merged(&[], &[""]), "Merge.Peers[0] is \"\""),
            (merged(&["dc1", "DC1"], &[]), "already in the list"),
            (with_peer, "Service.Peer"),
            (with_failover(1), "Service.Failover"),
        ] {
            let found = check(&query).unwrap_err();
            assert_eq!(found.reason, "query.merge");
            assert!(found.text.contains(expected), "{found}");
        }
        // Clients send back the empty `Failover` object that they have read.
        assert_eq!(check(&with_failover(0)), Ok(()));
    }

    #[test]
    fn template_variable_selects_one_source_but_never_all() {
        let template = PreparedQuery {
            template: Some(QueryTemplate {
                r#type: "name_prefix_match".into(),
                ..QueryTemplate::default()
            }),
            ..merged(&["${name.suffix}"], &["*"])
        };
        assert_eq!(check(&template), Ok(()));
        for (name, datacenter) in [("all-dc2", "dc2"), ("all-*", "")] {
            let rendered = render(&template, name, &TemplateRegexCache::default()).unwrap();
            assert_eq!(rendered.merge, merged(&[datacenter], &["*"]).merge);
        }
    }

    #[test]
    fn older_agent_reads_local_instances_only_if_query_includes_them() {
        for (datacenters, peer, nearest_n) in [
            (&["*"][..], "", u64::MAX),
            (&["DC1", "dc2"], "", 0),
            (&["dc2"], NO_PEER, 0),
            (&[], NO_PEER, 0),
        ] {
            let query = as_failover(&merged(datacenters, &["east"]), "dc1");
            let failover = query.failover.unwrap();
            assert_eq!((&*query.peer, failover.nearest_n), (peer, nearest_n));
            assert_eq!(failover.targets[0].peer, "east");
            assert_eq!(query.merge, None);
        }
    }
}
