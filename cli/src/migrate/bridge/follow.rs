//! Replicates Consul's config entries, intentions, prepared queries and ACLs to weft, so that weft's agents and proxies
//! can enforce them.
//!
//! Changes are detected with blocking queries. This module does not write to Consul.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::Method;
use serde_json::Value;

use super::ledger::CopyLedger;
use super::{ClusterBridge, WATCH_WAIT};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::migrate::api::{self, index_of, parse, send, shortened};
use crate::migrate::records::{MigratedRecord, RecordKind, RecordsById, intention_entries};
use crate::migrate::state;

const INTENTION_ENTRIES: &str = "/v1/config/service-intentions";
/// Endpoint that lists intentions in Consul versions before 1.9.
const OLD_INTENTIONS: &str = "/v1/connect/intentions";
/// Base delay between blocking queries on a list. Every response contains the whole list, so the delay grows with the
/// response size.
const WATCH_PAUSE: Duration = Duration::from_millis(200);
const WATCH_BYTES_PER_MILLI: usize = 5_000;
/// Interval between full comparisons with weft's records. Each comparison also retries rejected records.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);

/// A Consul list endpoint that is watched with blocking queries, and its last seen index.
pub(super) struct WatchedList {
    kind: RecordKind,
    path: String,
    index: u64,
    pause: Duration,
}

impl WatchedList {
    /// Runs the next blocking query and returns the listed records. The records are `None` if this Consul cluster does
    /// not support the endpoint.
    async fn next(
        mut self,
        consul: &AgentHttpClient,
    ) -> Result<(Self, Option<Vec<MigratedRecord>>), CliFailure> {
        tokio::time::sleep(self.pause).await;
        let index = self.index.to_string();
        let query = [("index", &*index), ("wait", WATCH_WAIT), ("consistent", "")];
        let response = send(consul, Method::GET, &self.path, &query, &Value::Null).await?;
        let rows = match response.status.as_u16() {
            200 if self.path == OLD_INTENTIONS => intention_entries(&parse::<Vec<_>>(&response)?),
            200 => parse(&response)?,
            401 if self.kind.is_acl() => return Ok((self, None)),
            _ if api::is_feature_absent(&response) => return Ok((self, None)),
            _ => return Err(response.failure_of_status().context("Consul")),
        };
        self.index = index_of(&response);
        // Poll less often if the response has no index, because the next query will not block.
        self.pause = WATCH_PAUSE * if self.index == 0 { 5 } else { 1 }
            + Duration::from_millis((response.body.len() / WATCH_BYTES_PER_MILLI) as u64);
        Ok((self, Some(rows)))
    }
}

/// Replication state for one kind of record.
struct FollowedKind {
    /// Records read from Consul, keyed by the path of the list endpoint.
    lists: BTreeMap<String, Vec<MigratedRecord>>,
    ledger: CopyLedger,
    problems: Vec<String>,
}

pub(super) struct RecordFollower<'b> {
    bridge: &'b ClusterBridge,
    kinds: BTreeMap<RecordKind, FollowedKind>,
}

pub(super) async fn run(bridge: &ClusterBridge) -> Result<Infallible, CliFailure> {
    let (mut follower, lists) = RecordFollower::load(bridge).await?;
    let mut watches: FuturesUnordered<_> = lists
        .into_iter()
        .map(|list| list.next(&bridge.consul))
        .collect();
    let mut comparisons = tokio::time::interval(COMPARISON_INTERVAL);
    comparisons.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let changed = tokio::select! {
            biased;
            _ = comparisons.tick() => None,
            Some(next) = watches.next() => Some(next?),
        };
        let kind = changed.as_ref().map(|(list, _)| list.kind);
        if let Some((list, rows)) = changed {
            let rows = rows.ok_or_else(|| {
                CliFailure::new(
                    CliExit::Negative,
                    format!("Consul no longer has {}", list.path),
                )
            })?;
            if let Some(followed) = follower.kinds.get_mut(&list.kind) {
                followed.lists.insert(list.path.clone(), rows);
            }
            watches.push(list.next(&bridge.consul));
        }
        bridge.set_problems("data", follower.copy_changes(kind).await?);
        if kind.is_none() {
            let only_in_weft = shortened(follower.only_in_weft().await?);
            let mut report = bridge.report.borrow_mut();
            report.only_in_weft = only_in_weft;
            report.parts_in_step.insert("data");
        }
    }
}

impl<'b> RecordFollower<'b> {
    /// Reads all records from Consul. Returns the follower and the lists to watch.
    pub(super) async fn load(
        bridge: &'b ClusterBridge,
    ) -> Result<(Self, Vec<WatchedList>), CliFailure> {
        let migration = state::read(&bridge.weft).await?;
        let own_token = api::own_token(&bridge.weft)
            .await?
            .unwrap_or_default()
            .accessor_id;
        let mut kinds = BTreeMap::new();
        let mut watched = Vec::new();
        for kind in RecordKind::ALL
            .into_iter()
            .filter(|kind| *kind != RecordKind::Key)
        {
            let lists = read_lists(&bridge.consul, kind, &mut watched).await?;
            if lists.is_empty() {
                continue;
            }
            let mut ledger = CopyLedger::load(&bridge.weft, kind.plural()).await?;
            let rows = kind.rows(&bridge.weft).await?;
            let stored = kind.by_id(&rows);
            // Track imported records in the ledger, because they may have been deleted in Consul between the import and
            // the start of the bridge.
            for (id, row) in &stored {
                if migration.is_imported(row.create_index()) && *id != own_token {
                    ledger.add_imported(id);
                }
            }
            let lost: Vec<_> = ledger
                .ids()
                .filter(|id| !stored.contains_key(*id))
                .cloned()
                .collect();
            for id in lost {
                ledger.set(&id, None);
            }
            kinds.insert(
                kind,
                FollowedKind {
                    lists,
                    ledger,
                    problems: Vec::new(),
                },
            );
        }
        Ok((Self { bridge, kinds }, watched))
    }

