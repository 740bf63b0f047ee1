//! Handlers for `/v1/internal/replication/*`, which serve raw records to the servers of secondary datacenters as
//! [`v1::PrimaryRows`].
//!
//! Results are not filtered by ACLs, because a partial list would make the secondary delete the missing records.
//! Instead, callers need `acl:write`, which implies full access.

use http::StatusCode;
use prost::Message as _;
use weft_catalog::acl::older_agents::replace_glob_rules;
use weft_catalog::config_entry::Kind;
use weft_catalog::mesh_ca_without_keys;
use weft_catalog::protection::restricts_all_namespaces;
use weft_proto::v1;

use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const APPROXIMATED_REASON: &str = "acl.glob.approximated";

/// Returns the replicated config entries and the namespaces.
///
/// Older servers do not send the `namespaces` parameter. They only receive entries from the `default` namespace,
/// because they would store all other entries in `default` too.
pub(crate) async fn config_entries(call: ApiCall) -> Result<ApiReply, ApiError> {
    let has_namespaces = call.query.get("namespaces").is_some();
    send(&call, |pass| {
        let found = pass.reader.shared_config_entries();
        let namespaces = pass.reader.namespaces();
        let index = found.index.max(namespaces.index).get();
        let mut rows = v1::PrimaryRows {
            config_entries: found.rows,
            ..v1::PrimaryRows::default()
        };
        if has_namespaces {
            rows.namespaces = namespaces
                .rows
                .into_iter()
                .map(|row| v1::Namespace::clone(row))
                .collect();
            return (index, Ok(rows));
        }
        let intentions = pass.reader.config_entries(Kind::ServiceIntentions).rows;
        if intentions
            .iter()
            .any(|entry| restricts_all_namespaces(entry))
        {
            let text = "the servers of the calling datacenter would ignore intentions with the \
                        Namespace \"*\": upgrade them";
            return (
                index,
                Err(ApiError::new(
                    StatusCode::CONFLICT,
                    "replication.outdated",
                    text,
                )),
            );
        }
        rows.config_entries.retain(|row| {
            let entry = Kind::parse(&row.kind)
                .ok()
                .and_then(|kind| pass.reader.config_entry(kind, &row.name).rows);
            entry.is_some_and(|entry| entry.service_name().is_in_default())
        });
        (index, Ok(rows))
    })
    .await
}

/// Returns the replicated ACL records.
///
/// A datacenter before cluster version 7 does not send the `globs` parameter, and receives substitutes for deny globs.
/// Rejecting its request instead would leave its outdated policies and deleted tokens in effect.
pub(crate) async fn acl(call: ApiCall) -> Result<ApiReply, ApiError> {
    // Return an error rather than an empty list, which would make the secondary datacenters delete their tokens.
    if !call.api.deps.access.is_enabled() {
        let text = "ACL support disabled";
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "acl.disabled",
            text,
        ));
    }
    send(&call, |pass| {
        let mut found = pass.reader.shared_acl();
        if !call.query.has("globs")
            && replace_glob_rules(&mut found.rows)
            && let Some(repeated) = call.api.admit_warning(APPROXIMATED_REASON)
        {
            warn_of_substitutes(repeated);
        }
        let rows = v1::PrimaryRows {
            acl: Some(found.rows),
            ..v1::PrimaryRows::default()
        };
        (found.index.get(), Ok(rows))
    })
    .await
}

fn warn_of_substitutes(repeated: u64) {
    tracing::warn!(
        reason = APPROXIMATED_REASON,
        repeated,
        "a secondary datacenter does not support glob rules, so it denies more than the policies \
         do; upgrade it and finalize the upgrade"
    );
}

pub(crate) async fn ca(call: ApiCall) -> Result<ApiReply, ApiError> {
    send(&call, |pass| {
        let found = pass.reader.mesh_ca();
        let rows = v1::PrimaryRows {
            mesh_ca: found.rows.map(|row| mesh_ca_without_keys(row)),
            ..v1::PrimaryRows::default()
        };
        (found.index.get(), Ok(rows))
    })
    .await
}

async fn send(
    call: &ApiCall,
    find: impl Fn(&ReadPass<'_>) -> (u64, Result<v1::PrimaryRows, ApiError>) + Send + Sync,
) -> Result<ApiReply, ApiError> {
    // Only the primary may serve replication. Two datacenters that replicate from each other would delete each other's
    // records.
    if call.api.deps.primary.is_some() {
        return Err(call.api.not_primary());
    }
    read(call, ReadFeatures::PLAIN, |pass| {
        let (index, rows) = find(pass);
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let reply = rows
            .map(|rows| ApiReply::bytes("application/octet-stream", rows.encode_to_vec().into()));
        ReadResult::exact(index, reply.unwrap_or_else(ApiError::into_reply))
    })
    .await
}
