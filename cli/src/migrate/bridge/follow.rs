//! Copies each change of Consul's keys, config entries, intentions, queries and ACLs to weft.
//!
//! Owns: the blocking queries to Consul, and the list of locks. Never: writes to Consul.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::Method;
use serde_json::Value;
use weft_config::stderr::note;

use super::ledger::CopyLedger;
use super::{ClusterBridge, WATCH_WAIT, shorten};
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::records::{RecordKind, RecordsById, intention_entries};
use crate::migrate::{get, index_of, items, send};
use crate::output::field_text;

const INTENTION_ENTRIES: &str = "/v1/config/service-intentions";
/// Where Consul before 1.9 has them.
const OLD_INTENTIONS: &str = "/v1/connect/intentions";
/// Pause before the next blocking query of a list. Each response has the whole list, so a long one waits longer.
const WATCH_PAUSE: Duration = Duration::from_millis(200);
const WATCH_BYTES_PER_MILLI: usize = 5_000;
/// Pause between two comparisons with what weft has. Refused records are tried again then.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);

/// A list of Consul, as of an index.
struct WatchedList {
    kind: RecordKind,
    path: String,
    index: u64,
    pause: Duration,
}

impl WatchedList {
    /// The rows after the next change, or after the wait; `None`: Consul has no such list.
    async fn next(
        mut self,
        consul: &AgentHttpClient,
    ) -> Result<(Self, Option<Vec<Value>>), CliFailure> {
        tokio::time::sleep(self.pause).await;
        let index = self.index.to_string();
        let query = [
            self.kind.list_query(),
            &[("index", &index), ("wait", WATCH_WAIT)],
        ]
        .concat();
        let response = send(consul, Method::GET, &self.path, &query, &Value::Null).await?;
        let rows = match response.status.as_u16() {
            200 => response.json()?,
            404 if self.kind == RecordKind::Key => Value::Null,
            401 if self.kind.is_acl() => return Ok((self, None)),
            400 | 500 if response.text().contains("invalid config entry kind") => {
                return Ok((self, None));
            }
            _ => return Err(response.failure_of_status().context("Consul")),
        };
        self.index = index_of(&response);
        // A list without an index cannot block.
        self.pause = WATCH_PAUSE * if self.index == 0 { 5 } else { 1 }
            + Duration::from_millis((response.body.len() / WATCH_BYTES_PER_MILLI) as u64);
        let rows = if let Value::Array(rows) = rows {
            rows
        } else {
            Vec::new()
        };
        let rows = if self.path == OLD_INTENTIONS {
            intention_entries(&rows)
        } else {
            rows
        };
        Ok((self, Some(rows)))
    }
}

/// What is known of one kind of records.
struct FollowedKind {
    /// Consul's rows, by the path of their list.
    lists: BTreeMap<String, Vec<Value>>,
    ledger: CopyLedger,
    problems: Vec<String>,
}

pub(super) async fn run(bridge: &ClusterBridge) -> Result<Infallible, CliFailure> {
    let (mut kinds, mut watches) = (BTreeMap::new(), FuturesUnordered::new());
    for kind in RecordKind::ALL {
        let (mut lists, mut paths) = (BTreeMap::new(), kind.list_paths());
        while let Some(path) = paths.pop() {
            match (WatchedList {
                kind,
                path,
                index: 0,
                pause: Duration::ZERO,
            })
            .next(&bridge.consul)
            .await?
            {
                (list, Some(rows)) => {
                    lists.insert(list.path.clone(), rows);
                    watches.push(list.next(&bridge.consul));
                }
                (list, None) if list.path == INTENTION_ENTRIES => {
                    paths.push(OLD_INTENTIONS.to_owned())
                }
                (_, None) => {}
            }
        }
        if !lists.is_empty() {
            kinds.insert(
                kind,
                FollowedKind {
                    lists,
                    ledger: CopyLedger::load(&bridge.weft, kind.plural()).await?,
                    problems: Vec::new(),
                },
            );
        }
    }
    let mut comparisons = tokio::time::interval(COMPARISON_INTERVAL);
    comparisons.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut is_first = true;
    loop {
        let changed = tokio::select! {
            biased;
            _ = comparisons.tick() => None,
            Some(next) = watches.next() => {
                let (list, rows) = next?;
                let rows = rows.ok_or_else(|| CliFailure::new(crate::failure::CliExit::Negative, format!("Consul no longer has {}", list.path)))?;
                let kind = list.kind;
                kinds.entry(kind).and_modify(|followed| drop(followed.lists.insert(list.path.clone(), rows)));
                watches.push(list.next(&bridge.consul));
                Some(kind)
            }
        };
        for (kind, followed) in &mut kinds {
            // A refused record may have waited for one of another kind.
            if changed.is_none_or(|changed| changed == *kind) || !followed.problems.is_empty() {
                followed.copy_changes(bridge, *kind).await?;
            }
        }
        if changed.is_none() {
            compare(bridge, &kinds).await?;
        }
        bridge.set_problems(
            "data",
            kinds
                .values()
                .flat_map(|followed| followed.problems.clone())
                .collect(),
        );
        bridge.report.borrow_mut().parts_in_step += usize::from(std::mem::take(&mut is_first));
    }
}

