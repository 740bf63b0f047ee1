//! Decodes `/v1/txn` requests and encodes their responses.
//!
//! Transactions are executed elsewhere. See "Transactions" in the Consul HTTP API.

use serde_json::Value;

use super::decode::{DecodeError, JsonObject, rows};
use super::write::JsonWriter;
use super::{input, records};
use crate::v1::txn_op::Op;
use crate::v1::txn_result;
use crate::{key_ttl, v1};

const KV_VERBS: [(&str, v1::KvVerb); 15] = [
    ("set", v1::KvVerb::Set),
    ("cas", v1::KvVerb::Cas),
    ("lock", v1::KvVerb::Lock),
    ("unlock", v1::KvVerb::Unlock),
    ("get", v1::KvVerb::Get),
    ("get-or-empty", v1::KvVerb::GetOrEmpty),
    ("get-tree", v1::KvVerb::GetTree),
    ("check-index", v1::KvVerb::CheckIndex),
    ("check-session", v1::KvVerb::CheckSession),
    ("check-not-exists", v1::KvVerb::CheckNotExists),
    ("delete", v1::KvVerb::Delete),
    ("delete-tree", v1::KvVerb::DeleteTree),
    ("delete-cas", v1::KvVerb::DeleteCas),
    ("renew", v1::KvVerb::Renew),
    ("persist", v1::KvVerb::Persist),
];

const CATALOG_VERBS: [(&str, v1::CatalogVerb); 5] = [
    ("set", v1::CatalogVerb::Set),
    ("cas", v1::CatalogVerb::Cas),
    ("get", v1::CatalogVerb::Get),
    ("delete", v1::CatalogVerb::Delete),
    ("delete-cas", v1::CatalogVerb::DeleteCas),
];

/// Decodes the operations of a request body.
pub fn ops(body: &Value) -> Result<Vec<v1::TxnOp>, DecodeError> {
    rows(body)?
        .iter()
        .map(|object| {
            Ok(v1::TxnOp {
                op: Some(op(object)?),
            })
        })
        .collect()
}

fn op(object: &JsonObject<'_>) -> Result<Op, DecodeError> {
    if let Some(kv) = object.object("KV")? {
        return Ok(Op::Kv(kv_op(&kv)?));
    }
    if let Some(node) = object.object("Node")? {
        let record = node
            .object("Node")?
            .map(|inner| input::node(&inner))
            .transpose()?;
        return Ok(Op::Node(v1::NodeOp {
            verb: catalog_verb(&node)?,
            node: record,
        }));
    }
    if let Some(service) = object.object("Service")? {
        let record = service
            .object("Service")?
            .map(|inner| input::service(&inner, ""))
            .transpose()?;
        let node = service.text("Node")?;
        return Ok(Op::Service(v1::ServiceOp {
            verb: catalog_verb(&service)?,
            node,
            service: record,
        }));
    }
    if let Some(check) = object.object("Check")? {
        let record = check
            .object("Check")?
            .map(|inner| input::check(&inner, ""))
            .transpose()?;
        return Ok(Op::Check(v1::CheckOp {
            verb: catalog_verb(&check)?,
            check: record,
        }));
    }
    if let Some(session) = object.object("Session")? {
        let id = session
            .object("Session")?
            .map(|inner| inner.text("ID"))
            .transpose()?
            .unwrap_or_default();
        let record = v1::Session {
            id,
            ..Default::default()
        };
        return Ok(Op::Session(v1::SessionOp {
            verb: catalog_verb(&session)?,
            session: Some(record),
        }));
    }
    Err(object.bad_value(
        "KV",
        "an operation needs one of KV, Node, Service, Check, Session",
    ))
}

fn kv_op(object: &JsonObject<'_>) -> Result<v1::KvCommand, DecodeError> {
    let verb = verb(object, &KV_VERBS)?;
    let value = object.bytes("Value")?;
    Ok(v1::KvCommand {
        verb: verb.into(),
        entry: Some(v1::KvEntry {
            key: object.text("Key")?.into_bytes().into(),
            value: value.into(),
            flags: object.unsigned("Flags")?,
            session: object.text("Session")?,
            modify_index: object.unsigned("Index")?,
            ..Default::default()
        }),
        ttl_millis: key_ttl_millis(object, verb)?,
        purge: key_purge(object, verb)?,
    })
}

fn key_ttl_millis(object: &JsonObject<'_>, verb: v1::KvVerb) -> Result<u64, DecodeError> {
    use v1::KvVerb::{Cas, Persist, Renew, Set};
    if matches!(verb, Renew | Persist)
        && (!object.bytes("Value")?.is_empty() || object.unsigned("Flags")? != 0)
    {
        return Err(object.bad_value(
            "Value",
            "the verbs renew and persist keep the value and the flags",
        ));
    }
    let text = object.text("TTL")?;
    if text.is_empty() {
        return Ok(0);
    }
    if !matches!(verb, Set | Cas | Renew) {
        return Err(object.bad_value("TTL", "only the verbs set, cas and renew accept a TTL"));
    }
    key_ttl::parse_millis(&text).map_err(|error| object.bad_value("TTL", error))
}

