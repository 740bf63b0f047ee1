//! Endpoints for `weft migrate` that read the state of a migration from Consul and apply its steps. This is a weft
//! extension.
//!
//! This module tests that the server can reach Consul. The catalog validates whether a step is allowed.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use prost::Message as _;
use weft_catalog::KV_VALUE_BYTES_MAX;
use weft_catalog::acl::{ANONYMOUS_SECRET, AclAccess, AclResource};
use weft_cluster::ReadConsistency;
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, stamped::Command};

use crate::auth::request_token::TOKEN;
use crate::migration::consul_client::ConsulClient;
use crate::migration::consul_hosts;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn phase(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.barrier(ReadConsistency::Default).await?;
    let phase = call.api.deps.backend.state().migration_phase();
    Ok(ApiReply::json_from(|json| json.string(phase.name())))
}

pub(crate) async fn read(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.barrier(ReadConsistency::Default).await?;
    let record = call
        .api
        .deps
        .backend
        .state()
        .migration()
        .map(v1::Migration::encode_to_vec);
    Ok(ApiReply::bytes(
        "application/x-protobuf",
        record.unwrap_or_default().into(),
    ))
}

pub(crate) async fn step(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    // Require both permissions, because a migration step can write any key and controls where request tokens are sent.
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)?;
    call.guard
        .require(AclResource::Acl, b"", AclAccess::Write)?;
    let body = call
        .body(KV_VALUE_BYTES_MAX as u64, "the size of a log entry")
        .await?;
    let command = v1::MigrationCommand::decode(body)
        .map_err(|why| ApiError::bad_request("migration.step", why.to_string()))?;
    if let Some(Step::Bridge(servers)) = &command.step {
        call.barrier(ReadConsistency::Default).await?;
        consul_hosts::check_bridge_start(&call.api.deps.backend.state())?;
        test_connection(&call, servers).await.map_err(|why| {
            let text = format!(
                "the server {} cannot write to Consul: {why}",
                call.api.deps.info.node_name
            );
            ApiError::new(StatusCode::CONFLICT, "migration.step", text)
        })?;
    }
    let phase = || call.api.deps.backend.state().migration_phase().name();
    let before = phase();
    call.write(Command::Migration(command)).await?;
    if phase() != before {
        tracing::info!(
            migration.phase = phase(),
            "the migration from Consul has entered another phase"
        );
    }
    Ok(ApiReply::json_bool(true))
}

/// Tests write access to Consul by sending an empty transaction. It changes nothing, but is still subject to Consul's
/// `allow_write_http_from`.
async fn test_connection(call: &ApiCall, servers: &v1::ConsulServers) -> Result<(), String> {
    let consul = ConsulClient::new(servers.clone(), call.api.config.certificate_files.clone());
    let request = Request::put("/v1/txn")
        .header(TOKEN, ANONYMOUS_SECRET)
        .body(Bytes::from_static(b"[]"));
    let response = consul
        .send(&request.map_err(|why| why.to_string())?, None, TEST_TIMEOUT)
        .await;
    match response.map_err(|why| why.to_string())?.status() {
        StatusCode::OK => Ok(()),
        status => Err(format!("it answers {status}; see its http_config")),
    }
}
