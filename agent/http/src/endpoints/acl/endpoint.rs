//! Helpers shared by the ACL endpoints, independent of the record type.
//!
//! They reject requests while ACLs are disabled or the cluster version is too old, decode request bodies, and read and
//! write individual records.

use std::sync::Arc;

use http::StatusCode;
use weft_catalog::{CatalogState, IndexedResult, StateReader, required_cluster_version};
use weft_cluster::{PoolMember, ReadConsistency, SerfMemberStatus};
use weft_proto::json::{DecodeError, JsonObject, JsonWriter};
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::{self, stamped::Command};

use super::request_body::AclRequestBody;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Gossip tag that contains the version of a member.
const BUILD: &str = "build";

/// Returns a 401 error if ACLs are disabled, as Consul does.
pub(super) fn require_enabled(call: &ApiCall) -> Result<(), ApiError> {
    if call.api.deps.access.is_enabled() {
        return Ok(());
    }
    let text = "ACL support disabled";
    Err(ApiError::new(
        StatusCode::UNAUTHORIZED,
        "acl.disabled",
        text,
    ))
}

/// Like [`require_enabled`], but for write endpoints. Also fails if the cluster version is too old for all servers to
/// apply ACL commands.
pub(super) fn require_writable(call: &ApiCall) -> Result<(), ApiError> {
    require_enabled(call)?;
    let needed = required_cluster_version(&Command::Acl(v1::AclCommand::default()));
    if call.api.deps.backend.state().cluster_version() >= needed {
        return Ok(());
    }
    let membership = &call.api.deps.membership;
    let own = membership.local();
    let blocking = servers_to_upgrade(&membership.members(), own.tags.get(BUILD));
    let text = if blocking.is_empty() {
        "The ACL system is not ready: run `weft operator upgrade finalize`; in a new cluster, retry in a few seconds"
            .to_owned()
    } else {
        format!(
            "The ACL system is not ready: all servers must run this version first ({}); then run `weft operator upgrade finalize`",
            blocking.join(", ")
        )
    };
    Err(ApiError::internal("acl.not_ready", text))
}

/// Returns a description of each server that blocks the cluster version upgrade, because it runs a different version or
/// is unreachable.
fn servers_to_upgrade(members: &[PoolMember], own_build: Option<&String>) -> Vec<String> {
    let is_server = |member: &&PoolMember| {
        member.tags.get("role").is_some_and(|role| role == "consul")
            && member.status != SerfMemberStatus::Left
    };
    let problem = |member: &PoolMember| {
        let build = member.tags.get(BUILD);
        if build != own_build {
            let build = build.map_or("another version", |build| {
                build.rsplit(':').next().unwrap_or_default()
            });
            Some(format!("{} runs {build}", member.name))
        } else if member.status == SerfMemberStatus::Failed {
            Some(format!("{} does not respond", member.name))
        } else {
            None
        }
    };
    let servers = members.iter().filter(is_server);
    servers.filter_map(problem).collect()
}

