//! An in-memory KV store with an optional injected bug. Time is measured in steps, and all randomness is derived from a
//! seed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_chaos::history::{KvOutcome, KvRecord, KvRequest};

pub(crate) const KEYS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    StaleReadAfterLeaderChange,
    FollowerReadWithoutBarrier,
    ReadOfUncommittedWrite,
    TornRead,
    CacheKeptAfterCas,
    AcknowledgedAndDropped,
    LostAtLeaderChange,
    RetryAppliedTwice,
    RefusedButApplied,
    WrittenToAnotherKey,
    LostUpdate,
    CasIgnoresIndex,
    CreationOverwrites,
    RefusedCasWrites,
    CasRevivesDeletedKey,
    DeleteComesBack,
    DeleteDropped,
    LockHeldTwice,
    UnlockedByAnother,
    IndexRepeats,
    LostWake,
    WokenBeforePublished,
    WaitWithoutEnd,
    LastChangeLost,
    WatchIndexDecreases,
}

/// A version of a key, valid from step `at`.
#[derive(Clone, Copy)]
struct KeyVersion {
    at: u64,
    /// Index of the last change, which may be a deletion.
    index: u64,
    record: Option<KvRecord>,
}

/// A delayed effect on a key.
enum LateEffect {
    Request(KvRequest),
    Revival(KvRecord),
}

pub(crate) struct PlantedStore {
    bug: Option<PlantedBug>,
    pub(crate) now: u64,
    last_index: u64,
    versions: [Vec<KeyVersion>; KEYS],
    /// Cached records, which some buggy reads return.
    cached: [Option<KvRecord>; KEYS],
    /// Rejected writes that a buggy read may expose, each with the step at which it disappears.
    uncommitted: [Option<(KvRecord, u64)>; KEYS],
    late: Vec<(u64, usize, LateEffect)>,
    leader_changed_at: u64,
    rng: StdRng,
}

