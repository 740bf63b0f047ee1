//! Handler for `/v1/txn`.
//!
//! Enforces the limits and authorizes each operation. The operations are executed by the catalog. Read-only
//! transactions bypass the Raft log.
//!
//! See the Consul HTTP API docs, "Transactions".

use http::StatusCode;
use http::header::HeaderValue;
use weft_base::saturating_millis;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{ReadTrace, StateReader, TXN_OPS_MAX, mesh};
use weft_config::definition::ServiceDefinition;
use weft_config::definition::service_parse::check_meta;
use weft_proto::json::{DecodeError, JsonWriter, decode, txn};
use weft_proto::v1::{self, KvVerb, stamped::Command, txn_op::Op, txn_result};

use crate::request::blocking::{KNOWN_LEADER, LAST_CONTACT};
use crate::request::body::{mesh_fields, schemas};
use crate::request::call::ApiCall;
use crate::request::error::{ApiError, WEFT_REASON};
use crate::request::error_excerpt::shortened;
use crate::request::narrowing_fields::{refuse_field, refuse_partition};
use crate::request::reply::ApiReply;

/// Maximum number of `get-tree` operations in a transaction that may cover the same key. These operations need no
/// permission because their results are filtered. Without a limit, any client could make a server copy all keys 128
/// times.
const OVERLAPPING_TREES_MAX: usize = 4;

pub(crate) async fn put(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let limits = call.api.limits();
    // As in Consul, the limit is at least the maximum KV value size, so that any value accepted by `/v1/kv/` is
    // accepted here.
    let max = limits.txn_max_bytes.max(limits.kv_max_value_bytes);
    let body = call.body(max, "limits.txn_max_req_len").await?;
    let mut ops = match decode_ops(&call, &body)? {
        Err(DecodeError::Value { field, why }) if field.ends_with(".Verb") => {
            return Ok(unknown_verb(&call, &field, why));
        }
        ops => ops?,
    };
    if ops.len() > TXN_OPS_MAX {
        let text = format!(
            "Transaction contains too many operations ({} > {TXN_OPS_MAX})",
            ops.len()
        );
        return Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "txn.too_many",
            text,
        ));
    }
    check_trees(&ops)?;
    complete(&call, &mut ops)?;
    if let Some(refusal) = authorize(&call, &ops).await? {
        return Ok(refusal);
    }
    if ops.iter().all(weft_catalog::is_read) {
        return read_only(&call, &ops).await;
    }
    let is_key = |op: &v1::TxnOp| matches!(op.op, Some(v1::txn_op::Op::Kv(_)));
    let queue = if ops.iter().any(is_key) {
        &call.api.writes.keys
    } else {
        &call.api.writes.catalog
    };
    let _turn = queue.turn(body.len()).await?;
    let txn = v1::Txn { ops };
    let applied = own_features(&txn);
    let outcome = call.write(Command::Txn(txn)).await?;
    match outcome.result {
        Some(v1::outcome::Result::Txn(outcome)) => Ok(reply(&call, outcome, None).applied(applied)),
        _ => Err(ApiError::internal(
            "txn.outcome",
            "The transaction returned no result",
        )),
    }
}

/// Returns the names of the features in a transaction that Consul does not have.
fn own_features(txn: &v1::Txn) -> Vec<&'static str> {
    let ttl = txn.key_commands().any(v1::KvCommand::uses_ttl);
    let purge = txn.key_commands().any(|command| command.purge);
    ttl.then_some("ttl")
        .into_iter()
        .chain(purge.then_some("purge"))
        .collect()
}

/// Decodes the operations of a transaction. The outer error is returned if the body is not valid JSON or specifies an
/// unsupported namespace or partition. The inner error is returned for an invalid operation.
fn decode_ops(
    call: &ApiCall,
    body: &[u8],
) -> Result<Result<Vec<v1::TxnOp>, DecodeError>, ApiError> {
    let body = call.parse_json(body, &schemas::catalog::OPERATION)?;
    for op in decode::rows(&body)? {
        for kind in ["KV", "Node", "Service", "Check", "Session"] {
            let Some(outer) = op.object(kind)? else {
                continue;
            };
            refuse_partition(&outer)?;
            let advice =
                "only services and checks have a namespace, which is a field of the record itself";
            refuse_field(&outer, "Namespace", advice)?;
            if let Some(record) = outer.object(kind).ok().flatten() {
                refuse_partition(&record)?;
                match kind {
                    "Session" => refuse_field(&record, "Namespace", advice)?,
                    "Service" => mesh_fields::check_types(&record)?,
                    _ => {}
                }
            }
        }
    }
    Ok(txn::ops(&body))
}