impl FollowedKind {
    async fn copy_changes(
        &mut self,
        bridge: &ClusterBridge,
        kind: RecordKind,
    ) -> Result<(), CliFailure> {
        let rows = kind.by_id(self.lists.values().flatten());
        let version = |row: &Value| {
            row["ModifyIndex"]
                .as_u64()
                .or_else(|| row["RaftIndex"]["ModifyIndex"].as_u64())
                .unwrap_or_default()
        };
        let mut wanted = RecordsById::new();
        for (id, row) in rows
            .iter()
            .filter(|(id, row)| self.ledger.version(id) != Some(version(row)))
        {
            let record = match kind {
                RecordKind::Query if !field_text(row, "Session").is_empty() => None,
                _ if kind.is_listed_in_part() => kind.read(&bridge.consul, id).await?,
                _ => Some(kind.portable(row)),
            };
            wanted.extend(record.map(|record| (id.clone(), record)));
        }
        // At the first start, most keys are there from the import.
        let needs_known =
            !wanted.is_empty() && (kind != RecordKind::Key || self.ledger.ids().next().is_none());
        let known = if needs_known {
            kind.list(&bridge.weft).await?
        } else {
            RecordsById::new()
        };
        let gone: Vec<_> = self
            .ledger
            .ids()
            .filter(|id| !rows.contains_key(*id))
            .cloned()
            .collect();
        let mut refusals = BTreeMap::new();
        if !gone.is_empty() {
            bridge.check_ends().await?;
        }
        // First, because a new record may have the name of a deleted one.
        for id in gone {
            match kind.delete(&bridge.weft, &id).await? {
                Some(why) => drop(refusals.insert(id, why)),
                None => self.ledger.set(&id, None),
            }
        }
        refusals.extend(kind.write_all(&bridge.weft, &wanted, &known).await?);
        for id in wanted.keys().filter(|id| !refusals.contains_key(*id)) {
            self.ledger.set(id, Some(version(rows[id])));
        }
        self.problems = refusals
            .iter()
            .map(|(id, why)| format!("{}: weft refuses the change of {id}: {why}", kind.plural()))
            .collect();
        self.ledger.save(&bridge.weft).await
    }
}

/// Reports the records that only weft has, and the locks of both clusters.
async fn compare(
    bridge: &ClusterBridge,
    kinds: &BTreeMap<RecordKind, FollowedKind>,
) -> Result<(), CliFailure> {
    let (mut only_in_weft, mut holders) = (Vec::new(), BTreeMap::<String, Vec<&str>>::new());
    for (kind, followed) in kinds {
        let mut lists = Vec::new();
        for path in kind.list_paths() {
            lists.push(get(&bridge.weft, &path, kind.list_query()).await?);
        }
        let (theirs, ours) = (
            kind.by_id(followed.lists.values().flatten()),
            kind.by_id(lists.iter().flat_map(items)),
        );
        for (id, row) in &ours {
            let is_changed =
                |theirs: &&Value| *kind == RecordKind::Key && theirs["Value"] != row["Value"];
            // weft's servers have tokens of their own.
            if theirs.get(id).is_none_or(is_changed) && *kind != RecordKind::Token {
                only_in_weft.push(format!(
                    "{}: {id}{}",
                    kind.plural(),
                    if theirs.contains_key(id) {
                        " (another value)"
                    } else {
                        ""
                    }
                ));
            }
        }
        for (cluster, rows) in [("Consul", theirs), ("weft", ours)]
            .into_iter()
            .filter(|_| *kind == RecordKind::Key)
        {
            for (key, _) in rows
                .into_iter()
                .filter(|(_, row)| !field_text(row, "Session").is_empty())
            {
                holders.entry(key).or_default().push(cluster);
            }
        }
    }
    let twice = holders.iter().filter(|(_, clusters)| clusters.len() > 1);
    bridge.set_problems(
        "locks",
        twice
            .map(|(key, _)| {
                format!("the lock {key} has a holder in each cluster: stop one of them")
            })
            .collect(),
    );
    let mut locks: Vec<_> = holders
        .iter()
        .map(|(key, clusters)| format!("{key}, held in {}", clusters.join(" and ")))
        .collect();
    shorten(&mut locks);
    shorten(&mut only_in_weft);
    let mut report = bridge.report.borrow_mut();
    for lock in locks.iter().filter(|lock| !report.locks.contains(lock)) {
        note!("a lock cannot span both clusters: {lock}");
    }
    (report.locks, report.only_in_weft) = (locks, only_in_weft);
    Ok(())
}
