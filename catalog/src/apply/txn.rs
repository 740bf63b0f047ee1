//! Applies transactions. If any operation fails, the whole transaction is rolled back.
//!
//! Implements each transaction verb and its error messages.
//!
//! See the Consul HTTP API, "Transactions".

use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, CatalogVerb, KvVerb, outcome, txn_op::Op};

use crate::apply::{deregister, kv, register, session};
use crate::changed_records::rows::ChangedRows;
use crate::keys;
use crate::read::StateReader;
use crate::read::txn::{self as reads, TxnOpResult};
use crate::refusal::{CatalogCommandResult, invalid};
use crate::rows::StateChange;
use crate::topics::{ReadTrace, TouchedTopics};

/// Maximum number of operations in a transaction.
pub const TXN_OPS_MAX: usize = 128;

pub(crate) fn transact(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::Txn,
) -> CatalogCommandResult {
    if command.ops.len() > TXN_OPS_MAX {
        return Err(invalid(
            "txn.too_many",
            format!(
                "Transaction contains too many operations ({} > {TXN_OPS_MAX})",
                command.ops.len()
            ),
        ));
    }
    let before = change.state.clone();
    let mut touched = TouchedTopics::default();
    let mut rows = ChangedRows::default();
    let mut inner = StateChange {
        state: &mut *change.state,
        touched: &mut touched,
        rows: Some(&mut rows),
        index: change.index,
        stale_nodes: None,
        is_rebuild: false,
        author: change.author,
    };
    let outcome = inner.in_batch(|inner| reads::run(&command.ops, |op| step(inner, now, op)));
    if outcome.errors.is_empty() {
        change.touched.merge(touched);
        if let Some(changed) = &mut change.rows {
            changed.append(rows);
        }
    } else {
        *change.state = before;
    }
    Ok(outcome::Result::Txn(outcome))
}

fn step(change: &mut StateChange<'_>, now: UnixMillis, op: &Op) -> TxnOpResult {
    let trace = ReadTrace::off();
    if let Some(read) = reads::step(&StateReader::new(change.state, &trace), op) {
        return read;
    }
    match op {
        Op::Kv(op) => write_key(change, now, op),
        Op::Node(op) => write_node(change, now, op),
        Op::Service(op) => write_service(change, now, op),
        Op::Check(op) => write_check(change, now, op),
        Op::Session(op) => write_session(change, now, op),
    }
}

fn write_key(change: &mut StateChange<'_>, now: UnixMillis, op: &v1::KvCommand) -> TxnOpResult {
    let entry = op.entry.as_ref().ok_or("Missing key name")?;
    kv::check_bounds(entry).map_err(|refusal| refusal.message)?;
    let key = String::from_utf8_lossy(&entry.key);
    match op.verb() {
        KvVerb::Set => kv::set(change, entry, op.ttl_millis).map_err(|refusal| refusal.message)?,
        KvVerb::Cas => {
            if !kv::cas(change, entry, op.ttl_millis).map_err(|refusal| refusal.message)? {
                return Err(format!("failed to set key {key:?}, index is stale"));
            }
        }
        KvVerb::Renew => {
            if !kv::renew(change, entry, op.ttl_millis).map_err(|refusal| refusal.message)? {
                return Err(format!("failed to renew key {key:?}, index is stale"));
            }
        }
        KvVerb::Persist => {
            if !kv::persist(change, entry).map_err(|refusal| refusal.message)? {
                return Err(format!("failed to persist key {key:?}, index is stale"));
            }
        }
        KvVerb::Lock => match kv::lock(change, now, entry).map_err(|refusal| refusal.message)? {
            kv::KvLockOutcome::Acquired => {}
            kv::KvLockOutcome::Held => {
                return Err(format!("failed to lock key {key:?}, lock is already held"));
            }
            kv::KvLockOutcome::Delayed => {
                return Err(format!("failed to lock key {key:?} due to lock delay"));
            }
        },
        KvVerb::Unlock => {
            if !kv::unlock(change, entry).map_err(|refusal| refusal.message)? {
                return Err(format!(
                    "failed to unlock key {key:?}, lock isn't held, or is held by another session"
                ));
            }
        }
        KvVerb::Delete => kv::delete(change, &entry.key),
        KvVerb::DeleteTree => kv::delete_tree(change, &entry.key),
        KvVerb::DeleteCas => {
            if !kv::delete_cas(change, &entry.key, entry.modify_index) {
                return Err(format!("failed to delete key {key:?}, index is stale"));
            }
        }
        other => return Err(format!("unknown KV verb {:?}", other.as_str_name())),
    }
    kv::purge_history(change, op);
    let wrote = matches!(
        op.verb(),
        KvVerb::Set | KvVerb::Cas | KvVerb::Lock | KvVerb::Unlock | KvVerb::Renew | KvVerb::Persist
    );
    let row = change.state.kv.get(&entry.key[..]).filter(|_| wrote);
    Ok(row
        .map(|row| reads::key_result(change.state, row, false))
        .into_iter()
        .collect())
}

