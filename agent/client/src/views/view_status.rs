//! Lists the cached views and their status for operators.
//!
//! Listing a view does not update its last-used time.

use std::time::Duration;

use weft_catalog::view::ViewTopic;

use super::cached_view::{CachedView, ServerContact};
use super::{CatalogViews, ViewUnavailable};

/// Age after which a view is reported as stale. A healthy server sends a bookmark every second.
const STALE_MILLIS: i64 = 5_000;

/// Whether a view is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewFreshness {
    /// The view is in sync with the servers, or only slightly behind.
    Current,
    /// The view may be behind the servers.
    Stale,
    /// No content has arrived yet.
    Unknown,
}

impl ViewFreshness {
    /// Returns the name used in metrics and API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Stale => "stale",
            Self::Unknown => "unknown",
        }
    }
}

/// Status of one view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewStatus {
    pub topic: ViewTopic,
    pub standing: ViewFreshness,
    /// Time since the view was last in sync with the servers, or `None` if it has no content.
    pub age: Option<Duration>,
    /// Catalog index of the view's content, or 0 if there is no content.
    pub index: u64,
    /// Approximate memory usage in bytes.
    pub bytes: usize,
    /// Time since the view was last read.
    pub unused: Duration,
    /// The error, if a server rejected the view.
    pub refused: Option<ViewUnavailable>,
}

impl CatalogViews {
    /// Returns the status of all views, ordered by topic.
    #[must_use]
    pub fn list(&self) -> Vec<ViewStatus> {
        let now = self.inner.now();
        let contact = &self.inner.contact;
        let views = self.inner.all();
        let mut list: Vec<ViewStatus> = views
            .iter()
            .map(|view| ViewStatus {
                topic: view.topic.clone(),
                standing: view.standing(now, contact),
                age: view.state().map(|_| millis(view.age(now, contact))),
                index: view.state().map_or(0, |state| state.index().get()),
                bytes: view.bytes(),
                unused: millis(now.saturating_sub(view.last_used())),
                refused: view.refusal(),
            })
            .collect();
        list.sort_by(|one, other| one.topic.cmp(&other.topic));
        list
    }
}

impl CachedView {
    pub(super) fn standing(&self, now: i64, contact: &ServerContact) -> ViewFreshness {
        if self.state().is_none() {
            return ViewFreshness::Unknown;
        }
        if self.age(now, contact) > STALE_MILLIS || !self.is_live() {
            return ViewFreshness::Stale;
        }
        ViewFreshness::Current
    }
}

fn millis(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}
