//! `/v1/internal/replication/*`: what servers of secondary datacenters follow, as it is stored.
//!
//! Owns: the form of the responses, [`v1::PrimaryRows`].
//! Never: filters by permissions. Callers need the permission to write tokens, which gives them everything, and a partial
//! list would delete the rest in the other datacenters.

use http::StatusCode;
use prost::Message as _;
use weft_catalog::mesh_ca_without_keys;
use weft_proto::v1;

use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn config_entries(call: ApiCall) -> Result<ApiReply, ApiError> {
    send(&call, |pass| {
        let found = pass.reader.shared_config_entries();
        let rows = v1::PrimaryRows {
            config_entries: found.rows,
            ..v1::PrimaryRows::default()
        };
        (found.index.get(), rows)
    })
    .await
}

pub(crate) async fn acl(call: ApiCall) -> Result<ApiReply, ApiError> {
    // An empty list would delete the tokens of the other datacenters.
    if !call.api.deps.access.is_enabled() {
        let text = "ACL support disabled";
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "acl.disabled",
            text,
        ));
    }
    send(&call, |pass| {
        let found = pass.reader.shared_acl();
        let rows = v1::PrimaryRows {
            acl: Some(found.rows),
            ..v1::PrimaryRows::default()
        };
        (found.index.get(), rows)
    })
    .await
}

pub(crate) async fn ca(call: ApiCall) -> Result<ApiReply, ApiError> {
    send(&call, |pass| {
        let found = pass.reader.mesh_ca();
        let rows = v1::PrimaryRows {
            mesh_ca: found.rows.map(|row| mesh_ca_without_keys(row)),
            ..v1::PrimaryRows::default()
        };
        (found.index.get(), rows)
    })
    .await
}

async fn send(
    call: &ApiCall,
    find: impl Fn(&ReadPass<'_>) -> (u64, v1::PrimaryRows) + Send + Sync,
) -> Result<ApiReply, ApiError> {
    // Two datacenters that follow each other would delete each other's rows.
    if call.api.deps.primary.is_some() {
        return Err(call.api.not_primary());
    }
    read(call, ReadFeatures::PLAIN, |pass| {
        let (index, rows) = find(pass);
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let rows = rows.encode_to_vec().into();
        ReadResult::exact(index, ApiReply::bytes("application/octet-stream", rows))
    })
    .await
}
