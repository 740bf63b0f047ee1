//! Handlers for `/v1/kv/:key`: this module has Consul's reads (single key, raw, recurse and keys). The submodules have
//! the writes, and the reads that only weft offers.
//!
//! Keys are treated as opaque, except that keys that Consul rejects are also rejected here.
//!
//! See the Consul HTTP API docs, "KV Store".

mod changes;
mod history;
mod pages;
mod parameters;
mod write;

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{IndexedResult, StateReader};
use weft_proto::json::{JsonWriter, records};
use weft_proto::v1;

pub(crate) use self::parameters::needs_weft;
use self::parameters::{ReadMode, number, separator};
pub(crate) use self::write::{delete, put};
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
    match ReadMode::of(&call.query)? {
        ReadMode::Keys => keys(&call, &key).await,
        ReadMode::Entries => list(&call, &key).await,
        ReadMode::Entry => entry(&call, &key).await,
        // Box the futures, so that they do not enlarge every blocking query for a key.
        ReadMode::Page => Box::pin(pages::page(&call, &key)).await,
        ReadMode::Count => Box::pin(pages::count(&call, &key)).await,
        ReadMode::Changes => Box::pin(changes::since_index(&call, &key)).await,
        ReadMode::History => Box::pin(history::versions(&call, &key)).await,
        ReadMode::Version => Box::pin(history::version(&call, &key)).await,
    }
}

async fn entry(call: &ApiCall, key: &[u8]) -> Result<ApiReply, ApiError> {
    require_name(key)?;
    call.guard.require(AclResource::Key, key, AclAccess::Read)?;
    let raw = call.query.has("raw");
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.kv_get(key);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        ReadResult::exact(
            index,
            match answer.rows {
                None => missing(),
                Some(entry) if raw => raw_value(entry.value.clone()),
                Some(entry) => one(pass.reader, entry),
            },
        )
    })
    .await
}

fn missing() -> ApiReply {
    ApiReply::empty().status(StatusCode::NOT_FOUND)
}

fn one(reader: StateReader<'_>, entry: &v1::KvEntry) -> ApiReply {
    let mut json = JsonWriter::with_capacity(json_size(entry));
    json.array(|json| write_entry(json, reader, entry));
    ApiReply::json(json.into_bytes())
}

fn write_entry(json: &mut JsonWriter, reader: StateReader<'_>, entry: &v1::KvEntry) {
    records::kv(json, entry, reader.kv_expiry(&entry.key), true);
}

/// Estimates the size of an entry in a response.
fn json_size(entry: &v1::KvEntry) -> usize {
    entry.key.len() + entry.value.len() * 4 / 3 + ENTRY_OVERHEAD_BYTES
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
        .then(|| number(&call.query, "since"))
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
        let size = answer.rows.iter().map(|entry| json_size(entry)).sum();
        let mut json = JsonWriter::with_capacity(size);
        json.list(&answer.rows, |json, entry| {
            write_entry(json, pass.reader, entry)
        });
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
    let separator = separator(&call.query);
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
