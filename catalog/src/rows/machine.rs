//! Keeps machine records in sync with changes to their ACL tokens.

use weft_proto::v1;

use super::StateChange;
use crate::{keys, machine};

impl StateChange<'_> {
    /// Invalidates a machine's grant, so that the grant cannot be used to restore the old permissions of the machine's
    /// token.
    ///
    /// Must be called before an operator command updates or deletes a token. `updated` is the new token, or `None` for
    /// a deletion. Does nothing if the token does not belong to a machine.
    pub(crate) fn withdraw_grant(&mut self, accessor_id: &str, updated: Option<&v1::AclToken>) {
        let Some(token) = self.state.acl.tokens.get(&*keys::fold(accessor_id)) else {
            return;
        };
        let is_holder = |identity: &v1::MachineIdentity| identity.accessor_id == token.accessor_id;
        let record = token
            .node_identities
            .first()
            .and_then(|node| self.state.machine(&node.node_name));
        let Some(mut record) = record
            .filter(|record| record.identities.iter().any(is_holder))
            .cloned()
        else {
            return;
        };
        machine::withdraw_grants(&mut record, self.state.cluster_time());
        // Detach the token from this machine if it is deleted or its node identities change, so that machine cleanup
        // does not remove a token that other nodes use.
        if updated.is_none_or(|updated| updated.node_identities != token.node_identities) {
            record.identities.retain(|identity| !is_holder(identity));
        }
        self.state.put_machine(record);
    }
}
