//! Requests to the primary datacenter.
//!
//! This module fetches the data to replicate and relays writes that must be executed in the primary. It does not write
//! local state or select a server.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use prost::Message as _;
use weft_acl::{AccessControl, TokenSlot};
use weft_catalog::acl::GLOB_RULES_MIN_VERSION;
use weft_client::datacenters::RemoteDatacenters;
use weft_cluster::{
    NODE_HEADER, RelayBody, RelayCall, RelayError, RelayTimeout, RelayedBody, RequestRelay,
};
use weft_config::RuntimeConfig;
use weft_http::PrimaryRevocation;
use weft_proto::v1;

use super::progress::ReplicationSubject;
use crate::settings::server::primary_datacenter;

/// Maximum wait time of the blocking query. A full comparison also runs when the wait times out, which reverts any
/// local modifications.
const FOLLOW_WAIT: Duration = Duration::from_secs(30);
/// Maximum response size, large enough for the maximum number of tokens in a cluster.
const ROWS_MAX_BYTES: usize = 256 << 20;
/// Maximum length of an error message from the primary datacenter.
const ERROR_CHARS_MAX: usize = 300;

/// The servers of the primary datacenter. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PrimaryServers {
    datacenters: RemoteDatacenters,
    /// Name of the primary datacenter.
    pub(super) name: Arc<str>,
    /// Name of this node.
    node: Arc<str>,
}

impl PrimaryServers {
    /// Returns the primary datacenter's servers, or `None` if this agent is not a server or is in the primary
    /// datacenter.
    pub(crate) fn of(config: &RuntimeConfig, datacenters: &RemoteDatacenters) -> Option<Self> {
        let name = primary_datacenter(config).filter(|_| config.server)?;
        Some(Self {
            datacenters: datacenters.clone(),
            name: name.into(),
            node: config.node.name.as_str().into(),
        })
    }
}

#[async_trait]
impl RequestRelay for PrimaryServers {
    async fn relay(&self, call: RelayCall) -> Result<Response<RelayedBody>, RelayError> {
        let client = self.datacenters.client(&self.name);
        client.ok_or(RelayError::NoServers)?.relay(call).await
    }
}

/// Client that the leader uses to replicate from the primary datacenter, authenticated with the replication token.
pub(super) struct PrimarySource {
    pub(super) servers: PrimaryServers,
    pub(super) access: AccessControl,
}

impl PrimarySource {
    /// Fetches the replicated rows and their index, blocking until the index exceeds `index` or the wait times out.
    /// `cluster_version` is the version of this datacenter.
    pub(super) async fn rows(
        &self,
        subject: ReplicationSubject,
        index: u64,
        cluster_version: u32,
    ) -> Result<(u64, v1::PrimaryRows), String> {
        let more = match subject {
            ReplicationSubject::ConfigEntries => "&namespaces",
            // Until this datacenter can store glob rules, the primary replaces deny globs with broader rules.
            ReplicationSubject::Acl if cluster_version >= GLOB_RULES_MIN_VERSION => "&globs",
            _ => "",
        };
        let path = format!(
            "/v1/internal/replication/{}?index={index}&wait={}s{more}",
            subject.name(),
            FOLLOW_WAIT.as_secs()
        );
        // The server adds up to 1/16 of the wait time as jitter.
        let limit = RelayTimeout::Blocking(FOLLOW_WAIT + FOLLOW_WAIT / 16);
        let response = self.call(Method::GET, &path, Bytes::new(), limit).await?;
        let index = response.headers().get("x-consul-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        let rows = v1::PrimaryRows::decode(response.into_body());
        let rows = rows.map_err(|why| format!("cannot decode the rows: {why}"))?;
        Ok((index.ok_or("the response has no index")?, rows))
    }

    /// Requests the primary datacenter to sign this datacenter's intermediate CA.
    pub(super) async fn sign_intermediate(
        &self,
        datacenter: &str,
        csr: &[u8],
    ) -> Result<v1::CaIntermediate, String> {
        let path = format!("/v1/internal/connect/ca/intermediate/{datacenter}");
        let csr = Bytes::copy_from_slice(csr);
        let response = self.call(Method::PUT, &path, csr, RelayTimeout::Ordinary);
        let signed = v1::CaIntermediate::decode(response.await?.into_body());
        signed.map_err(|why| format!("cannot decode the certificate: {why}"))
    }

    /// See [`PrimaryRevocation::cut_off`].
    pub(super) async fn cut_off(
        &self,
        datacenter: &str,
        service: &str,
        time_millis: u64,
    ) -> Result<(), String> {
        let token = self.access.token(TokenSlot::Replication);
        self.revocation(&token)
            .cut_off(datacenter, service, time_millis)
            .await
    }

    /// See [`PrimaryRevocation::delete_token`].
    pub(super) async fn delete_token(&self, accessor_id: &str) -> Result<(), String> {
        let token = self.access.token(TokenSlot::Replication);
        self.revocation(&token).delete_token(accessor_id).await
    }

    fn revocation<'a>(&'a self, token: &'a str) -> PrimaryRevocation<'a> {
        PrimaryRevocation {
            primary: &self.servers,
            node: &self.servers.node,
            token,
        }
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        limit: RelayTimeout,
    ) -> Result<Response<Bytes>, String> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(NODE_HEADER, &*self.servers.node);
        let token = self.access.token(TokenSlot::Replication);
        if !token.is_empty() {
            request = request.header("x-consul-token", &*token);
        }
        let (head, ()) = request
            .body(())
            .map_err(|why| why.to_string())?
            .into_parts();
        let body = RelayBody::Whole(body);
        let response = self.servers.relay(RelayCall { head, body, limit }).await;
        let (head, body) = response.map_err(|why| why.to_string())?.into_parts();
        let body = Limited::new(body, ROWS_MAX_BYTES).collect().await;
        let body = body.map_err(|why| why.to_string())?.to_bytes();
        if head.status == StatusCode::OK {
            return Ok(Response::from_parts(head, body));
        }
        let text = String::from_utf8_lossy(&body);
        let text: String = text.trim().chars().take(ERROR_CHARS_MAX).collect();
        let hint = match head.status {
            StatusCode::FORBIDDEN if token.is_empty() => ": set acl.tokens.replication",
            StatusCode::FORBIDDEN => {
                ": the replication token needs acl = \"write\" and operator = \"write\""
            }
            _ => "",
        };
        Err(format!("{}: {text}{hint}", head.status.as_u16()))
    }
}