impl PlantedStore {
    pub(crate) fn new(bug: Option<PlantedBug>, seed: u64) -> Self {
        let missing = KeyVersion {
            at: 0,
            index: 0,
            record: None,
        };
        Self {
            bug,
            now: 0,
            last_index: 10,
            versions: [(); KEYS].map(|()| vec![missing]),
            cached: [None; KEYS],
            uncommitted: [None; KEYS],
            late: Vec::new(),
            leader_changed_at: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    pub(crate) fn has(&self, bug: PlantedBug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns `true` with probability `1 / times` if `bug` is enabled.
    fn triggers(&mut self, bug: PlantedBug, times: u32) -> bool {
        self.has(bug) && self.rng.random_ratio(1, times)
    }

    /// Advances time by one step, applies due delayed effects, and occasionally changes the leader.
    pub(crate) fn step(&mut self) {
        self.now += 1;
        let now = self.now;
        let due: Vec<_> = self.late.extract_if(.., |late| late.0 <= now).collect();
        for (_, key, effect) in due {
            match effect {
                LateEffect::Request(request) => {
                    self.execute(key, request, now);
                }
                LateEffect::Revival(record) if self.current(key).record.is_none() => {
                    self.store(key, Some(record));
                }
                LateEffect::Revival(_) => (),
            }
        }
        if self.rng.random_ratio(1, 60) {
            self.change_leader();
        }
    }

    fn change_leader(&mut self) {
        self.leader_changed_at = self.now;
        if self.has(PlantedBug::LostAtLeaderChange) {
            for versions in &mut self.versions {
                let is_recent = versions.last().is_some_and(|v| v.at + 20 > self.now);
                if is_recent && versions.len() > 1 {
                    versions.pop();
                }
            }
        }
    }

    /// Schedules `request` to execute after `delay` steps.
    pub(crate) fn execute_later(&mut self, key: usize, request: KvRequest, delay: u64) {
        let effect = LateEffect::Request(request);
        self.late.push((self.now + delay, key, effect));
    }

    /// Rejects a write. In a correct store, the write has no effect.
    pub(crate) fn refuse(&mut self, key: usize, request: KvRequest) {
        if self.has(PlantedBug::RefusedButApplied) {
            self.execute(key, request, self.now);
        }
        if let Some(value) = request.value() {
            let record = KvRecord {
                value,
                index: self.last_index + 1,
                session: None,
            };
            self.uncommitted[key] = Some((record, self.now + 30));
        }
    }

    /// Executes a request that began at `start`.
    pub(crate) fn execute(&mut self, key: usize, request: KvRequest, start: u64) -> KvOutcome {
        let before = self.current(key);
        let holder = before.record.and_then(|record| record.session);
        let (is_met, session) = match request {
            KvRequest::Get => return KvOutcome::Read(self.read(key)),
            KvRequest::Delete => {
                self.delete(key, before.record);
                return KvOutcome::Written(true);
            }
            KvRequest::Put { .. } => (true, holder),
            KvRequest::EndSession { .. } => unreachable!("these clients keep their sessions"),
            KvRequest::PutWithTtl { .. } | KvRequest::Renew | KvRequest::Rollback { .. } => {
                unreachable!("this store has neither TTLs nor a history")
            }
            KvRequest::Cas { index, .. } => (self.cas_is_met(key, index, start), holder),
            KvRequest::Acquire { session, .. } => {
                let is_free = holder.is_none_or(|holder| holder == session);
                (
                    is_free || self.has(PlantedBug::LockHeldTwice),
                    Some(session),
                )
            }
            KvRequest::Release { session, .. } => {
                let is_any = self.has(PlantedBug::UnlockedByAnother) && holder.is_some();
                (holder == Some(session) || is_any, None)
            }
        };
        let is_cas = matches!(request, KvRequest::Cas { .. });
        let writes = is_met || is_cas && self.has(PlantedBug::RefusedCasWrites);
        if writes && !self.triggers(PlantedBug::AcknowledgedAndDropped, 8) {
            let moved = self.triggers(PlantedBug::WrittenToAnotherKey, 8);
            let target = if moved { (key + 1) % KEYS } else { key };
            self.write(target, request, session);
            if is_cas {
                self.cached[target] = before.record;
            }
        }
        // Do not duplicate the duplicate itself, which is recognizable by starting at the current step.
        if start < self.now && self.triggers(PlantedBug::RetryAppliedTwice, 6) {
            self.execute_later(key, request, 30);
        }
        KvOutcome::Written(is_met)
    }

    fn cas_is_met(&self, key: usize, index: u64, start: u64) -> bool {
        // With the `LostUpdate` bug, the comparison uses the state from when the request started.
        let compared = if self.has(PlantedBug::LostUpdate) {
            self.version_at(key, start)
        } else {
            self.current(key)
        };
        let current = compared.record.map_or(0, |record| record.index);
        let before_deletion = self.versions[key].iter().rev().nth(1);
        let revives = self.has(PlantedBug::CasRevivesDeletedKey)
            && compared.record.is_none()
            && before_deletion.is_some_and(|v| v.record.is_some_and(|r| r.index == index));
        current == index
            || revives
            || self.has(PlantedBug::CasIgnoresIndex)
            || self.has(PlantedBug::CreationOverwrites) && index == 0
    }

    fn delete(&mut self, key: usize, before: Option<KvRecord>) {
        let Some(record) = before else {
            return;
        };
        if self.triggers(PlantedBug::DeleteDropped, 3) {
            return;
        }
        self.store(key, None);
        if self.has(PlantedBug::DeleteComesBack) {
            let revival = LateEffect::Revival(record);
            self.late.push((self.now + 10, key, revival));
        }
    }

    fn write(&mut self, key: usize, request: KvRequest, session: Option<usize>) {
        if let Some(value) = request.value() {
            let record = KvRecord {
                value,
                index: 0,
                session,
            };
            self.store(key, Some(record));
        }
    }

    /// Adds a version with the next index.
    fn store(&mut self, key: usize, record: Option<KvRecord>) {
        self.last_index += 1;
        let before = self.current(key);
        let index = match before.record {
            Some(before) if self.has(PlantedBug::IndexRepeats) => before.index,
            _ => self.last_index,
        };
        let record = record.map(|record| KvRecord { index, ..record });
        self.cached[key] = record;
        self.versions[key].push(KeyVersion {
            at: self.now,
            index,
            record,
        });
    }

    fn current(&self, key: usize) -> KeyVersion {
        *self.versions[key].last().expect("the first version stays")
    }

    /// Returns the index of the last change to a key.
    pub(crate) fn index(&self, key: usize) -> u64 {
        self.current(key).index
    }

    fn version_at(&self, key: usize, at: u64) -> KeyVersion {
        let versions = self.versions[key].iter().rev();
        let mut older = versions.filter(|version| version.at <= at);
        *older.next().expect("the first version stays")
    }

    fn read(&mut self, key: usize) -> Option<KvRecord> {
        let current = self.current(key).record;
        if self.now < self.leader_changed_at + 40
            && self.triggers(PlantedBug::StaleReadAfterLeaderChange, 3)
        {
            return self.version_at(key, self.leader_changed_at).record;
        }
        if self.triggers(PlantedBug::FollowerReadWithoutBarrier, 4) {
            return self.version_at(key, self.now.saturating_sub(30)).record;
        }
        if let Some((record, end)) = self.uncommitted[key]
            && self.now < end
            && self.has(PlantedBug::ReadOfUncommittedWrite)
        {
            return Some(record);
        }
        if self.has(PlantedBug::CacheKeptAfterCas) {
            return self.cached[key];
        }
        let before = self.versions[key].iter().rev().nth(1);
        if let (Some(current), Some(before)) = (current, before.and_then(|v| v.record))
            && self.triggers(PlantedBug::TornRead, 4)
        {
            let index = before.index;
            return Some(KvRecord { index, ..current });
        }
        current
    }

    /// Polls a blocking query that started at `start`. Returns the index and record if the query completes now.
    pub(crate) fn poll(
        &self,
        key: usize,
        sent_index: u64,
        start: u64,
        wait: u64,
    ) -> Option<(u64, Option<KvRecord>)> {
        let is_missed = |version: &KeyVersion| {
            (start..start + 10).contains(&version.at) && version.index > sent_index
        };
        let mut found = self.current(key);
        let misses = self.has(PlantedBug::LostWake) || self.has(PlantedBug::LastChangeLost);
        let is_woken = found.index > sent_index && !(misses && is_missed(&found));
        let is_over = self.now >= start + wait && !self.has(PlantedBug::WaitWithoutEnd);
        if !is_woken && !is_over && sent_index != 0 {
            return None;
        }
        if self.has(PlantedBug::LastChangeLost) && is_missed(&found) && sent_index != 0 {
            found = self.version_at(key, start.saturating_sub(1));
        }
        let mut record = found.record;
        if is_woken && self.has(PlantedBug::WokenBeforePublished) {
            record = self.version_at(key, start).record;
        }
        let after_change = self.now < self.leader_changed_at + 40;
        let index = if self.has(PlantedBug::WatchIndexDecreases) && after_change {
            found.index / 2
        } else {
            found.index
        };
        Some((index.max(1), record))
    }
}
