//! Decides whether anti-entropy may remove this node's catalog entries that are not registered locally. See ADR 14
//! (lost registrations).

use std::collections::BTreeSet;

use weft_proto::v1;

use super::ids::lowercase_id;

/// Policy for this node's catalog entries that are not registered locally.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum UnknownEntryPolicy {
    /// The saved registrations are complete, so unknown entries are obsolete and may be removed.
    #[default]
    Remove,
    /// Saved registrations were lost, and no comparison with the catalog has run since.
    KeepAll,
    /// Saved registrations were lost. These unknown entries were in the catalog at the first comparison and may
    /// belong to this agent, so they are kept until an operator decides.
    KeepListed {
        /// Service ids in lower case.
        services: BTreeSet<String>,
        /// Check ids in lower case.
        checks: BTreeSet<String>,
    },
}

impl UnknownEntryPolicy {
    pub(super) fn keeps_service(&self, id: &str) -> bool {
        matches!(self, Self::KeepListed { services, .. } if services.contains(lowercase_id(id).as_ref()))
    }

    pub(super) fn keeps_check(&self, check: &v1::Check) -> bool {
        let Self::KeepListed { services, checks } = self else {
            return false;
        };
        checks.contains(lowercase_id(&check.id).as_ref())
            || services.contains(lowercase_id(&check.service_id).as_ref())
    }

    /// Allows the removal of a service, because a user deregistered it by id. Returns whether it was being kept.
    pub(super) fn release_service(&mut self, id: &str) -> bool {
        if let Self::KeepListed { services, .. } = self {
            services.remove(lowercase_id(id).as_ref())
        } else {
            false
        }
    }

    /// Allows the removal of a check, because a user deregistered it by id. Returns whether it was being kept.
    pub(super) fn release_check(&mut self, id: &str) -> bool {
        if let Self::KeepListed { checks, .. } = self {
            checks.remove(lowercase_id(id).as_ref())
        } else {
            false
        }
    }

    /// Returns the number of unknown entries that are retained.
    pub(super) fn kept_entries(&self) -> usize {
        match self {
            Self::KeepListed { services, checks } => services.len() + checks.len(),
            Self::Remove | Self::KeepAll => 0,
        }
    }
}