/// Builds the response for an operation with an unknown verb. The status is 409 to match Consul, which only detects
/// this during execution. `field` is the verb's path in the body, e.g. `[2].KV.Verb`.
fn unknown_verb(call: &ApiCall, field: &str, why: String) -> ApiReply {
    let index = field.trim_start_matches('[').split(']').next();
    let error = v1::TxnError {
        op_index: index.and_then(|index| index.parse().ok()).unwrap_or(0),
        what: why,
    };
    refused(call, vec![error], "http.body.decode")
}

/// Builds a 409 response with per-operation errors for a transaction that was rejected before execution.
fn refused(call: &ApiCall, errors: Vec<v1::TxnError>, reason: &str) -> ApiReply {
    let outcome = v1::TxnOutcome {
        results: Vec::new(),
        errors,
    };
    let reason = HeaderValue::from_str(reason).unwrap_or(HeaderValue::from_static("http.failed"));
    reply(call, outcome, None).with(WEFT_REASON, reason)
}

fn check_trees(ops: &[v1::TxnOp]) -> Result<(), ApiError> {
    let prefixes = ops.iter().filter_map(|op| match &op.op {
        Some(Op::Kv(op)) if op.verb() == KvVerb::GetTree => Some(&op.entry.as_ref()?.key),
        _ => None,
    });
    for prefix in prefixes.clone() {
        let reads = prefixes.clone().filter(|above| prefix.starts_with(above));
        let count = reads.count();
        if count > OVERLAPPING_TREES_MAX {
            let prefix = String::from_utf8_lossy(prefix);
            let text = format!(
                "Transaction reads the keys under {prefix:?} with {count} get-tree operations; at most {OVERLAPPING_TREES_MAX} are allowed: read them once"
            );
            let status = StatusCode::PAYLOAD_TOO_LARGE;
            return Err(ApiError::new(status, "txn.too_many", text));
        }
    }
    Ok(())
}

/// Validates the operations and sets the datacenter of each node to the local datacenter.
fn complete(call: &ApiCall, ops: &mut [v1::TxnOp]) -> Result<(), ApiError> {
    let value_max = call.api.limits().kv_max_value_bytes;
    for op in ops {
        match &mut op.op {
            Some(Op::Node(v1::NodeOp {
                node: Some(node), ..
            })) => node.datacenter.clone_from(&call.api.deps.info.datacenter),
            Some(Op::Service(v1::ServiceOp {
                service: Some(service),
                ..
            })) => {
                ServiceDefinition::validate_ports(service)?;
                check_meta(&service.meta)?;
            }
            Some(Op::Kv(v1::KvCommand {
                entry: Some(entry), ..
            })) => check_value(entry, value_max)?,
            _ => {}
        }
    }
    Ok(())
}

fn check_value(entry: &v1::KvEntry, max: u64) -> Result<(), ApiError> {
    let size = entry.value.len() as u64;
    if size <= max {
        return Ok(());
    }
    let key = String::from_utf8_lossy(&entry.key);
    let text = format!("Value for key {key:?} is too large ({size} > {max} bytes)");
    Err(ApiError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "kv.value.too_large",
        text,
    ))
}

/// Authorizes all operations before any of them is executed. Returns `None` if all are allowed, or a response with one
/// error per denied operation.
async fn authorize(call: &ApiCall, ops: &[v1::TxnOp]) -> Result<Option<ApiReply>, ApiError> {
    if !call.guard.has_effect() {
        return Ok(None);
    }
    let only_keys = ops.iter().all(|op| matches!(op.op, Some(Op::Kv(_))));
    let state = if only_keys {
        // KV permissions do not depend on stored records, so an up-to-date state is not needed.
        call.api.deps.backend.state()
    } else {
        call.state_for_permissions().await?
    };
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let mut errors = Vec::new();
    let mut reason = None;
    for (op_index, op) in (0_u32..).zip(ops) {
        let checked = match &op.op {
            Some(Op::Kv(op)) => require_key(call, op),
            _ => required_resources(&reader, op)
                .iter()
                .try_for_each(|(resource, name)| {
                    let name = name.as_bytes();
                    call.guard.require(*resource, name, AclAccess::Write)
                }),
        };
        if let Err(failure) = checked {
            let what = failure.text.into_owned();
            errors.push(v1::TxnError { op_index, what });
            reason.get_or_insert(failure.reason);
        }
    }
    Ok(reason.map(|reason| refused(call, errors, &reason)))
}