/// Decodes the request body. Rejects fields that appear to restrict permissions but would be ignored in this kind of
/// body.
pub(super) async fn decode_body<T>(
    call: &mut ApiCall,
    kind: AclRequestBody,
    decode: fn(&JsonObject<'_>) -> Result<T, DecodeError>,
) -> Result<T, ApiError> {
    let failed = kind.decode_failed();
    let body = call.json(kind.schema()).await;
    let body = body.map_err(|failure| reworded(failure, failed))?;
    decode_value(&body, kind, decode)
}

/// Like [`decode_body`], but for a body that has already been parsed as JSON.
pub(super) fn decode_value<T>(
    body: &serde_json::Value,
    kind: AclRequestBody,
    decode: fn(&JsonObject<'_>) -> Result<T, DecodeError>,
) -> Result<T, ApiError> {
    let failed = |error| decode_failed(kind.decode_failed(), &error);
    let object = JsonObject::root(body).map_err(failed)?;
    let decoded = decode(&object).map_err(failed)?;
    kind.refuse_ignored_fields(&object)?;
    Ok(decoded)
}

/// Builds the 400 error for a body that cannot be decoded.
pub(super) fn decode_failed(failed: &str, error: &DecodeError) -> ApiError {
    ApiError::bad_request("http.body.decode", format!("{failed}: {error}"))
}

fn reworded(mut failure: ApiError, failed: &str) -> ApiError {
    if let Some(cause) = failure.text.strip_prefix("Request decode failed") {
        failure.text = format!("{failed}{cause}").into();
    }
    failure
}

/// Returns an up-to-date catalog state for validating a write.
pub(super) async fn current_state(call: &ApiCall) -> Result<Arc<CatalogState>, ApiError> {
    let backend = &call.api.deps.backend;
    call.barrier(ReadConsistency::Default).await?;
    Ok(backend.state())
}

/// Writes to the ACL tables and returns a state that includes the change. If `update` is true, the record must already
/// exist.
pub(super) async fn write(
    call: &ApiCall,
    op: Op,
    update: bool,
) -> Result<Arc<CatalogState>, ApiError> {
    send(
        call,
        v1::AclCommand {
            op: Some(op),
            update,
            secret: String::new(),
        },
    )
    .await
}

/// Like [`write`], but for a new token. The leader either encrypts or discards the secret.
pub(super) async fn write_with_secret(
    call: &ApiCall,
    op: Op,
    secret: &str,
) -> Result<Arc<CatalogState>, ApiError> {
    send(
        call,
        v1::AclCommand {
            op: Some(op),
            update: false,
            secret: secret.to_owned(),
        },
    )
    .await
}

async fn send(call: &ApiCall, command: v1::AclCommand) -> Result<Arc<CatalogState>, ApiError> {
    call.write(Command::Acl(command)).await?;
    Ok(call.api.deps.backend.state())
}

/// Returns `true` if the request imports a record from another cluster and preserves its ID (`?import`).
pub(super) fn is_import(call: &ApiCall, exists: bool) -> bool {
    call.query.has("import") && !exists
}

/// Builds the error for a record that was deleted immediately after it was written.
pub(super) fn deleted_after_write(record: &str) -> ApiError {
    let text = format!("Failed to retrieve the {record} after insertion");
    ApiError::internal("acl.deleted_meanwhile", text)
}

/// Responds with the record that `find` returns, or with the error from `missing` if the record does not exist.
pub(super) async fn show_record<T: 'static>(
    call: &ApiCall,
    find: impl for<'a> Fn(&ReadPass<'a>) -> IndexedResult<Option<&'a Arc<T>>> + Send + Sync,
    missing: fn() -> ApiError,
    write: impl Fn(&mut JsonWriter, StateReader<'_>, &T) + Send + Sync,
) -> Result<ApiReply, ApiError> {
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = find(pass);
        let reply = match answer.rows {
            Some(record) => ApiReply::json_from(|json| write(json, pass.reader, record)),
            None => missing().into_reply(),
        };
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

/// Responds with all records of a table for which `shown` returns `true`.
pub(super) async fn show_records<T: 'static>(
    call: &ApiCall,
    list: impl for<'a> Fn(StateReader<'a>) -> IndexedResult<Vec<&'a Arc<T>>> + Send + Sync,
    shown: impl Fn(&T) -> bool + Send + Sync,
    write: impl Fn(&mut JsonWriter, StateReader<'_>, &T) + Send + Sync,
) -> Result<ApiReply, ApiError> {
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = list(pass.reader);
        let rows = answer.rows.into_iter().filter(|record| shown(record));
        let reply = ApiReply::json_from(|json| {
            json.list(rows, |json, record| write(json, pass.reader, record));
        });
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn server(name: &str, build: &str, status: SerfMemberStatus) -> PoolMember {
        let tags = [("role", "consul"), (BUILD, build)];
        let tags = tags.map(|(key, value)| (key.to_owned(), value.to_owned()));
        PoolMember {
            name: name.to_owned(),
            address: ([10, 0, 0, 1], 8301).into(),
            tags: BTreeMap::from(tags),
            status,
        }
    }

    #[test]
    fn outdated_and_failed_servers_are_reported_as_blocking_upgrade() {
        let mut client = server("c1", "1.22.0:weft-0.0.8", SerfMemberStatus::Alive);
        client.tags.insert("role".to_owned(), "node".to_owned());
        let members = [
            server("s1", "1.22.0:weft-0.1.0", SerfMemberStatus::Alive),
            server("s2", "1.22.0:weft-0.0.9", SerfMemberStatus::Alive),
            server("s3", "1.22.0:weft-0.1.0", SerfMemberStatus::Failed),
            server("s4", "1.22.0:weft-0.0.9", SerfMemberStatus::Left),
            client,
        ];
        let own = "1.22.0:weft-0.1.0".to_owned();
        let named = servers_to_upgrade(&members, Some(&own));
        assert_eq!(named, ["s2 runs weft-0.0.9", "s3 does not respond"]);
    }
}
