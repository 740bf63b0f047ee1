//! Finds the ACL rule that allowed or denied a request, for use in error messages and the audit log.
//!
//! [`DecisionExplainer`] caches the compiled rules of recently used tokens. It is purely informational and does not
//! affect authorization.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use weft_catalog::acl::{AclDefaults, Authorizer, DecisionPath, TokenAuthorizer};
use weft_proto::v1;

use super::permission_check::PermissionCheck;

/// Maximum number of tokens with cached rules. With audit logging enabled, the cache should fit the tokens of all
/// clients that write.
const TOKENS_MAX: usize = 64;

/// Finds the ACL rule that determined an authorization decision.
#[derive(Default)]
pub(crate) struct DecisionExplainer {
    /// Cached tokens, oldest first.
    recent: Mutex<VecDeque<ExplainedToken>>,
}

/// A token's compiled rules, valid for one index of the ACL tables.
struct ExplainedToken {
    accessor: String,
    index: u64,
    authorizer: Arc<TokenAuthorizer>,
}

impl DecisionExplainer {
    /// Explains how `authorizer` evaluates `check`. Returns `None` while ACLs are disabled.
    pub(crate) fn explain(
        &self,
        authorizer: &dyn Authorizer,
        defaults: AclDefaults,
        check: &PermissionCheck,
    ) -> Option<DecisionPath> {
        let rules = self.compiled(authorizer.token()?, defaults);
        Some(rules.explain(check.resource, &check.name, check.access))
    }

    fn compiled(
        &self,
        token: &v1::AclResolvedToken,
        defaults: AclDefaults,
    ) -> Arc<TokenAuthorizer> {
        let mut recent = self.recent.lock();
        let known = recent
            .iter()
            .position(|known| known.accessor == token.accessor_id);
        if let Some(at) = known {
            if recent[at].index == token.index {
                return Arc::clone(&recent[at].authorizer);
            }
            recent.remove(at);
        }
        if recent.len() == TOKENS_MAX {
            recent.pop_front();
        }
        let authorizer = Arc::new(TokenAuthorizer::new(Arc::new(token.clone()), defaults));
        recent.push_back(ExplainedToken {
            accessor: token.accessor_id.clone(),
            index: token.index,
            authorizer: Arc::clone(&authorizer),
        });
        authorizer
    }
}
