//! Kinds of commands that get special treatment when they are proposed.
//!
//! Owns: which commands only the leader may propose, which are accepted although the disk is nearly full, and which are
//! accepted although too many writes are in flight.
//! Never: checks a command's content.

use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::ProposalPriority;

/// Whether only the leader itself proposes such commands.
pub(crate) fn is_leader_only(command: &Command) -> bool {
    use v1::acl_command::Op;
    match command {
        Command::SessionExpire(_)
        | Command::TombstoneReap(_)
        | Command::ClusterVersion(_)
        | Command::LeaderStart(_)
        | Command::StateHash(_)
        | Command::ServerKey(_)
        | Command::MeshCa(_)
        | Command::Acme(_) => true,
        Command::Machine(machine) => is_leader_duty(machine),
        Command::Acl(acl) => match &acl.op {
            Some(Op::Initialize(_) | Op::SecretsKey(_)) => true,
            Some(Op::TokensDelete(tokens)) => tokens.expired,
            _ => false,
        },
        _ => false,
    }
}

/// Whether the command frees space. Such commands are accepted while the disk is nearly full, so that an operator can
/// recover.
pub(crate) fn frees_space(command: &Command) -> bool {
    use v1::KvVerb;
    use v1::acl_command::Op;
    use v1::migration_command::Step;
    match command {
        Command::Deregister(_)
        | Command::SessionDestroy(_)
        | Command::SessionExpire(_)
        | Command::RevokeNode(_)
        | Command::SessionRenew(_)
        | Command::RestoreAbort(_)
        | Command::TombstoneReap(_)
        | Command::LeaderStart(_) => true,
        Command::Kv(kv) => matches!(
            kv.verb(),
            KvVerb::Delete | KvVerb::DeleteCas | KvVerb::DeleteTree
        ),
        // A copy of keys may have filled the disk while requests are paused.
        Command::Migration(migration) => matches!(
            migration.step,
            Some(Step::Resume(_) | Step::ResumeIfOverdue(_))
        ),
        // Certificates must be renewed and revoked even then.
        Command::Machine(machine) => is_leader_duty(machine),
        Command::ConfigEntry(entry) => deletes(entry),
        Command::ConfigEntries(batch) => batch.changes.iter().all(deletes),
        Command::Intention(intention) => matches!(
            intention.change,
            Some(v1::intention_command::Change::Remove(_))
        ),
        Command::Namespace(namespace) => matches!(
            namespace.verb(),
            v1::NamespaceVerb::Delete | v1::NamespaceVerb::DeleteWithEntries
        ),
        Command::PreparedQuery(query) => query.verb() == v1::PreparedQueryVerb::Delete,
        Command::Acl(acl) => matches!(
            acl.op,
            Some(
                Op::TokensDelete(_)
                    | Op::PolicyDelete(_)
                    | Op::RoleDelete(_)
                    | Op::AuthMethodDelete(_)
                    | Op::BindingRuleDelete(_)
            )
        ),
        _ => false,
    }
}

fn is_leader_duty(command: &v1::MachineCommand) -> bool {
    use v1::machine_command::Op;
    matches!(
        command.op,
        Some(Op::Cleanup(_) | Op::LeafIssued(_) | Op::CutOff(_))
    )
}

fn deletes(entry: &v1::ConfigEntryCommand) -> bool {
    matches!(
        entry.verb(),
        v1::ConfigEntryVerb::Delete | v1::ConfigEntryVerb::DeleteCas
    )
}

/// Priority while too many writes are in flight. Otherwise a flood of writes to keys could make healthy services
/// critical, and end sessions whose holders renew them in time.
pub(crate) fn priority(command: &Command) -> ProposalPriority {
    match command {
        Command::Register(_) | Command::Deregister(_) => ProposalPriority::Health,
        Command::Txn(txn) if !uses_keys(txn) => ProposalPriority::Health,
        Command::SessionRenew(_) | Command::SessionDestroy(_) => ProposalPriority::Essential,
        _ if is_leader_only(command) => ProposalPriority::Essential,
        _ => ProposalPriority::Ordinary,
    }
}

/// Monitors of services without an agent report the results of many checks in one transaction, without keys.
fn uses_keys(txn: &v1::Txn) -> bool {
    let mut ops = txn.ops.iter().filter_map(|op| op.op.as_ref());
    ops.any(|op| matches!(op, v1::txn_op::Op::Kv(_)))
}

#[cfg(test)]
mod tests {
    use v1::acl_command::Op;

    use super::*;

    #[test]
    fn only_the_leader_creates_the_first_tokens_and_deletes_expired_ones() {
        let is_refused = |op| {
            is_leader_only(&Command::Acl(v1::AclCommand {
                secret: Default::default(),
                op: Some(op),
                update: false,
            }))
        };
        let delete = |expired| {
            Op::TokensDelete(v1::AclTokensDelete {
                accessor_ids: vec!["a".into()],
                expired,
            })
        };
        assert!(is_refused(Op::Initialize(v1::AclInitialize::default())));
        assert!(is_refused(delete(true)));
        assert!(!is_refused(delete(false)), "a user deletes a token");
        assert!(!is_refused(Op::Bootstrap(v1::AclBootstrap::default())));
    }

    #[test]
    fn transactions_with_keys_are_ordinary() {
        let check = || v1::txn_op::Op::Check(v1::CheckOp::default());
        let key = || v1::txn_op::Op::Kv(v1::KvCommand::default());
        let priority = |ops: Vec<v1::txn_op::Op>| {
            let ops = ops.into_iter().map(|op| v1::TxnOp { op: Some(op) });
            priority(&Command::Txn(v1::Txn { ops: ops.collect() }))
        };
        assert_eq!(priority(vec![check(), check()]), ProposalPriority::Health);
        assert_eq!(priority(vec![check(), key()]), ProposalPriority::Ordinary);
    }
}
