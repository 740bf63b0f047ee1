//! Handlers for `/v1/kv/:key`: reads (single key, raw, recurse and keys) and writes.
//!
//! Keys are treated as opaque, except that keys that Consul rejects are also rejected here.
//!
//! See the Consul HTTP API docs, "KV Store".

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use weft_catalog::IndexedResult;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::json::{JsonWriter, records};
use weft_proto::v1::{self, KvVerb};

use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Estimated JSON size of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// Response header that contains the wrapping sum of the modify indexes of all keys under the prefix, including keys
/// that `since` filters out.
const INDEX_SUM: HeaderName = HeaderName::from_static("x-weft-index-sum");

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = key(&call)?;
    if call.query.has("keys") {
        return keys(&call, &key).await;
    }
    if call.query.has("recurse") {
        return list(&call, &key).await;
    }
    require_name(&key)?;
    call.guard
        .require(AclResource::Key, &key, AclAccess::Read)?;
    let raw = call.query.has("raw");
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.kv_get(&key);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        ReadResult::exact(
            index,
            match answer.rows {
                None => missing(),
                Some(entry) if raw => raw_value(entry.value.clone()),
                Some(entry) => one(entry),
            },
        )
    })
    .await
}

fn missing() -> ApiReply {
    ApiReply::empty().status(StatusCode::NOT_FOUND)
}

fn one(entry: &v1::KvEntry) -> ApiReply {
    let size = entry.key.len() + entry.value.len() * 4 / 3 + ENTRY_OVERHEAD_BYTES;
    let mut json = JsonWriter::with_capacity(size);
    json.array(|json| records::kv(json, entry, true));
    ApiReply::json(json.into_bytes())
}

/// Returns the raw value. The headers prevent browsers from interpreting user data as HTML.
fn raw_value(value: Bytes) -> ApiReply {
    ApiReply::bytes("text/plain", value)
        .with(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))
        .with(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"))
}

/// Requires `list` access to `prefix` if `acl.enable_key_list_policy` is set. If the setting is off, only per-key
/// permissions apply.
fn require_list(call: &ApiCall, prefix: &[u8]) -> Result<(), ApiError> {
    if !call.guard.is_enforced() || !call.api.deps.access.defaults().key_list_policy {
        return Ok(());
    }
    call.guard
        .require(AclResource::Key, prefix, AclAccess::List)
}

async fn list(call: &ApiCall, prefix: &[u8]) -> Result<ApiReply, ApiError> {
    require_list(call, prefix)?;
    let since = call
        .query
        .has("since")
        .then(|| number(call, "since"))
        .transpose()?;
    read(call, ReadFeatures::PLAIN, |pass| {
        let mut answer = pass.reader.kv_list(prefix);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let may_read = |key: &[u8]| call.guard.may_read(AclResource::Key, key);
        answer.rows.retain(|entry| may_read(&entry.key));
        if answer.rows.is_empty() {
            return ReadResult::exact(index, missing());
        }
        let index_sum = since.map(|since| {
            let sum = answer
                .rows
                .iter()
                .map(|entry| entry.modify_index)
                .fold(0, u64::wrapping_add);
            answer.rows.retain(|entry| entry.modify_index > since);
            sum
        });
        let size = answer
            .rows
            .iter()
            .map(|entry| entry.key.len() + entry.value.len() * 4 / 3 + ENTRY_OVERHEAD_BYTES)
            .sum();
        let mut json = JsonWriter::with_capacity(size);
        json.list(&answer.rows, |json, entry| records::kv(json, entry, true));
        let mut reply = ApiReply::json(json.into_bytes());
        if let Some(sum) = index_sum {
            reply = reply.with(INDEX_SUM, HeaderValue::from(sum));
        }
        ReadResult::exact(index, reply)
    })
    .await
}

