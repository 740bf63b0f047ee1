//! Pages and counts of listings: `?per_page` with `?next_token`, and `?count`.
//!
//! Each page reads the newest state. A token contains the last name that the client received, so it reveals no hidden
//! key, never expires, and is valid on every server.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{HeaderName, HeaderValue};
use weft_api::kv::{NEXT_TOKEN_HEADER, PAGE_ROWS_MAX};
use weft_catalog::KeyRange;
use weft_catalog::acl::AclResource;
use weft_proto::json::JsonWriter;

use super::parameters::separator;
use super::{require_list, write_entry};
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// A page ends after the row with which its body reaches this size.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Start of every token, which distinguishes a token from a key, and allows other formats later.
const TOKEN_MARKER: &str = "k1.";

pub(super) async fn page(call: &ApiCall, prefix: &[u8]) -> Result<ApiReply, ApiError> {
    require_list(call, prefix)?;
    let rows_max = rows_per_page(call.query.get("per_page").unwrap_or_default())?;
    let token = call
        .query
        .get("next_token")
        .filter(|token| !token.is_empty());
    let after = token.map(|token| decode_token(token, prefix)).transpose()?;
    let listing = KeyRange {
        prefix,
        separator: separator(&call.query).as_bytes(),
        after: after.as_deref(),
    };
    let has_values = !call.query.has("keys");
    read(call, ReadFeatures::PLAIN, |pass| {
        let is_visible = |key: &[u8]| call.guard.may_read(AclResource::Key, key);
        let mut rows = pass.reader.kv_listing(listing, is_visible);
        let mut last = None;
        let mut json = JsonWriter::default();
        json.array(|json| {
            for row in rows.by_ref().take(rows_max) {
                if has_values {
                    write_entry(json, pass.reader, row.entry);
                } else {
                    json.string_lossy(&row.name);
                }
                last = Some(row.name);
                if json.len() >= PAGE_BYTES_MAX {
                    break;
                }
            }
        });
        let mut reply = ApiReply::json(json.into_bytes()).applied(["per_page"]);
        if let Some(last) = last.filter(|_| rows.next().is_some()) {
            let token =
                HeaderValue::try_from(encode_token(&last)).expect("base64 is a valid header value");
            reply = reply.with(HeaderName::from_static(NEXT_TOKEN_HEADER), token);
        }
        // The index of the prefix would cost a scan. The state's index also lets the client continue with `?deletions`.
        ReadResult::exact(pass.state.index().get(), reply)
    })
    .await
}

pub(super) async fn count(call: &ApiCall, prefix: &[u8]) -> Result<ApiReply, ApiError> {
    require_list(call, prefix)?;
    let listing = KeyRange {
        prefix,
        separator: separator(&call.query).as_bytes(),
        after: None,
    };
    read(call, ReadFeatures::PLAIN, |pass| {
        let is_visible = |key: &[u8]| call.guard.may_read(AclResource::Key, key);
        let count = pass.reader.kv_listing(listing, is_visible).count();
        let reply =
            ApiReply::json_from(|json| json.object(|json| json.key("Count").number(count as u64)));
        ReadResult::exact(pass.state.index().get(), reply.applied(["count"]))
    })
    .await
}

fn rows_per_page(text: &str) -> Result<usize, ApiError> {
    let rows = text
        .parse()
        .ok()
        .filter(|rows| (1..=PAGE_ROWS_MAX).contains(rows));
    rows.ok_or_else(|| {
        let text = format!(
            "Invalid value for ?per_page: {text:?} is not a number from 1 to {PAGE_ROWS_MAX}"
        );
        ApiError::bad_request("kv.parameter", text)
    })
}

fn encode_token(last_name: &[u8]) -> String {
    format!("{TOKEN_MARKER}{}", URL_SAFE_NO_PAD.encode(last_name))
}

/// Returns the last name of the previous page.
fn decode_token(token: &str, prefix: &[u8]) -> Result<Vec<u8>, ApiError> {
    token
        .strip_prefix(TOKEN_MARKER)
        .and_then(|name| URL_SAFE_NO_PAD.decode(name).ok())
        .filter(|name| name.starts_with(prefix))
        .ok_or_else(|| {
            let text = "Invalid value for ?next_token: use the header X-Weft-NextToken \
                        of the previous page of this prefix";
            ApiError::bad_request("kv.page.token", text)
        })
}
