//! Reads earlier versions of a key: `?history` and `?version=INDEX`.
//!
//! Both reads require write permission, because an earlier value may be a secret that today's readers never saw. There
//! is no request for a rollback: clients write a version again with `?cas`, so all rules for writes apply (ADR 86).

use http::StatusCode;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::key_history::KeyHistoryPolicy;
use weft_proto::json::JsonWriter;
use weft_proto::v1::RecordVersion;
use weft_proto::{duration, key_ttl};

use super::parameters::number;
use super::{raw_value, require_name};
use crate::endpoints::version_origin::write_origin;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(super) async fn versions(call: &ApiCall, key: &[u8]) -> Result<ApiReply, ApiError> {
    authorize(call, key)?;
    read(call, ReadFeatures::PLAIN, |pass| {
        let current = pass.reader.kv_get(key).rows;
        let reply = ApiReply::json_from(|json| {
            json.object(|json| {
                json.key("Key").string_lossy(key);
                json.key("ModifyIndex")
                    .number(current.map_or(0, |entry| entry.modify_index));
                match pass.state.key_history_policy(key) {
                    Some((name, policy)) => write_policy(json.key("Policy"), name, policy),
                    None => json.key("Policy").null(),
                }
                json.key("Versions")
                    .list(pass.reader.kv_history(key), |json, version| {
                        write_version(json, call, pass, &version);
                    });
            });
        });
        ReadResult::exact(pass.state.index().get(), reply.applied(["history"]))
    })
    .await
}

pub(super) async fn version(call: &ApiCall, key: &[u8]) -> Result<ApiReply, ApiError> {
    authorize(call, key)?;
    let index = number(&call.query, "version")?;
    let is_raw = call.query.has("raw");
    let unknown = |why: &str| {
        let text = format!("Version {index} of this key {why}: list the versions with ?history");
        ApiError::new(StatusCode::NOT_FOUND, "kv.version.unknown", text).into_reply()
    };
    read(call, ReadFeatures::PLAIN, |pass| {
        let versions = pass.reader.kv_history(key);
        let reply = match versions.iter().find(|version| version.index == index) {
            None => unknown("is not in the history"),
            Some(version) if is_raw && version.deleted => unknown("is a deletion"),
            Some(version) if is_raw => raw_value(version.value.clone()),
            Some(version) => ApiReply::json_from(|json| write_version(json, call, pass, version)),
        };
        ReadResult::exact(pass.state.index().get(), reply.applied(["version"]))
    })
    .await
}

fn authorize(call: &ApiCall, key: &[u8]) -> Result<(), ApiError> {
    require_name(key)?;
    call.guard.require(AclResource::Key, key, AclAccess::Write)
}

fn write_policy(json: &mut JsonWriter, name: &str, policy: &KeyHistoryPolicy) {
    json.object(|json| {
        json.key("Name").string(name);
        json.key("Prefix").string(policy.key_prefix());
        json.key("MaxVersions").number(policy.max_versions.into());
        if policy.max_age.nanos > 0 {
            json.key("MaxAge")
                .string(&duration::format_nanos(policy.max_age.nanos));
        }
    });
}

fn write_version(
    json: &mut JsonWriter,
    call: &ApiCall,
    pass: &ReadPass<'_>,
    version: &RecordVersion,
) {
    json.object(|json| {
        write_origin(json, call, pass.reader, version);
        json.key("Flags").number(version.flags);
        if version.value.is_empty() {
            json.key("Value").null();
        } else {
            json.key("Value").base64(&version.value);
        }
        if version.ttl_millis > 0 {
            json.key("TTL")
                .string(&key_ttl::format_millis(version.ttl_millis));
        }
    });
}