async fn read_only(call: &ApiCall, ops: &[v1::TxnOp]) -> Result<ApiReply, ApiError> {
    let options = call.options()?;
    let backend = &call.api.deps.backend;
    let meta = call.barrier(options.consistency).await?;
    let outcome = backend.state().read(&ReadTrace::off()).txn_read(ops);
    let nanos = u64::try_from(meta.last_contact.as_nanos()).unwrap_or(u64::MAX);
    let known = if meta.known_leader { "true" } else { "false" };
    let mut reply = reply(call, outcome, Some((nanos, meta.known_leader)));
    if !call.api.response_memory.try_reserve(&mut reply) {
        return Err(crate::overload::response_memory::no_room());
    }
    Ok(reply
        .with(KNOWN_LEADER, HeaderValue::from_static(known))
        .with(
            LAST_CONTACT,
            HeaderValue::from(saturating_millis(meta.last_contact)),
        ))
}

/// Converts a transaction outcome to a response, omitting the rows that the caller may not read.
fn reply(call: &ApiCall, mut outcome: v1::TxnOutcome, read: Option<(u64, bool)>) -> ApiReply {
    outcome.results.retain(|row| may_read(call, row));
    for error in &mut outcome.errors {
        error.what = shortened(std::mem::take(&mut error.what).into()).into_owned();
    }
    let mut json = JsonWriter::with_capacity(256);
    txn::outcome(&mut json, &outcome, read);
    let status = if outcome.errors.is_empty() {
        StatusCode::OK
    } else {
        StatusCode::CONFLICT
    };
    let reply = ApiReply::json(json.into_bytes()).status(status);
    call.mark_filtered(reply)
}

fn may_read(call: &ApiCall, row: &v1::TxnResult) -> bool {
    let (resource, name) = match &row.result {
        Some(txn_result::Result::Kv(entry)) => (AclResource::Key, &*entry.key),
        Some(txn_result::Result::Node(node)) => (AclResource::Node, node.name.as_bytes()),
        Some(txn_result::Result::Service(row)) => {
            let name = row.service.as_ref().map(v1::Service::qualified_name);
            return call
                .guard
                .may_read(AclResource::Service, name.unwrap_or_default().as_bytes());
        }
        Some(txn_result::Result::Check(check)) if check.service_name.is_empty() => {
            (AclResource::Node, check.node.as_bytes())
        }
        Some(txn_result::Result::Check(check)) => {
            return call.guard.may_read(
                AclResource::Service,
                check.qualified_service_name().as_bytes(),
            );
        }
        // Session results are always visible, because the caller has just deleted the session.
        Some(txn_result::Result::Session(_)) | None => return true,
    };
    call.guard.may_read(resource, name)
}

/// Requires the permission for an operation on a key.
fn require_key(call: &ApiCall, op: &v1::KvCommand) -> Result<(), ApiError> {
    let key: &[u8] = op.entry.as_ref().map_or(&[][..], |entry| &entry.key);
    match kv_permission(op.verb()) {
        None => Ok(()),
        Some((resource, access)) => call.guard.require(resource, key, access),
    }
}

