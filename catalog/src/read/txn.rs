//! Read operations in transactions, which can be used alone or combined with writes.
//!
//! Defines the result and the error messages of each read operation.

use std::sync::Arc;

use weft_proto::v1::{self, CatalogVerb, KvEntry, KvVerb, txn_op::Op, txn_result};

use crate::keys::{self, NamePairRef};
use crate::read::StateReader;
use crate::state::CatalogState;

/// The results of one transaction operation, or its error message.
pub(crate) type TxnOpResult = Result<Vec<v1::TxnResult>, String>;

impl StateReader<'_> {
    /// Runs a read-only transaction. Any write operation in `ops` fails.
    #[must_use]
    pub fn txn_read(&self, ops: &[v1::TxnOp]) -> v1::TxnOutcome {
        run(ops, |op| {
            step(self, op).unwrap_or_else(|| Err("a write needs the log".to_owned()))
        })
    }
}

/// Lookups for the existing rows that transaction operations refer to. Permissions must be checked against these rows,
/// because an operation can select a row by ID while supplying an arbitrary name.
impl<'a> StateReader<'a> {
    /// Returns the existing node that an operation refers to. Looks up by ID, or by name if the ID is empty.
    #[must_use]
    pub fn txn_node(&self, wanted: &v1::Node) -> Option<&'a Arc<v1::Node>> {
        find_node(self.state, wanted)
    }

    /// Returns the existing service on `node` that an operation refers to. Looks up by ID, or by name if the ID is
    /// empty.
    #[must_use]
    pub fn txn_service(&self, node: &str, wanted: &v1::Service) -> Option<&'a Arc<v1::Service>> {
        find_service(self.state, node, wanted)
    }

    /// Returns the existing check that an operation refers to. Looks up by ID, or by name if the ID is empty.
    #[must_use]
    pub fn txn_check(&self, wanted: &v1::Check) -> Option<&'a Arc<v1::Check>> {
        find_check(self.state, wanted)
    }
}

/// Returns `true` if the operation is read-only.
#[must_use]
pub fn is_read(op: &v1::TxnOp) -> bool {
    match &op.op {
        Some(Op::Kv(op)) => matches!(
            op.verb(),
            KvVerb::Get
                | KvVerb::GetOrEmpty
                | KvVerb::GetTree
                | KvVerb::CheckIndex
                | KvVerb::CheckSession
                | KvVerb::CheckNotExists
        ),
        Some(Op::Node(op)) => op.verb() == CatalogVerb::Get,
        Some(Op::Service(op)) => op.verb() == CatalogVerb::Get,
        Some(Op::Check(op)) => op.verb() == CatalogVerb::Get,
        Some(Op::Session(_)) | None => false,
    }
}

/// Runs every operation, even after a failure, so that the user sees all errors at once.
pub(crate) fn run(ops: &[v1::TxnOp], mut step: impl FnMut(&Op) -> TxnOpResult) -> v1::TxnOutcome {
    let mut outcome = v1::TxnOutcome::default();
    for (op_index, op) in (0_u32..).zip(ops) {
        let done = op
            .op
            .as_ref()
            .map_or_else(|| Err("operation is empty".to_owned()), &mut step);
        match done {
            Ok(results) => outcome.results.extend(results),
            Err(what) => outcome.errors.push(v1::TxnError { op_index, what }),
        }
    }
    if !outcome.errors.is_empty() {
        outcome.results.clear();
    }
    outcome
}

/// Runs a read operation. Returns `None` if `op` is a write.
pub(crate) fn step(reader: &StateReader<'_>, op: &Op) -> Option<TxnOpResult> {
    match op {
        Op::Kv(op) => read_key(reader, op),
        Op::Node(op) if op.verb() == CatalogVerb::Get => Some(get_node(reader, op)),
        Op::Service(op) if op.verb() == CatalogVerb::Get => Some(get_service(reader, op)),
        Op::Check(op) if op.verb() == CatalogVerb::Get => Some(get_check(reader, op)),
        _ => None,
    }
}

fn read_key(reader: &StateReader<'_>, op: &v1::KvCommand) -> Option<TxnOpResult> {
    let Some(wanted) = &op.entry else {
        return Some(Err("Missing key name".to_owned()));
    };
    let of_tree = matches!(op.verb(), KvVerb::GetTree | KvVerb::DeleteTree);
    if wanted.key.is_empty() && !of_tree {
        return Some(Err("Must provide key".to_owned()));
    }
    let get = || reader.kv_get(&wanted.key).rows;
    let missing = || Err(format!("key {:?} doesn't exist", key_text(wanted)));
    let unchecked = |what: &str| {
        Err(format!(
            "failed to check {what}, key {:?} doesn't exist",
            key_text(wanted)
        ))
    };
    Some(match op.verb() {
        KvVerb::Get => {
            get().map_or_else(missing, |row| Ok(vec![key_result(reader.state, row, true)]))
        }
        KvVerb::GetOrEmpty => Ok(vec![get().map_or_else(
            || empty_result(wanted),
            |row| key_result(reader.state, row, true),
        )]),
        KvVerb::GetTree => Ok(reader
            .kv_list(&wanted.key)
            .rows
            .into_iter()
            .map(|row| key_result(reader.state, row, true))
            .collect()),
        KvVerb::CheckIndex => get().map_or_else(
            || unchecked("index"),
            |row| check_index(reader.state, wanted, row),
        ),
        KvVerb::CheckSession => get().map_or_else(
            || unchecked("session"),
            |row| check_session(reader.state, wanted, row),
        ),
        KvVerb::CheckNotExists => match get() {
            Some(_) => Err(format!("key {:?} exists", key_text(wanted))),
            None => Ok(Vec::new()),
        },
        _ => return None,
    })
}

