//! Constructors for command results and rejections.
//!
//! A rejection (`Refusal`) has a kind, a stable reason ID and a user-facing message. A rejected command leaves the
//! state unchanged.

use weft_proto::v1::{self, RefusalKind, outcome};

/// The result of a command, without its index.
pub(crate) type CatalogCommandResult = Result<outcome::Result, v1::Refusal>;

pub(crate) fn refusal(
    kind: RefusalKind,
    reason: &'static str,
    message: impl Into<String>,
) -> v1::Refusal {
    v1::Refusal {
        kind: kind.into(),
        reason: reason.to_owned(),
        message: message.into(),
    }
}

pub(crate) fn invalid(reason: &'static str, message: impl Into<String>) -> v1::Refusal {
    refusal(RefusalKind::Invalid, reason, message)
}

pub(crate) fn not_found(reason: &'static str, message: impl Into<String>) -> v1::Refusal {
    refusal(RefusalKind::NotFound, reason, message)
}

pub(crate) fn conflict(reason: &'static str, message: impl Into<String>) -> v1::Refusal {
    refusal(RefusalKind::Conflict, reason, message)
}

/// Builds a rejection for cases in which Consul responds with status 500 and this message.
pub(crate) fn internal(reason: &'static str, message: impl Into<String>) -> v1::Refusal {
    refusal(RefusalKind::Internal, reason, message)
}

pub(crate) const fn unit() -> outcome::Result {
    outcome::Result::Unit(v1::Unit {})
}

pub(crate) const fn applied(verdict: bool) -> outcome::Result {
    outcome::Result::Applied(verdict)
}
