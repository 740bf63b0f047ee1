//! Merges the observation replies of all servers into one reply.
//!
//! Sums up the traffic, and picks the newest report of a node that has switched servers. Clocks of different servers
//! are never compared: each server measures the age of its own reports.

use std::collections::{BTreeMap, HashMap};

use weft_cluster::ClusterObservations;
use weft_proto::v1;

use super::traffic::{CALLS_MAX, TrafficSum};

/// The reply of one server.
pub(crate) struct ServerReply {
    pub(crate) server: String,
    /// The reply, or a user-facing error message.
    pub(crate) reply: Result<v1::ObserveReply, String>,
}

impl ServerReply {
    /// Returns each report in the reply together with its age in milliseconds.
    fn reports(&self) -> impl Iterator<Item = (u64, &v1::NodeReport)> {
        let reply = self.reply.as_ref().ok().into_iter();
        reply.flat_map(|reply| {
            let reports = reply.reports.iter();
            reports.map(move |report| (age_millis(reply, report), report))
        })
    }
}

fn age_millis(reply: &v1::ObserveReply, report: &v1::NodeReport) -> u64 {
    reply.now_millis.saturating_sub(report.server_time_millis)
}

/// Returns, for each reply, the reports that are superseded by a newer report on another server. Their traffic would
/// otherwise be counted twice.
pub(crate) fn outdated_reports(replies: &[ServerReply]) -> Vec<Vec<v1::OutdatedReport>> {
    let mut newest: HashMap<String, (u64, usize)> = HashMap::new();
    for (at, reply) in replies.iter().enumerate() {
        for (age, report) in reply.reports() {
            let key = report.node_name.to_ascii_lowercase();
            let known = newest.entry(key).or_insert((age, at));
            *known = (*known).min((age, at));
        }
    }
    let outdated = replies.iter().enumerate().map(|(at, reply)| {
        let outdated = reply.reports().filter(|(_, report)| {
            let newest = newest.get(&report.node_name.to_ascii_lowercase());
            newest.is_some_and(|(_, newest_at)| *newest_at != at)
        });
        let outdated = outdated.map(|(_, report)| v1::OutdatedReport {
            node_name: report.node_name.clone(),
            server_time_millis: report.server_time_millis,
        });
        outdated.collect()
    });
    outdated.collect()
}

/// Merges the replies. Report timestamps are converted to this server's clock, which currently reads `now_millis`.
pub(crate) fn combine_replies(replies: Vec<ServerReply>, now_millis: u64) -> ClusterObservations {
    let mut nodes: BTreeMap<String, (u64, v1::NodeReport)> = BTreeMap::new();
    let mut traffic = TrafficSum::default();
    let mut instances = Vec::new();
    let mut unreachable = Vec::new();
    for ServerReply { server, reply } in replies {
        let mut reply = match reply {
            Ok(reply) => reply,
            Err(why) => {
                unreachable.push((server, why));
                continue;
            }
        };
        for mut report in std::mem::take(&mut reply.reports) {
            let age = age_millis(&reply, &report);
            report.server_time_millis = now_millis.saturating_sub(age);
            let key = report.node_name.to_ascii_lowercase();
            if nodes.get(&key).is_none_or(|(known, _)| age < *known) {
                nodes.insert(key, (age, report));
            }
        }
        instances.append(&mut reply.instances);
        for series in reply.calls {
            traffic.add_series(series);
        }
    }
    let reply = v1::ObserveReply {
        reports: nodes.into_values().map(|(_, report)| report).collect(),
        calls: traffic.into_series(CALLS_MAX, usize::MAX),
        now_millis,
        instances,
    };
    ClusterObservations { reply, unreachable }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a reply at time `now` with one report per node and a single traffic series.
    fn reply(server: &str, now: u64, nodes: &[(&str, u64)], requests: u64) -> ServerReply {
        let reports = nodes.iter().map(|(node, time)| v1::NodeReport {
            node_name: (*node).to_owned(),
            version: format!("seen by {server}"),
            server_time_millis: *time,
            ..v1::NodeReport::default()
        });
        let counts = v1::CallCounts {
            requests,
            ..v1::CallCounts::default()
        };
        let calls = v1::CallSeries {
            source: "web".to_owned(),
            destination: "db".to_owned(),
            outbound: true,
            steps: vec![v1::StepCounts {
                number: 7,
                counts: Some(counts),
            }],
            ..v1::CallSeries::default()
        };
        ServerReply {
            server: server.to_owned(),
            reply: Ok(v1::ObserveReply {
                reports: reports.collect(),
                calls: vec![calls],
                now_millis: now,
                instances: Vec::new(),
            }),
        }
    }

    #[test]
    fn newest_report_of_node_wins_despite_clock_skew() {
        let failed = ServerReply {
            server: "s3".to_owned(),
            reply: Err("no answer".to_owned()),
        };
        // The clock of s2 is an hour ahead.
        let replies = vec![
            reply("s1", 10_000, &[("n1", 9_000), ("n2", 2_000)], 10),
            reply("s2", 3_610_000, &[("N2", 3_609_000), ("n3", 3_605_000)], 5),
            failed,
        ];
        let outdated = outdated_reports(&replies);
        assert_eq!(outdated.iter().map(Vec::len).collect::<Vec<_>>(), [1, 0, 0]);
        let expected = v1::OutdatedReport {
            node_name: "n2".to_owned(),
            server_time_millis: 2_000,
        };
        assert_eq!(outdated[0][0], expected);
        let found = combine_replies(replies, 20_000);
        let reports = found.reply.reports.iter().map(|report| {
            let node = report.node_name.as_str();
            let time = report.server_time_millis;
            (node, report.version.as_str(), time)
        });
        assert_eq!(
            reports.collect::<Vec<_>>(),
            [
                ("n1", "seen by s1", 19_000),
                ("N2", "seen by s2", 19_000),
                ("n3", "seen by s2", 15_000),
            ]
        );
        let counts = found.reply.calls[0].steps[0].counts.as_ref().unwrap();
        assert_eq!((found.reply.calls.len(), counts.requests), (1, 15));
        let unreachable = [("s3".to_owned(), "no answer".to_owned())];
        assert_eq!(found.unreachable, unreachable);
    }
}
