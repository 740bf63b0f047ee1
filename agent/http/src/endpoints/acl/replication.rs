//! Handler for `/v1/acl/replication`, which reports the status of policy, role and token replication from the primary
//! datacenter.
//!
//! See the Consul HTTP API docs, "ACLs".

use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::endpoint::require_enabled;
use super::json::NO_TIME;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn status(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let deps = &call.api.deps;
    let report = deps.operator.replication().await?;
    // Only secondary datacenters have a replication report.
    let is_enabled = report.is_some();
    let report = report.unwrap_or_default();
    let progress = report.subjects.iter().find(|one| one.subject == "acl");
    let none = v1::ReplicationProgress::default();
    let progress = progress.unwrap_or(&none);
    let (source, kind) = match (is_enabled, report.tokens) {
        (false, _) => ("", ""),
        (true, true) => (deps.info.primary_datacenter.as_str(), "tokens"),
        (true, false) => (deps.info.primary_datacenter.as_str(), "roles"),
    };
    let token_index = if report.tokens { progress.index } else { 0 };
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Enabled").boolean(is_enabled);
            json.key("Running").boolean(report.running);
            json.key("SourceDatacenter").string(source);
            json.key("ReplicationType").string(kind);
            json.key("ReplicatedIndex").number(progress.index);
            json.key("ReplicatedRoleIndex").number(progress.index);
            json.key("ReplicatedTokenIndex").number(token_index);
            json.key("LastSuccess")
                .string(&time(progress.last_success_millis));
            json.key("LastError")
                .string(&time(progress.last_error_millis));
            json.key("LastErrorMessage").string(&progress.last_error);
        });
    }))
}

fn time(millis: u64) -> String {
    match millis {
        0 => NO_TIME.to_owned(),
        millis => rfc3339(UnixMillis(millis)),
    }
}
