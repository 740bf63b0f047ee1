//! Detects that a command's result is empty because of ACLs.
//!
//! As in Consul, a list responds with status 200 and omits the items that the token may not read. Without an explanation,
//! a missing token would look like an empty cluster.

use std::sync::{Mutex, PoisonError};

use http::StatusCode;

use super::AgentResponse;

const WITHOUT_TOKEN: &str = "the result may be empty because ACLs are enabled and the request had no token; set WEFT_HTTP_TOKEN, or use -token-file";
const FILTERED: &str = "the result may be empty because the token lacks the permission to read it; `weft acl token read -self` shows the token's policies";
/// Paths that commands read only to resolve their arguments. Responses from these paths do not count as results.
const AUXILIARY_PATHS: [&str; 3] = ["/v1/namespaces", "/v1/agent/self", "/v1/status/"];

/// Tracks whether all responses received by a command were empty, and whether ACLs may be the cause.
#[derive(Default)]
pub(super) struct EmptyResultTracker(Mutex<ObservedResults>);

#[derive(Default)]
struct ObservedResults {
    /// True if the command has sent a write request or received data.
    has_result: bool,
    explanation: Option<&'static str>,
}

impl EmptyResultTracker {
    pub(super) fn record(&self, is_read: bool, path: &str, response: &AgentResponse) {
        let mut observed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_read {
            observed.has_result = true;
        } else if response.may_be_hidden_without_token() {
            observed.explanation = Some(WITHOUT_TOKEN);
        } else if response.is_empty_result() {
            if response.is_filtered_by_acls() {
                observed.explanation = Some(FILTERED);
            }
        } else if response.status.is_success() {
            let is_auxiliary = AUXILIARY_PATHS
                .iter()
                .any(|prefix| path.starts_with(prefix));
            observed.has_result |= !is_auxiliary;
        }
    }

    pub(super) fn explanation(&self) -> Option<&'static str> {
        let observed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        observed.explanation.filter(|_| !observed.has_result)
    }
}

impl AgentResponse {
    fn is_empty_result(&self) -> bool {
        let is_empty_json = matches!(self.body.trim_ascii(), b"[]" | b"{}" | b"null");
        self.status == StatusCode::OK && is_empty_json || self.is_missing_key()
    }

    /// Returns `true` if the response is empty, the request had no token, and the default ACL policy is `deny`.
    pub(crate) fn may_be_hidden_without_token(&self) -> bool {
        let policy = self.headers.get("x-consul-default-acl-policy");
        !self.sent_token && policy.is_some_and(|policy| policy == "deny") && self.is_empty_result()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY_HEADER: &str = "x-consul-default-acl-policy";
    const FILTERED_HEADER: &str = "x-consul-results-filtered-by-acls";

    fn response(
        body: &'static str,
        header: &'static str,
        value: &'static str,
        sent_token: bool,
    ) -> AgentResponse {
        let mut headers = http::HeaderMap::new();
        headers.insert(header, value.parse().unwrap());
        AgentResponse {
            status: StatusCode::OK,
            headers,
            body: body.into(),
            sent_token,
            token_is_file_name: false,
            has_path_prefix: false,
        }
    }

    fn explanation_of(response: &AgentResponse) -> Option<&'static str> {
        let tracker = EmptyResultTracker::default();
        tracker.record(true, "/v1/catalog/nodes", response);
        tracker.explanation()
    }

    #[test]
    fn explains_empty_result_only_when_acls_may_be_the_cause() {
        assert_eq!(
            explanation_of(&response("[]\n", POLICY_HEADER, "deny", false)),
            Some(WITHOUT_TOKEN)
        );
        assert_eq!(
            explanation_of(&response("{}", FILTERED_HEADER, "true", true)),
            Some(FILTERED)
        );
        assert_eq!(
            explanation_of(&response("[]", POLICY_HEADER, "deny", true)),
            None
        );
        assert_eq!(
            explanation_of(&response("[1]", POLICY_HEADER, "deny", false)),
            None
        );
        assert_eq!(
            explanation_of(&response("[]", POLICY_HEADER, "allow", false)),
            None
        );
    }

    #[test]
    fn no_explanation_after_write_or_non_empty_response() {
        for (is_read, path, expected) in [
            (true, "/v1/namespaces", Some(WITHOUT_TOKEN)),
            (true, "/v1/kv/a", None),
            (false, "/v1/agent/service/register", None),
        ] {
            let tracker = EmptyResultTracker::default();
            tracker.record(
                is_read,
                path,
                &response("[1]", POLICY_HEADER, "deny", false),
            );
            tracker.record(
                true,
                "/v1/catalog/nodes",
                &response("[]", POLICY_HEADER, "deny", false),
            );
            assert_eq!(tracker.explanation(), expected, "{path}");
        }
    }
}