async fn keys(call: &ApiCall, prefix: &[u8]) -> Result<ApiReply, ApiError> {
    require_list(call, prefix)?;
    // An early version of Consul misspelled the parameter, and clients still use that name.
    let separator = call
        .query
        .get("separator")
        .or_else(|| call.query.get("seperator"))
        .unwrap_or_default();
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = if call.guard.is_enforced() {
            readable_keys(call, pass, prefix, separator.as_bytes())
        } else {
            pass.reader.kv_keys(prefix, separator.as_bytes())
        };
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let keys = &answer.rows;
        if keys.is_empty() && !prefix.is_empty() {
            return ReadResult::exact(index, missing());
        }
        let size = keys.iter().map(|key| key.len() + 4).sum::<usize>() + 2;
        let mut json = JsonWriter::with_capacity(size);
        json.list(keys, |json, key| json.string_lossy(key));
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

/// Returns the keys under `prefix` that the caller may read, truncated after the first separator that follows the
/// prefix. Permissions are checked on the full keys, so a folder is listed if it contains at least one readable key.
fn readable_keys(
    call: &ApiCall,
    pass: &ReadPass<'_>,
    prefix: &[u8],
    separator: &[u8],
) -> IndexedResult<Vec<Bytes>> {
    let answer = pass.reader.kv_list(prefix);
    let mut keys: Vec<Bytes> = Vec::new();
    for entry in &answer.rows {
        if !call.guard.may_read(AclResource::Key, &entry.key) {
            continue;
        }
        let rest = &entry.key[prefix.len()..];
        let found = match separator.len() {
            0 => None,
            length => rest.windows(length).position(|part| part == separator),
        };
        let end = found.map_or(entry.key.len(), |at| prefix.len() + at + separator.len());
        let key = entry.key.slice(..end);
        if keys.last() != Some(&key) {
            keys.push(key);
        }
    }
    IndexedResult {
        index: answer.index,
        rows: keys,
    }
}

pub(crate) async fn put(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = key(&call)?;
    require_name(&key)?;
    if call.api.config.validate_kv_keys {
        refuse_rewritten_keys(&key)?;
    }
    refuse_conflict(&call, &["cas", "acquire", "release"])?;
    let mut entry = v1::KvEntry {
        key: key.into(),
        flags: number(&call, "flags")?,
        ..Default::default()
    };
    let verb = if call.query.has("cas") {
        entry.modify_index = number(&call, "cas")?;
        KvVerb::Cas
    } else if let Some(session) = call.query.get("acquire") {
        session.clone_into(&mut entry.session);
        KvVerb::Lock
    } else if let Some(session) = call.query.get("release") {
        session.clone_into(&mut entry.session);
        KvVerb::Unlock
    } else {
        KvVerb::Set
    };
    let max = call.api.limits().kv_max_value_bytes;
    entry.value = call.body(max, "limits.kv_max_value_size").await?;
    run(&call, verb, entry).await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = key(&call)?;
    refuse_conflict(&call, &["recurse", "cas"])?;
    let mut entry = v1::KvEntry {
        key: key.clone().into(),
        ..Default::default()
    };
    let verb = if call.query.has("recurse") {
        call.guard
            .require(AclResource::KeyPrefix, &key, AclAccess::Write)?;
        KvVerb::DeleteTree
    } else {
        require_name(&key)?;
        call.guard
            .require(AclResource::Key, &key, AclAccess::Write)?;
        if call.query.has("cas") {
            entry.modify_index = number(&call, "cas")?;
            KvVerb::DeleteCas
        } else {
            KvVerb::Delete
        }
    };
    run(&call, verb, entry).await
}

async fn run(call: &ApiCall, verb: KvVerb, entry: v1::KvEntry) -> Result<ApiReply, ApiError> {
    let _turn = call.api.writes.keys.turn(entry.value.len()).await?;
    let command = v1::KvCommand {
        verb: verb.into(),
        entry: Some(entry),
    };
    let outcome = call.write(v1::stamped::Command::Kv(command)).await?;
    Ok(ApiReply::json_bool(matches!(
        outcome.result,
        Some(v1::outcome::Result::Applied(true))
    )))
}

/// Returns the key from the URL path. The key is percent-decoded once and not normalized.
fn key(call: &ApiCall) -> Result<Vec<u8>, ApiError> {
    let key = call.path_name_bytes()?.into_owned();
    if key.iter().any(|byte| *byte < 0x20 || *byte == 0x7f) {
        return Err(ApiError::bad_request(
            "kv.key.unprintable",
            "Invalid key: it has an unprintable character",
        ));
    }
    Ok(key)
}

fn require_name(key: &[u8]) -> Result<(), ApiError> {
    if key.is_empty() {
        Err(ApiError::bad_request("kv.key.missing", "Missing key name"))
    } else {
        Ok(())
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

fn number(call: &ApiCall, name: &str) -> Result<u64, ApiError> {
    match call.query.get(name) {
        None => Ok(0),
        Some(text) => text.parse().map_err(|_| {
            ApiError::bad_request(
                "kv.number",
                format!("Invalid value for ?{name}: {text:?} is not an unsigned number"),
            )
        }),
    }
}