/// Returns the resources to which a catalog operation requires write access.
///
/// Modified or deleted rows are checked by their stored name, and created or renamed rows by their new name. A name
/// that is supplied alongside an ID is only checked if the verb writes that name or the row does not exist. Reads need
/// no permission, because their results are filtered.
///
/// The check is not atomic with the transaction: a concurrent write may change a row after it was authorized.
fn required_resources(reader: &StateReader<'_>, op: &v1::TxnOp) -> Vec<(AclResource, String)> {
    let write = |resource, names: Vec<String>| {
        let names = names.into_iter();
        names.map(|name| (resource, name)).collect()
    };
    match &op.op {
        Some(Op::Node(op)) => {
            let wanted = op.node.clone().unwrap_or_default();
            let stored = reader.txn_node(&wanted).map(|row| row.name.clone());
            write(AclResource::Node, changed(op.verb, stored, wanted.name))
        }
        Some(Op::Service(op)) => {
            let wanted = op.service.clone().unwrap_or_default();
            let stored = reader.txn_service(&op.node, &wanted);
            let needs_mesh = creates_or_replaces(op.verb)
                && mesh::needs_mesh_write(&wanted, stored.map(|row| &**row));
            let stored = stored.map(|row| row.qualified_name().into_owned());
            let mut names = changed(op.verb, stored, wanted.qualified_name().into_owned());
            // A proxy receives the traffic for its destination service, so also require write access to the
            // destination.
            names.extend(mesh::destination(&wanted).filter(|_| creates_or_replaces(op.verb)));
            let mut required_resources: Vec<_> = write(AclResource::Service, names);
            required_resources.extend(needs_mesh.then(|| (AclResource::Mesh, String::new())));
            required_resources.extend(sidecar_owner(reader, op.verb, &op.node));
            required_resources
        }
        Some(Op::Check(op)) => {
            let wanted = op.check.clone().unwrap_or_default();
            let stored = reader.txn_check(&wanted).map(|row| check_owner(row));
            let mut required_resources = changed(op.verb, stored, new_check_owner(reader, &wanted));
            required_resources.extend(sidecar_owner(reader, op.verb, &wanted.node));
            required_resources
        }
        Some(Op::Session(op)) => {
            let id = op.session.as_ref().map_or("", |session| &session.id);
            // An unknown session needs no permission, because the operation will fail anyway.
            let session = reader.session(id).rows;
            let node = session.map(|session| session.node.clone());
            write(AclResource::Session, node.into_iter().collect())
        }
        // An empty operation fails anyway, and KV operations are checked by [`require_key`].
        Some(Op::Kv(_)) | None => Vec::new(),
    }
}

/// Returns the node if the verb changes a row of an agentless sidecar, which the service's other instances must not do.
fn sidecar_owner(reader: &StateReader<'_>, verb: i32, node: &str) -> Option<(AclResource, String)> {
    let node = reader.node(node).rows?;
    let is_write = verb != i32::from(v1::CatalogVerb::Get);
    (is_write && weft_cluster::sidecar_node::is_sidecar(node))
        .then(|| (AclResource::Node, node.name.clone()))
}

/// Returns the names to check for write access: the stored name if the row exists, and the requested name if the row is
/// new or the verb renames it. Returns nothing for reads.
fn changed<N: PartialEq>(verb: i32, stored: Option<N>, claimed: N) -> Vec<N> {
    if verb == i32::from(v1::CatalogVerb::Get) {
        return Vec::new();
    }
    let claims =
        stored.is_none() || (creates_or_replaces(verb) && stored.as_ref() != Some(&claimed));
    stored
        .into_iter()
        .chain(claims.then_some(claimed))
        .collect()
}

/// Returns `true` if the verb creates or replaces a row.
fn creates_or_replaces(verb: i32) -> bool {
    [v1::CatalogVerb::Set, v1::CatalogVerb::Cas]
        .iter()
        .any(|creates_or_replaces| verb == i32::from(*creates_or_replaces))
}

/// Returns the ACL resource and name that control access to a check: the check's service, or its node for a node check.
fn check_owner(check: &v1::Check) -> (AclResource, String) {
    if check.service_id.is_empty() {
        (AclResource::Node, check.node.clone())
    } else {
        (
            AclResource::Service,
            check.qualified_service_name().into_owned(),
        )
    }
}

/// Like [`check_owner`], but for a check that is being created. Uses the service's stored name rather than the name in
/// the request.
fn new_check_owner(reader: &StateReader<'_>, wanted: &v1::Check) -> (AclResource, String) {
    let by_id = v1::Service {
        id: wanted.service_id.clone(),
        ..v1::Service::default()
    };
    let (resource, claimed) = check_owner(wanted);
    let service = reader
        .txn_service(&wanted.node, &by_id)
        .filter(|_| resource == AclResource::Service);
    (
        resource,
        service.map_or(claimed, |row| row.qualified_name().into_owned()),
    )
}

/// Returns the permission that a KV verb requires, or `None` for reads, which are filtered instead.
fn kv_permission(verb: KvVerb) -> Option<(AclResource, AclAccess)> {
    match verb {
        KvVerb::Get | KvVerb::GetOrEmpty | KvVerb::GetTree => None,
        KvVerb::CheckIndex | KvVerb::CheckSession => Some((AclResource::Key, AclAccess::Read)),
        KvVerb::DeleteTree => Some((AclResource::KeyPrefix, AclAccess::Write)),
        // As in Consul, `check-not-exists` also requires write access.
        _ => Some((AclResource::Key, AclAccess::Write)),
    }
}
