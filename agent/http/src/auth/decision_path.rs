//! Explains which rule decided about a request, for refusals and for the audit log.
//!
//! Owns: [`DecisionExplainer`], which keeps the rules of recent tokens compiled.
//! Never: decides: the answer to a request never depends on it.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use weft_catalog::acl::{AclDefaults, Authorizer, DecisionPath, TokenAuthorizer};
use weft_proto::v1;

use super::permission_check::PermissionCheck;

/// Maximum number of tokens whose rules are kept. An audit log needs those of all clients that write.
const TOKENS_MAX: usize = 64;

/// Finds the rule behind a decision.
#[derive(Default)]
pub(crate) struct DecisionExplainer {
    /// The oldest first.
    recent: Mutex<VecDeque<ExplainedToken>>,
}

/// The rules of a token at one version of the ACL tables.
struct ExplainedToken {
    accessor: String,
    index: u64,
    authorizer: Arc<TokenAuthorizer>,
}

impl DecisionExplainer {
    /// Explains a decision of `authorizer`; `None` while ACLs are disabled.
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
