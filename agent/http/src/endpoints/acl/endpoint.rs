//! Steps that the ACL endpoints share.
//!
//! Owns: the refusals while ACLs are disabled or the cluster is too old for them, the decoding of bodies, and the
//! reading and writing of single records.
//! Never: knows a type of record.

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

/// Fails with Consul's 401 while ACLs are disabled.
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

/// As [`require_enabled`], for endpoints that write. Also fails while some server could not apply the command.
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

/// The servers that keep the cluster at an older version: those with another version, and those that do not respond.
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

/// Decodes the body of a request, and refuses the fields in it that would narrow a permission but have no effect.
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

/// As [`decode_body`], for a body that is parsed already.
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

/// 400 for a body that cannot be decoded.
pub(super) fn decode_failed(failed: &str, error: &DecodeError) -> ApiError {
    ApiError::bad_request("http.body.decode", format!("{failed}: {error}"))
}

fn reworded(mut failure: ApiError, failed: &str) -> ApiError {
    if let Some(cause) = failure.text.strip_prefix("Request decode failed") {
        failure.text = format!("{failed}{cause}").into();
    }
    failure
}

/// The current state, for checks before a write.
pub(super) async fn current_state(call: &ApiCall) -> Result<Arc<CatalogState>, ApiError> {
    let backend = &call.api.deps.backend;
    call.barrier(ReadConsistency::Default).await?;
    Ok(backend.state())
}

/// Writes to the ACL tables, and returns a state that contains the change. `update`: the record must exist already.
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

/// As [`write`], for a new token. The leader encrypts or drops the secret.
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

/// Whether the request creates the record with this id, which it has in another cluster (`?import`).
pub(super) fn is_import(call: &ApiCall, exists: bool) -> bool {
    call.query.has("import") && !exists
}

/// An error for a record that was deleted right after it was written.
pub(super) fn lost_after_write(record: &str) -> ApiError {
    let text = format!("Failed to retrieve the {record} after insertion");
    ApiError::internal("acl.deleted_meanwhile", text)
}

/// Shows the record that `find` returns; `missing` is the error if there is none.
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

/// Shows the records of a table that `shown` accepts.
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
    fn servers_that_hold_the_cluster_back_are_named_with_the_reason() {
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
