//! Handlers for `PUT` and `DELETE` on `/v1/kv/:key`.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::key_ttl;
use weft_proto::v1::{self, KvVerb};

use super::parameters::{bad_combination, flag, number, other_own_parameter, separator};
use super::{key, require_name};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::query::QueryString;
use crate::request::reply::ApiReply;
use crate::request::warnings::with_warnings;

const PUT_PARAMETERS: [&str; 3] = ["ttl", "renew", "persist"];
const DELETE_PARAMETERS: [&str; 1] = ["purge"];

pub(crate) async fn put(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = key(&call)?;
    require_name(&key)?;
    if call.api.config.validate_kv_keys {
        refuse_rewritten_keys(&key)?;
    }
    refuse_conflict(&call, &["cas", "acquire", "release"])?;
    let query = &call.query;
    refuse_unsupported(query, &PUT_PARAMETERS)?;
    let mut entry = v1::KvEntry {
        key: key.into(),
        flags: number(query, "flags")?,
        modify_index: number(query, "cas")?,
        ..Default::default()
    };
    let ttl_verb = ttl_verb(query)?;
    let verb = if let Some(verb) = ttl_verb {
        verb
    } else if query.has("cas") {
        KvVerb::Cas
    } else if let Some(session) = query.get("acquire") {
        session.clone_into(&mut entry.session);
        KvVerb::Lock
    } else if let Some(session) = query.get("release") {
        session.clone_into(&mut entry.session);
        KvVerb::Unlock
    } else {
        KvVerb::Set
    };
    let ttl_millis = ttl_millis(query)?;
    let max = call.api.limits().kv_max_value_bytes;
    entry.value = call.body(max, "limits.kv_max_value_size").await?;
    if ttl_verb.is_some() && !entry.value.is_empty() {
        let text = "?renew and ?persist keep the value: send an empty body, or write the value without them";
        return Err(bad_combination(text.to_owned()));
    }
    let command = v1::KvCommand {
        verb: verb.into(),
        entry: Some(entry),
        ttl_millis,
        purge: false,
    };
    let reply = run(&call, command, &PUT_PARAMETERS).await?;
    let misspelled = call
        .query
        .has("TTL")
        .then(|| "?TTL has no effect; did you mean ?ttl?".to_owned());
    Ok(with_warnings(reply, Vec::from_iter(misspelled)))
}

/// Returns the verb of a request that changes only the TTL.
fn ttl_verb(query: &QueryString) -> Result<Option<KvVerb>, ApiError> {
    let (verb, name) = if flag(query, "persist")? {
        refuse_combination(query, "persist", &["renew", "ttl"])?;
        (KvVerb::Persist, "persist")
    } else if flag(query, "renew")? {
        (KvVerb::Renew, "renew")
    } else {
        return Ok(None);
    };
    refuse_combination(query, name, &["acquire", "release", "flags"])?;
    if query.has("cas") && number(query, "cas")? == 0 {
        return Err(bad_combination(format!(
            "?cas=0 cannot be combined with ?{name}, which needs an existing key"
        )));
    }
    Ok(Some(verb))
}

fn ttl_millis(query: &QueryString) -> Result<u64, ApiError> {
    let Some(text) = query.get("ttl") else {
        return Ok(0);
    };
    refuse_combination(query, "ttl", &["acquire", "release"])?;
    key_ttl::parse_millis(text).map_err(|error| {
        ApiError::bad_request("kv.ttl.invalid", format!("Invalid value for ?ttl: {error}"))
    })
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = key(&call)?;
    refuse_conflict(&call, &["recurse", "cas"])?;
    let query = &call.query;
    refuse_unsupported(query, &DELETE_PARAMETERS)?;
    let verb = if query.has("recurse") {
        call.guard
            .require(AclResource::KeyPrefix, &key, AclAccess::Write)?;
        refuse_partial_tree(query)?;
        KvVerb::DeleteTree
    } else {
        require_name(&key)?;
        call.guard
            .require(AclResource::Key, &key, AclAccess::Write)?;
        if query.has("cas") {
            KvVerb::DeleteCas
        } else {
            KvVerb::Delete
        }
    };
    let entry = v1::KvEntry {
        key: key.into(),
        modify_index: number(query, "cas")?,
        ..Default::default()
    };
    let command = v1::KvCommand {
        verb: verb.into(),
        entry: Some(entry),
        ttl_millis: 0,
        purge: flag(query, "purge")?,
    };
    run(&call, command, &DELETE_PARAMETERS).await
}

/// Rejects the parameters with which a client expects to delete only a part of a tree.
fn refuse_partial_tree(query: &QueryString) -> Result<(), ApiError> {
    if !separator(query).is_empty() {
        return Err(ApiError::unsupported_on_write("separator"));
    }
    if query.get("filter").is_some_and(|filter| !filter.is_empty()) {
        return Err(ApiError::unsupported_on_write("filter"));
    }
    Ok(())
}

async fn run(
    call: &ApiCall,
    command: v1::KvCommand,
    supported: &[&str],
) -> Result<ApiReply, ApiError> {
    let value_bytes = command.entry.as_ref().map_or(0, |entry| entry.value.len());
    let _turn = call.api.writes.keys.turn(value_bytes).await?;
    let outcome = call.write(v1::stamped::Command::Kv(command)).await?;
    let is_done = outcome.result == Some(v1::outcome::Result::Applied(true));
    let applied = supported
        .iter()
        .copied()
        .filter(|name| call.query.has(name));
    Ok(ApiReply::json_bool(is_done).applied(applied))
}

fn refuse_unsupported(query: &QueryString, supported: &[&str]) -> Result<(), ApiError> {
    other_own_parameter(query, supported)
        .map_or(Ok(()), |name| Err(ApiError::unsupported_on_write(name)))
}

fn refuse_combination(query: &QueryString, name: &str, others: &[&str]) -> Result<(), ApiError> {
    match others.iter().find(|other| query.has(other)) {
        Some(other) => Err(bad_combination(format!(
            "?{other} cannot be combined with ?{name}"
        ))),
        None => Ok(()),
    }
}

/// Rejects keys that HTTP clients and proxies would normalize, because such keys could never be read back.
fn refuse_rewritten_keys(key: &[u8]) -> Result<(), ApiError> {
    if key
        .split(|byte| *byte == b'/')
        .any(|segment| segment == b"..")
    {
        return Err(ApiError::bad_request(
            "kv.key.traversal",
            "Invalid key: it has a \"..\" segment",
        ));
    }
    if key.first() == Some(&b' ') || key.last() == Some(&b' ') {
        return Err(ApiError::bad_request(
            "kv.key.spaces",
            "Invalid key: it begins or ends with a space",
        ));
    }
    Ok(())
}

fn refuse_conflict(call: &ApiCall, flags: &[&str]) -> Result<(), ApiError> {
    if flags.iter().filter(|flag| call.query.has(flag)).count() > 1 {
        return Err(ApiError::bad_request(
            "kv.flags.conflict",
            format!("Conflicting flags: {}", call.query.encode()),
        ));
    }
    Ok(())
}