fn key_purge(object: &JsonObject<'_>, verb: v1::KvVerb) -> Result<bool, DecodeError> {
    use v1::KvVerb::{Delete, DeleteCas, DeleteTree};
    let purge = object.flag("Purge")?;
    if purge && !matches!(verb, Delete | DeleteCas | DeleteTree) {
        return Err(object.bad_value(
            "Purge",
            "only the verbs delete, delete-cas and delete-tree accept it",
        ));
    }
    Ok(purge)
}

fn catalog_verb(object: &JsonObject<'_>) -> Result<i32, DecodeError> {
    Ok(verb(object, &CATALOG_VERBS)?.into())
}

fn verb<V: Copy>(object: &JsonObject<'_>, table: &[(&str, V)]) -> Result<V, DecodeError> {
    let name = object.text("Verb")?;
    let found = table
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, verb)| *verb);
    found.ok_or_else(|| object.bad_value("Verb", format_args!("unknown verb {name:?}")))
}

/// Writes the transaction response. `read` is set only for read-only transactions, and contains the time since the last
/// leader contact in nanoseconds and whether a leader is known.
pub fn outcome(json: &mut JsonWriter, outcome: &v1::TxnOutcome, read: Option<(u64, bool)>) {
    json.object(|json| {
        json.key("Results");
        // `Results` is null for a failed transaction. For a successful transaction it is a list, which may be empty.
        if outcome.results.is_empty() && !outcome.errors.is_empty() {
            json.null();
        } else {
            json.list(&outcome.results, result);
        }
        json.key("Errors");
        if outcome.errors.is_empty() {
            json.null();
        } else {
            json.list(&outcome.errors, |json, error| {
                json.object(|json| {
                    json.key("OpIndex").number(error.op_index.into());
                    json.key("What").string(&error.what);
                });
            });
        }
        if let Some((last_contact_nanos, known_leader)) = read {
            json.key("LastContact").number(last_contact_nanos);
            json.key("KnownLeader").boolean(known_leader);
        }
    });
}

fn result(json: &mut JsonWriter, row: &v1::TxnResult) {
    json.object(|json| match &row.result {
        Some(txn_result::Result::Kv(entry)) => {
            records::kv(json.key("KV"), entry, row.expiry, row.with_value)
        }
        Some(txn_result::Result::Node(node)) => records::node(json.key("Node"), node),
        Some(txn_result::Result::Service(inner)) => {
            if let Some(service) = &inner.service {
                records::service(json.key("Service"), service);
            }
        }
        Some(txn_result::Result::Check(check)) => records::check(json.key("Check"), check),
        Some(txn_result::Result::Session(session)) => {
            records::session(json.key("Session"), session)
        }
        None => {}
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_operation_kinds_are_decoded() {
        let body = json!([
            {"KV": {"Verb": "cas", "Key": "a/b", "Value": "aGk=", "Flags": 3, "Index": 9}},
            {"Node": {"Verb": "set", "Node": {"Node": "ext-1", "Address": "10.9.0.1"}}},
            {"Service": {"Verb": "delete", "Node": "ext-1", "Service": {"ID": "pg1"}}},
            {"Check": {"Verb": "get", "Check": {"Node": "ext-1", "CheckID": "c1"}}},
            {"Session": {"Verb": "delete", "Session": {"ID": "u"}}},
        ]);
        let ops = ops(&body).unwrap();
        let Some(Op::Kv(kv)) = &ops[0].op else {
            panic!("not a KV operation")
        };
        let entry = kv.entry.as_ref().unwrap();
        assert_eq!(
            (kv.verb(), &entry.value[..], entry.modify_index),
            (v1::KvVerb::Cas, &b"hi"[..], 9)
        );
        assert!(
            matches!(&ops[4].op, Some(Op::Session(op)) if op.session.as_ref().unwrap().id == "u")
        );
    }

    #[test]
    fn invalid_operations_produce_descriptive_errors() {
        for (body, text) in [
            (
                json!([{"KV": {"Verb": "put"}}]),
                "field [0].KV.Verb: unknown verb \"put\"",
            ),
            (
                json!([{}]),
                "field [0].KV: an operation needs one of KV, Node, Service, Check, Session",
            ),
            (
                json!([{"KV": {"Verb": "set", "Flags": "x"}}]),
                "cannot decode string into field [0].KV.Flags of type unsigned integer",
            ),
        ] {
            assert_eq!(ops(&body).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn results_are_null_only_for_failed_transaction() {
        let mut json = JsonWriter::default();
        outcome(&mut json, &v1::TxnOutcome::default(), None);
        assert_eq!(json.into_bytes(), br#"{"Results":[],"Errors":null}"#);
        let mut json = JsonWriter::default();
        let refused = v1::TxnOutcome {
            errors: vec![v1::TxnError::default()],
            ..v1::TxnOutcome::default()
        };
        outcome(&mut json, &refused, None);
        assert_eq!(
            json.into_bytes(),
            br#"{"Results":null,"Errors":[{"OpIndex":0,"What":""}]}"#
        );
    }
}