    /// Copies changed records of the given kind, or of every kind if `changed` is `None`. Returns a message for each
    /// change that weft rejected.
    pub(super) async fn copy_changes(
        &mut self,
        changed: Option<RecordKind>,
    ) -> Result<Vec<String>, CliFailure> {
        let mut problems = Vec::new();
        for (kind, followed) in &mut self.kinds {
            // Also retry kinds with rejected records, because a rejected record may depend on a record of another kind.
            if changed.is_none_or(|changed| changed == *kind) || !followed.problems.is_empty() {
                followed.copy_changes(self.bridge, *kind).await?;
            }
            problems.extend_from_slice(&followed.problems);
        }
        Ok(problems)
    }

    /// Returns a message for each prepared query that is bound to a session. The copy of such a query in weft would
    /// outlive the session.
    pub(super) fn session_bound_queries(&self) -> impl Iterator<Item = String> {
        let queries = self
            .kinds
            .get(&RecordKind::Query)
            .into_iter()
            .flat_map(|followed| followed.lists.values().flatten());
        let bound = queries.filter(|query| query.has_session());
        bound.map(|query| {
            format!(
                "prepared queries: {} belongs to a session",
                query.summary.id
            )
        })
    }

    async fn only_in_weft(&self) -> Result<Vec<String>, CliFailure> {
        let mut lines = Vec::new();
        // Skip tokens, because weft's servers create tokens that do not exist in Consul.
        for (kind, followed) in self
            .kinds
            .iter()
            .filter(|(kind, _)| **kind != RecordKind::Token)
        {
            let theirs = kind.by_id(followed.lists.values().flatten());
            let ours = kind.list(&self.bridge.weft).await?.into_keys();
            lines.extend(
                ours.filter(|id| !theirs.contains_key(id))
                    .map(|id| format!("{}: {id}", kind.plural())),
            );
        }
        Ok(lines)
    }
}

/// Reads all records of `kind`, keyed by the path of the list endpoint. Appends each endpoint that Consul supports to
/// `watched`.
async fn read_lists(
    consul: &AgentHttpClient,
    kind: RecordKind,
    watched: &mut Vec<WatchedList>,
) -> Result<BTreeMap<String, Vec<MigratedRecord>>, CliFailure> {
    let mut lists = BTreeMap::new();
    let mut paths = kind.list_paths();
    while let Some(path) = paths.pop() {
        let unread = WatchedList {
            kind,
            path,
            index: 0,
            pause: Duration::ZERO,
        };
        match unread.next(consul).await? {
            (list, Some(rows)) => {
                lists.insert(list.path.clone(), rows);
                watched.push(list);
            }
            (list, None) if list.path == INTENTION_ENTRIES => paths.push(OLD_INTENTIONS.to_owned()),
            (_, None) => {}
        }
    }
    Ok(lists)
}

impl FollowedKind {
    async fn copy_changes(
        &mut self,
        bridge: &ClusterBridge,
        kind: RecordKind,
    ) -> Result<(), CliFailure> {
        let rows = kind.by_id(self.lists.values().flatten());
        let mut wanted = RecordsById::new();
        for (id, row) in rows
            .iter()
            .filter(|(id, row)| self.ledger.version(id) != Some(row.modify_index()))
        {
            let record = match kind {
                // Strip the session, which does not exist in weft. When the session ends, Consul deletes the query, and
                // the bridge then deletes the copy.
                RecordKind::Query => Some(kind.portable(row).without_session()),
                _ if kind.has_partial_listing() => kind.read(&bridge.consul, id).await?,
                _ => Some(kind.portable(row)),
            };
            wanted.extend(record.map(|record| (id.clone(), record)));
        }
        let known = if wanted.is_empty() {
            RecordsById::new()
        } else {
            kind.list(&bridge.weft).await?
        };
        let deleted_ids: Vec<_> = self
            .ledger
            .ids()
            .filter(|id| !rows.contains_key(*id))
            .cloned()
            .collect();
        let mut refusals = BTreeMap::new();
        if !deleted_ids.is_empty() {
            bridge.verify_clusters().await?;
        }
        // Apply deletions first, because a new record may reuse the name of a deleted record.
        for id in deleted_ids {
            match kind.delete(&bridge.weft, &id).await? {
                Some(why) => drop(refusals.insert(id, why)),
                None => self.ledger.set(&id, None),
            }
        }
        refusals.extend(kind.write_all(&bridge.weft, &wanted, &known).await?);
        for id in wanted.keys().filter(|id| !refusals.contains_key(*id)) {
            self.ledger.set(id, Some(rows[id].modify_index()));
        }
        self.problems = refusals
            .iter()
            .map(|(id, why)| format!("{}: weft refuses the change of {id}: {why}", kind.plural()))
            .collect();
        self.ledger.save(&bridge.weft).await
    }
}
