//! Keeps the record of a machine in step with changes of its ACL token.

use weft_proto::v1;

use super::StateChange;
use crate::{keys, machine};

impl StateChange<'_> {
    /// Call this before an operator's command changes or deletes a token. If it is a machine's, the grant in that machine's
    /// certificate must not bring the old permissions back. `updated`: `None` for a deletion.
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
        // A token that also serves other nodes is no longer cleaned up with this one.
        if updated.is_none_or(|updated| updated.node_identities != token.node_identities) {
            record.identities.retain(|identity| !is_holder(identity));
        }
        self.state.put_machine(record);
    }
}