fn check_index(state: &CatalogState, wanted: &KvEntry, row: &Arc<KvEntry>) -> TxnOpResult {
    if row.modify_index == wanted.modify_index {
        return Ok(vec![key_result(state, row, false)]);
    }
    Err(format!(
        "failed index check for key {:?}, current modify index {} != {}",
        key_text(wanted),
        row.modify_index,
        wanted.modify_index
    ))
}

fn check_session(state: &CatalogState, wanted: &KvEntry, row: &Arc<KvEntry>) -> TxnOpResult {
    if row.session.eq_ignore_ascii_case(&wanted.session) {
        return Ok(vec![key_result(state, row, false)]);
    }
    Err(format!(
        "failed session check for key {:?}, current session {:?} != {:?}",
        key_text(wanted),
        row.session,
        wanted.session
    ))
}

fn get_node(reader: &StateReader<'_>, op: &v1::NodeOp) -> TxnOpResult {
    let wanted = op.node.as_ref().ok_or("Missing node")?;
    let row = if wanted.id.is_empty() {
        reader.node(&wanted.name)
    } else {
        reader.node_by_id(&wanted.id)
    };
    match row.rows {
        Some(row) => Ok(vec![node_result(row)]),
        None => Err(format!("node {:?} doesn't exist", wanted.name)),
    }
}

fn get_service(reader: &StateReader<'_>, op: &v1::ServiceOp) -> TxnOpResult {
    let wanted = op.service.as_ref().ok_or("Missing service")?;
    reader.note_node(&op.node);
    match find_service(reader.state, &op.node, wanted) {
        Some(row) => Ok(vec![service_result(&op.node, row)]),
        None => Err(format!(
            "service {:?} on node {:?} doesn't exist",
            wanted.id, op.node
        )),
    }
}

fn get_check(reader: &StateReader<'_>, op: &v1::CheckOp) -> TxnOpResult {
    let wanted = op.check.as_ref().ok_or("Missing check")?;
    reader.note_node(&wanted.node);
    match find_check(reader.state, wanted) {
        Some(row) => Ok(vec![check_result(row)]),
        None => Err(format!(
            "check {:?} on node {:?} doesn't exist",
            wanted.id, wanted.node
        )),
    }
}

/// Finds the node that an operation refers to. Looks up by ID, or by name if the ID is empty.
pub(crate) fn find_node<'a>(
    state: &'a CatalogState,
    wanted: &v1::Node,
) -> Option<&'a Arc<v1::Node>> {
    if wanted.id.is_empty() {
        return state.nodes.get(keys::fold(&wanted.name).as_ref());
    }
    state
        .nodes
        .get(state.node_ids.get(keys::fold(&wanted.id).as_ref())?)
}

pub(crate) fn find_service<'a>(
    state: &'a CatalogState,
    node: &str,
    wanted: &v1::Service,
) -> Option<&'a Arc<v1::Service>> {
    let id = if wanted.id.is_empty() {
        &wanted.name
    } else {
        &wanted.id
    };
    state
        .services
        .get(&NamePairRef(&keys::fold(node), &keys::fold(id)))
}

pub(crate) fn find_check<'a>(
    state: &'a CatalogState,
    wanted: &v1::Check,
) -> Option<&'a Arc<v1::Check>> {
    let id = if wanted.id.is_empty() {
        &wanted.name
    } else {
        &wanted.id
    };
    state
        .checks
        .get(&NamePairRef(&keys::fold(&wanted.node), &keys::fold(id)))
}

pub(crate) fn key_result(
    state: &CatalogState,
    row: &Arc<KvEntry>,
    with_value: bool,
) -> v1::TxnResult {
    let mut entry = KvEntry::clone(row);
    if !with_value {
        entry.value.clear();
    }
    v1::TxnResult {
        expiry: state.key_expiries.get(&row.key),
        ..result(txn_result::Result::Kv(entry), with_value)
    }
}

fn empty_result(wanted: &KvEntry) -> v1::TxnResult {
    result(
        txn_result::Result::Kv(KvEntry {
            key: wanted.key.clone(),
            ..KvEntry::default()
        }),
        true,
    )
}

pub(crate) fn node_result(row: &v1::Node) -> v1::TxnResult {
    result(txn_result::Result::Node(row.clone()), false)
}

pub(crate) fn service_result(node: &str, row: &v1::Service) -> v1::TxnResult {
    let service = v1::NodeService {
        node: node.to_owned(),
        service: Some(row.clone()),
    };
    result(txn_result::Result::Service(service), false)
}

pub(crate) fn check_result(row: &v1::Check) -> v1::TxnResult {
    result(txn_result::Result::Check(row.clone()), false)
}

/// Converts a key to a string for error messages.
fn key_text(entry: &KvEntry) -> String {
    String::from_utf8_lossy(&entry.key).into_owned()
}

const fn result(result: txn_result::Result, with_value: bool) -> v1::TxnResult {
    v1::TxnResult {
        result: Some(result),
        with_value,
        expiry: None,
    }
}