fn write_node(change: &mut StateChange<'_>, now: UnixMillis, op: &v1::NodeOp) -> TxnOpResult {
    let wanted = op.node.as_ref().ok_or("Missing node")?;
    let row = reads::find_node(change.state, wanted).cloned();
    let current = row.as_ref().map_or(0, |row| row.modify_index);
    match op.verb() {
        CatalogVerb::Cas if current != wanted.modify_index => Err(format!(
            "failed to set node {:?}, index is stale",
            wanted.name
        )),
        CatalogVerb::DeleteCas if current != wanted.modify_index => Err(format!(
            "failed to delete node {:?}, index is stale",
            wanted.name
        )),
        CatalogVerb::Set | CatalogVerb::Cas => {
            register::put_node(change, now, wanted).map_err(|refusal| refusal.message)?;
            let row = change.state.nodes.get(keys::fold(&wanted.name).as_ref());
            Ok(row.map(|row| reads::node_result(row)).into_iter().collect())
        }
        CatalogVerb::Delete | CatalogVerb::DeleteCas => {
            if let Some(row) = row {
                deregister::remove_node(change, now, &keys::name(&row.name));
            }
            Ok(Vec::new())
        }
        other => Err(format!("unknown Node verb {:?}", other.as_str_name())),
    }
}

fn write_service(change: &mut StateChange<'_>, now: UnixMillis, op: &v1::ServiceOp) -> TxnOpResult {
    let wanted = op.service.as_ref().ok_or("Missing service")?;
    let node = keys::name(&op.node);
    let current =
        reads::find_service(change.state, &op.node, wanted).map_or(0, |row| row.modify_index);
    match op.verb() {
        CatalogVerb::Cas if current != wanted.modify_index => Err(format!(
            "failed to set service {:?} on node {:?}, index is stale",
            wanted.id, op.node
        )),
        CatalogVerb::DeleteCas if current != wanted.modify_index => Err(format!(
            "failed to delete service {:?} on node {:?}, index is stale",
            wanted.id, op.node
        )),
        CatalogVerb::Set | CatalogVerb::Cas => {
            register::put_service(change, &node, wanted).map_err(|refusal| refusal.message)?;
            let row = reads::find_service(change.state, &op.node, wanted);
            Ok(row
                .map(|row| reads::service_result(&op.node, row))
                .into_iter()
                .collect())
        }
        CatalogVerb::Delete | CatalogVerb::DeleteCas => {
            if let Some(id) =
                reads::find_service(change.state, &op.node, wanted).map(|row| keys::name(&row.id))
            {
                deregister::remove_service(change, now, &node, &id);
            }
            Ok(Vec::new())
        }
        other => Err(format!("unknown Service verb {:?}", other.as_str_name())),
    }
}

fn write_check(change: &mut StateChange<'_>, now: UnixMillis, op: &v1::CheckOp) -> TxnOpResult {
    let wanted = op.check.as_ref().ok_or("Missing check")?;
    let node = keys::name(&wanted.node);
    let current = reads::find_check(change.state, wanted).map_or(0, |row| row.modify_index);
    match op.verb() {
        CatalogVerb::Cas if current != wanted.modify_index => Err(format!(
            "failed to set check {:?} on node {:?}, index is stale",
            wanted.id, wanted.node
        )),
        CatalogVerb::DeleteCas if current != wanted.modify_index => Err(format!(
            "failed to delete check {:?} on node {:?}, index is stale",
            wanted.id, wanted.node
        )),
        CatalogVerb::Set | CatalogVerb::Cas => {
            register::put_check(change, now, &node, wanted).map_err(|refusal| refusal.message)?;
            let row = reads::find_check(change.state, wanted);
            Ok(row
                .map(|row| reads::check_result(row))
                .into_iter()
                .collect())
        }
        CatalogVerb::Delete | CatalogVerb::DeleteCas => {
            if let Some(id) = reads::find_check(change.state, wanted).map(|row| keys::name(&row.id))
            {
                deregister::remove_check(change, now, &node, &id);
            }
            Ok(Vec::new())
        }
        other => Err(format!("unknown Check verb {:?}", other.as_str_name())),
    }
}

fn write_session(change: &mut StateChange<'_>, now: UnixMillis, op: &v1::SessionOp) -> TxnOpResult {
    let wanted = op.session.as_ref().ok_or("Missing session")?;
    if op.verb() != CatalogVerb::Delete {
        return Err(format!(
            "unknown Session verb {:?}",
            op.verb().as_str_name()
        ));
    }
    session::invalidate(change, now, &keys::name(&wanted.id));
    Ok(Vec::new())
}
