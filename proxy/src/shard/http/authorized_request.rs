//! A view of a request after authorization. It includes headers set by token verification and authorization services,
//! and excludes headers that clients are not allowed to supply.
//!
//! Variables, rate limits, hashing and logs all use this view, so they never see a client-supplied value for a header
//! that the application trusts.

use std::borrow::Cow;

use weft_catalog::request_conditions::RequestAttributes;

use super::{ParsedRequest, split_query};
use crate::http::header_names::is_same_name;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::LoggedRequest;

#[derive(Clone, Copy)]
pub(in crate::shard) struct AuthorizedRequest<'a> {
    sent: &'a ParsedRequest,
    changes: &'a VerifiedTokens,
}

impl ParsedRequest {
    pub(in crate::shard) const fn authorized<'a>(
        &'a self,
        changes: &'a VerifiedTokens,
    ) -> AuthorizedRequest<'a> {
        AuthorizedRequest {
            sent: self,
            changes,
        }
    }
}

impl<'a> AuthorizedRequest<'a> {
    pub(super) fn values(self, name: &str) -> Vec<&'a [u8]> {
        self.changed_values(name)
            .unwrap_or_else(|| self.sent.values(name))
    }

    /// Calls `by` with the request attributes that config entries match against.
    pub(super) fn with_view<T>(self, by: impl FnOnce(&RequestAttributes<'_>) -> T) -> T {
        let target = self.changes.target(self.sent.target());
        let (path, query) = split_query(&target);
        by(&RequestAttributes {
            method: self.sent.method(),
            path,
            query: query.get(1..).unwrap_or_default(),
            field: &|name| self.values(name),
        })
    }

    /// Calls `by` with the request fields needed for access logs. This is cheaper than [`Self::with_view`].
    pub(in crate::shard) fn with_logged(self, by: impl FnOnce(&LoggedRequest<'_>)) {
        by(&LoggedRequest {
            method: &self.sent.bytes[self.sent.head.method.clone()],
            target: self.changes.target(self.sent.target()).as_bytes(),
            header: &|name| match self.changed_values(name) {
                None => self.sent.joined_values(name),
                Some(values) => (!values.is_empty()).then(|| Cow::Owned(values.join(&b','))),
            },
        });
    }

    /// Returns the header's values after authorization, or `None` if the header is unchanged.
    fn changed_values(self, name: &str) -> Option<Vec<&'a [u8]>> {
        let set = self
            .changes
            .set
            .iter()
            .filter(|(other, _)| is_same_name(name, other));
        let values: Vec<_> = set.map(|(_, value)| value.as_bytes()).collect();
        let is_changed = !values.is_empty()
            || self
                .changes
                .distrusted
                .iter()
                .any(|other| is_same_name(name, other));
        is_changed.then_some(values)
    }
}
