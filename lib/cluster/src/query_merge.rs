//! The sources of a prepared query that merges the instances of several datacenters and peers.
//!
//! Determines the sources and their order. The caller reads them.

use std::time::Duration;

use weft_catalog::prepared_query::ALL_SOURCES;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1::{Peering, PeeringStage, QueryMerge};

/// Maximum time to wait for the sources, which are asked in parallel. DNS resolvers give up after a few seconds.
pub const MERGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The datacenters or the peers of a merged query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergeSources {
    /// The sources to read.
    pub known: Vec<String>,
    /// The sources that have already failed, because they do not exist. `*` means that the list of all sources is not
    /// available.
    pub failed: Vec<String>,
}

impl MergeSources {
    /// Returns the datacenters of a rendered query, nearest first. `here` is the local datacenter. `remote` lists the
    /// other datacenters, nearest first, or is `None` while they are unknown.
    #[must_use]
    pub fn datacenters(merge: &QueryMerge, here: &str, remote: Option<&[String]>) -> Self {
        let others = remote.unwrap_or_default().iter().map(String::as_str);
        let existing = std::iter::once(here).chain(others);
        Self::select(&merge.datacenters, existing, remote.is_some())
    }

    /// Returns the peers of a rendered query. `state` contains the peerings, or is `None` while they are unknown.
    ///
    /// A peering stays active while its connection is down, and its last imported instances remain in use.
    #[must_use]
    pub fn peers(merge: &QueryMerge, state: Option<&CatalogState>) -> Self {
        let trace = ReadTrace::off();
        let peerings = state.map(|state| state.read(&trace).peerings().rows);
        let is_active = |peering: &Peering| peering.stage() == PeeringStage::Active;
        let active = peerings.iter().flatten().filter(|one| is_active(one));
        let existing = active.map(|peering| peering.name.as_str());
        Self::select(&merge.peers, existing, state.is_some())
    }

    fn select<'a>(
        wanted: &[String],
        existing: impl Iterator<Item = &'a str>,
        is_complete: bool,
    ) -> Self {
        let has = |names: &[String], name: &str| {
            let mut names = names.iter();
            names.any(|one| one.eq_ignore_ascii_case(name))
        };
        let wants_all = wanted == [ALL_SOURCES];
        let known = existing.filter(|name| wants_all || has(wanted, name));
        let known: Vec<_> = known.map(str::to_owned).collect();
        let is_missing = |name: &&String| {
            if wants_all {
                !is_complete
            } else {
                !has(&known, name)
            }
        };
        let failed = wanted.iter().filter(is_missing).cloned().collect();
        Self { known, failed }
    }
}

/// How many sources of a merged query have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    Complete,
    Partial,
    /// At least one source has failed, and none has answered.
    Unavailable,
}

impl MergeOutcome {
    /// Classifies a result by the numbers of sources that have answered and failed.
    #[must_use]
    pub const fn of(answered: usize, failed: usize) -> Self {
        match (answered, failed) {
            (_, 0) => Self::Complete,
            (0, _) => Self::Unavailable,
            _ => Self::Partial,
        }
    }

    /// Returns the value of the label `outcome` in metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Partial => "partial",
            Self::Unavailable => "unavailable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(names: &str) -> Vec<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn datacenters_are_ordered_nearest_first_and_unknown_names_fail() {
        let remote = texts("near far");
        for (wanted, remote, known, failed) in [
            ("*", Some(&remote[..]), "here near far", ""),
            ("FAR gone here", Some(&remote[..]), "here far", "gone"),
            ("near", Some(&remote[..]), "near", ""),
            ("", None, "", ""),
            ("*", None, "here", "*"),
            ("here near", None, "here", "near"),
        ] {
            let merge = QueryMerge {
                datacenters: texts(wanted),
                peers: Vec::new(),
            };
            let found = MergeSources::datacenters(&merge, "here", remote);
            assert_eq!((found.known, found.failed), (texts(known), texts(failed)));
        }
    }

    #[test]
    fn peer_without_peering_fails() {
        let state = CatalogState::default();
        for (wanted, state, failed) in [
            ("east", Some(&state), "east"),
            ("*", Some(&state), ""),
            ("*", None, "*"),
        ] {
            let merge = QueryMerge {
                datacenters: Vec::new(),
                peers: texts(wanted),
            };
            let found = MergeSources::peers(&merge, state);
            assert_eq!((found.known, found.failed), (Vec::new(), texts(failed)));
        }
    }
}
