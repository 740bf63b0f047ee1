//! Errors that occur while ordering a certificate.
//!
//! Defines the reason ids, and which parts of an unfinished order can be reused after each failure. The `schedule`
//! module decides when to retry.

use std::time::Duration;

use instant_acme::{Error, Problem};

use crate::ca::CaError;

/// Prefix of the error types of RFC 8555 §6.7.
const ERROR_TYPE: &str = "urn:ietf:params:acme:error:";
/// Reason id used when the CA rejects the account.
pub(super) const REFUSED_ACCOUNT: &str = "acme.account";
/// Maximum length of a stored message.
const MESSAGE_CHARS_MAX: usize = 500;

/// A failed attempt to obtain a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AcmeFailure {
    /// Stable reason id.
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) kept: KeptProgress,
    /// Time after which the CA accepts another request.
    pub(super) retry_after: Option<Duration>,
}

/// The progress that the next attempt can reuse after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeptProgress {
    /// The open order can be resumed.
    Order,
    /// Only the account can be reused. The order has failed permanently.
    Account,
    /// Nothing can be reused, because the CA does not recognize the account.
    Nothing,
    /// A local precondition is not met. All progress is kept, and the attempt does not count as failed.
    Waiting,
    /// The state was modified concurrently, or this server is no longer the leader. The failure is not recorded.
    Superseded,
}

impl AcmeFailure {
    pub(super) fn new(
        reason: &'static str,
        message: impl Into<String>,
        kept: KeptProgress,
    ) -> Self {
        let message: String = message.into();
        Self {
            reason,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            kept,
            retry_after: None,
        }
    }

    pub(super) fn after(self, retry_after: Option<Duration>) -> Self {
        Self {
            retry_after,
            ..self
        }
    }
}

impl From<Error> for AcmeFailure {
    fn from(error: Error) -> Self {
        match &error {
            Error::Api(problem) => Self::from(problem),
            Error::Timeout(_) => Self::new(
                "acme.unreachable",
                "the certificate authority did not finish the order in time",
                KeptProgress::Order,
            ),
            Error::Json(_) => Self::new(
                "acme.unreachable",
                "the response does not come from a certificate authority: check Directory",
                KeptProgress::Order,
            ),
            _ => Self::new("acme.unreachable", error.to_string(), KeptProgress::Order),
        }
    }
}

impl From<&Problem> for AcmeFailure {
    fn from(problem: &Problem) -> Self {
        let kind = problem.r#type.as_deref().unwrap_or_default();
        let (reason, kept) = match kind.strip_prefix(ERROR_TYPE).unwrap_or(kind) {
            "rateLimited" => ("acme.rate_limited", KeptProgress::Order),
            "serverInternal" | "badNonce" => ("acme.refused", KeptProgress::Order),
            "accountDoesNotExist" => (REFUSED_ACCOUNT, KeptProgress::Nothing),
            "externalAccountRequired"
            | "invalidContact"
            | "unsupportedContact"
            | "userActionRequired" => (REFUSED_ACCOUNT, KeptProgress::Account),
            _ => ("acme.refused", KeptProgress::Account),
        };
        Self::new(reason, text_of(problem), kept)
    }
}

impl From<CaError> for AcmeFailure {
    fn from(error: CaError) -> Self {
        Self::new("acme.keys", error.text, KeptProgress::Order)
    }
}

/// Returns `true` if the problem is a rate limit error.
pub(super) fn is_rate_limit(problem: &Problem) -> bool {
    let kind = problem.r#type.as_deref();
    kind.and_then(|kind| kind.strip_prefix(ERROR_TYPE)) == Some("rateLimited")
}

/// Returns the CA's error message, including the subproblems for individual host names.
pub(super) fn text_of(problem: &Problem) -> String {
    let own = problem.detail.clone().or_else(|| problem.r#type.clone());
    let parts = problem.subproblems.iter().map(ToString::to_string);
    let all: Vec<String> = own.into_iter().chain(parts).collect();
    if all.is_empty() {
        "the certificate authority refused without an explanation".to_owned()
    } else {
        all.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acme_error_type_determines_reason_and_kept_progress() {
        for (kind, reason, kept) in [
            ("rateLimited", "acme.rate_limited", KeptProgress::Order),
            ("accountDoesNotExist", "acme.account", KeptProgress::Nothing),
            ("rejectedIdentifier", "acme.refused", KeptProgress::Account),
            ("serverInternal", "acme.refused", KeptProgress::Order),
        ] {
            let json = format!(r#"{{"type":"{ERROR_TYPE}{kind}","detail":"no {kind}"}}"#);
            let problem: Problem = serde_json::from_str(&json).unwrap();
            let failure = AcmeFailure::from(Error::Api(problem));
            assert_eq!((failure.reason, failure.kept), (reason, kept), "{kind}");
            assert_eq!(failure.message, format!("no {kind}"));
        }
    }
}
