//! Tracks replication progress for the API and metrics, recording the last success and last error for each kind of
//! data.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use weft_proto::clock::Clock;
use weft_proto::v1;

/// A kind of data that is replicated independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplicationSubject {
    ConfigEntries,
    Acl,
    Ca,
}

impl ReplicationSubject {
    /// Returns the name used in URL paths, metrics and logs.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::ConfigEntries => "config-entries",
            Self::Acl => "acl",
            Self::Ca => "ca",
        }
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct SubjectLabel {
    subject: &'static str,
}

/// Replication progress for each kind of data. Empty while this server is not the leader. Cheap to clone.
#[derive(Clone)]
pub(super) struct ReplicationMonitor {
    clock: Arc<dyn Clock>,
    subjects: Arc<Mutex<BTreeMap<ReplicationSubject, v1::ReplicationProgress>>>,
    failures: Family<SubjectLabel, Counter>,
}

impl fmt::Debug for ReplicationMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicationMonitor").finish_non_exhaustive()
    }
}

impl ReplicationMonitor {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            subjects: Arc::default(),
            failures: Family::default(),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_replication_failures",
            "Failed attempts to replicate from the primary datacenter, by subject",
            self.failures.clone(),
        );
        registry.register_collector(Box::new(self.clone()));
    }

    /// Records that `subject` has been replicated up to the primary datacenter's `index`.
    pub(super) fn succeeded(&self, subject: ReplicationSubject, index: u64) {
        self.change(subject, |progress, now| {
            progress.index = index;
            progress.last_success_millis = now;
        });
    }

    pub(super) fn failed(&self, subject: ReplicationSubject, why: &str) {
        let subject_label = SubjectLabel {
            subject: subject.name(),
        };
        self.failures.get_or_create(&subject_label).inc();
        self.change(subject, |progress, now| {
            progress.last_error_millis = now;
            why.clone_into(&mut progress.last_error);
        });
    }

    fn change(
        &self,
        subject: ReplicationSubject,
        change: impl FnOnce(&mut v1::ReplicationProgress, u64),
    ) {
        let mut subjects = self.subjects.lock();
        let progress = subjects.entry(subject).or_default();
        subject.name().clone_into(&mut progress.subject);
        change(progress, self.clock.wall().get());
    }

    /// Returns `true` if `subject` has been fully replicated at least once since this server became the leader.
    pub(super) fn has_succeeded(&self, subject: ReplicationSubject) -> bool {
        let subjects = self.subjects.lock();
        let progress = subjects.get(&subject);
        progress.is_some_and(|progress| progress.last_success_millis > 0)
    }

    /// Clears the progress. Called when this server loses leadership.
    pub(super) fn clear(&self) {
        self.subjects.lock().clear();
    }

    pub(super) fn subjects(&self) -> Vec<v1::ReplicationProgress> {
        self.subjects.lock().values().cloned().collect()
    }
}

impl Collector for ReplicationMonitor {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let now = self.clock.wall().get();
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let mut family = encoder.encode_descriptor(
            "weft_replication_age_seconds",
            "Time since this leader was last in sync with the primary datacenter, by subject",
            None,
            gauge(0).metric_type(),
        )?;
        for progress in self.subjects() {
            // The age is undefined until the first success. Until then, only the failure counter is reported.
            if progress.last_success_millis > 0 {
                let age = now.saturating_sub(progress.last_success_millis) / 1_000;
                let label = [("subject", progress.subject.as_str())];
                gauge(age).encode(family.encode_family(&label)?)?;
            }
        }
        Ok(())
    }
}
