//! Classifies commands that need special treatment when they are proposed.
//!
//! Defines which commands only the leader may propose, and which are still accepted when the disk is nearly full or too
//! many writes are in flight. It does not validate commands.

use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::ProposalPriority;

/// Returns `true` if only the leader itself may propose the command.
pub(crate) fn is_leader_only(command: &Command) -> bool {
    use v1::acl_command::Op;
    match command {
        Command::SessionExpire(_)
        | Command::KvExpire(_)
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

/// Returns `true` if the command frees space. Such commands are accepted while the disk is nearly full, so that an
/// operator can recover.
pub(crate) fn frees_space(command: &Command) -> bool {
    use v1::KvVerb;
    use v1::acl_command::Op;
    use v1::migration_command::Step;
    match command {
        Command::Deregister(_)
        | Command::SessionDestroy(_)
        | Command::SessionExpire(_)
        | Command::KvExpire(_)
        | Command::RevokeNode(_)
        | Command::SessionRenew(_)
        | Command::RestoreAbort(_)
        | Command::TombstoneReap(_)
        | Command::LeaderStart(_) => true,
        // Keys keep expiring, so their owners must be able to renew them.
        Command::Kv(kv) => matches!(
            kv.verb(),
            KvVerb::Delete | KvVerb::DeleteCas | KvVerb::DeleteTree | KvVerb::Renew
        ),
        // Resuming must remain possible, because copying keys may fill the disk while a migration has paused requests.
        Command::Migration(migration) => matches!(
            migration.step,
            Some(Step::Resume(_) | Step::ResumeIfOverdue(_))
        ),
        // Certificates must be renewed and revoked even when the disk is nearly full.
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

/// Returns the command's priority when too many writes are in flight. Without priorities, a flood of KV writes could
/// mark healthy services critical and expire sessions that are renewed on time.
pub(crate) fn priority(command: &Command) -> ProposalPriority {
    match command {
        Command::Register(_) | Command::Deregister(_) => ProposalPriority::Health,
        Command::Txn(txn) if !uses_keys(txn) => ProposalPriority::Health,
        Command::SessionRenew(_) | Command::SessionDestroy(_) => ProposalPriority::Essential,
        _ if is_leader_only(command) => ProposalPriority::Essential,
        _ => ProposalPriority::Ordinary,
    }
}

/// Returns `true` if the transaction contains a KV operation. Monitors of agentless services report check results in
/// transactions without KV operations.
fn uses_keys(txn: &v1::Txn) -> bool {
    let mut ops = txn.ops.iter().filter_map(|op| op.op.as_ref());
    ops.any(|op| matches!(op, v1::txn_op::Op::Kv(_)))
}

#[cfg(test)]
mod tests {
    use v1::acl_command::Op;

    use super::*;

    #[test]
    fn acl_initialization_and_token_expiry_are_leader_only() {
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
    fn transaction_with_kv_operations_has_ordinary_priority() {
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
