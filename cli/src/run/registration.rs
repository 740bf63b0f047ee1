//! Registers the program started by `weft run` with the agent.
//!
//! A worker is a program without a port. It is registered only as a proxy, with no service instance, so it has a mesh
//! identity but receives no requests.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout};
use weft_base::ShellCommand;
use weft_base::platform::NameLock;
use weft_config::definition::sidecar;
use weft_config::definition::supervised::{
    HeartbeatResponse, RUN_CHECK, STOPPING, WORKER_META, is_drain_reason,
};
use weft_proto::service_name::{ServiceName, key_in};

use super::upstream::LocalUpstream;
use super::{POLL_INTERVAL, RunArgs, listeners};
use crate::client::{AgentHttpClient, AgentResponse, QueryParameters};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::note;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Grace period at startup during which no progress messages are printed.
pub(super) const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(3);

pub(super) struct ServiceRegistration<'a> {
    client: AgentHttpClient,
    pub(super) args: &'a RunArgs,
    upstreams: &'a [LocalUpstream],
    pub(super) id: String,
    definition: RunServiceDefinition,
    _id_lock: Option<NameLock>,
}

/// The fields of the registration that do not depend on the upstreams.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RunServiceDefinition {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    check: Value,
}

/// The body of `/v1/agent/service/register`.
#[derive(Serialize)]
struct RunRegistrationRequest<'a> {
    #[serde(flatten)]
    definition: &'a RunServiceDefinition,
    #[serde(flatten)]
    proxy: RunProxyDefinition<'a>,
}

/// How the proxy is registered: as the sidecar of a service, or on its own for a worker.
#[derive(Serialize)]
enum RunProxyDefinition<'a> {
    #[serde(rename = "Connect", rename_all = "PascalCase")]
    Sidecar { sidecar_service: Value },
    #[serde(rename = "Proxy", rename_all = "PascalCase")]
    Worker {
        destination_service_name: &'a str,
        upstreams: &'a [LocalUpstream],
    },
}

/// A check of the service or of its node.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CheckState {
    pub(super) name: String,
    pub(super) status: String,
    pub(super) output: String,
    pub(super) notes: String,
    pub(super) r#type: String,
    #[serde(rename = "ServiceID")]
    pub(super) service_id: String,
}

impl<'a> ServiceRegistration<'a> {
    pub(super) fn new(
        client: AgentHttpClient,
        args: &'a RunArgs,
        upstreams: &'a [LocalUpstream],
    ) -> Result<Self, CliFailure> {
        let name = crate::require_path_segment(ServiceName::parse(&args.service).name())?;
        let id = args
            .id
            .clone()
            .unwrap_or_else(|| match (args.port, upstreams.first()) {
                (Some(port), _) => format!("{name}-{port}"),
                // Derive the ID from the upstream port, so that a restart replaces the proxy of a killed run that still
                // holds this port.
                (None, Some(upstream)) => format!("{name}-worker-{}", upstream.port),
                (None, None) => format!("{name}-worker-pid{}", std::process::id()),
            });
        let definition = definition(args, name, crate::require_path_segment(&id)?)?;
        let id = key_in(client.namespace(), &id);
        Ok(Self {
            _id_lock: lock_id(&client, &id)?,
            client,
            args,
            upstreams,
            id,
            definition,
        })
    }

    /// Registers the service and waits until its proxy is listening. Updates `progress` with the current reason for
    /// waiting.
    pub(super) async fn start(&self, progress: &mut String) -> CliResult {
        let mut report_at = Some(Instant::now() + STARTUP_GRACE_PERIOD);
        let mut wait = async |text: String| {
            if report_at.take_if(|at| *at <= Instant::now()).is_some() {
                note!("weft run: waiting to start the program: {text}");
            }
            *progress = text;
            sleep(POLL_INTERVAL).await;
        };
        // Keep retrying, because at boot the agent or the servers may not be up yet.
        while let Err(failure) = self.remove_previous().await {
            wait(failure.to_string()).await;
        }
        for upstream in self.upstreams {
            upstream.require_free().await?;
        }
        loop {
            match self.register().await {
                Ok(response) if response.status.is_success() => break,
                Ok(response) if response.status == StatusCode::FORBIDDEN => {
                    return Err(response.failure_of_status().hint(
                        "name the service in the machine's join token, allow it with weft machine \
                         services -add, or pass a token with -token-file",
                    ));
                }
                Ok(response)
                    if self.args.port.is_none()
                        && response.text().contains("Port or SocketPath") =>
                {
                    return Err(response.failure_of_status().hint(
                        "this agent is too old for a service without -port; upgrade and restart it",
                    ));
                }
                Ok(response) if response.status.is_client_error() => {
                    return Err(response.failure_of_status());
                }
                Ok(response) => wait(response.failure_of_status().to_string()).await,
                Err(failure) => wait(failure.to_string()).await,
            }
        }
        let mut running_since = None;
        while let Some(cause) = self.why_proxy_is_not_ready(&mut running_since).await {
            wait(format!("its proxy is not ready: {cause}")).await;
        }
        Ok(())
    }

    /// Deregisters a previous run, which frees its ports and clears any drain left by a killed run. Returns only
    /// retryable errors.
    async fn remove_previous(&self) -> CliResult {
        let id = if self.is_in_maintenance().await? {
            self.proxy_id()
        } else {
            self.id.clone()
        };
        let response = self.change("deregister", &id, &[]).await?;
        if response.status.is_server_error() {
            Err(response.failure_of_status())
        } else {
            Ok(())
        }
    }

    async fn why_proxy_is_not_ready(&self, running_since: &mut Option<Instant>) -> Option<String> {
        let proxy = self.heartbeat(&[]).await.unwrap_or_default();
        let has_started = if self.args.port.is_some() {
            let checks = self.checks(&self.proxy_id()).await.unwrap_or_default();
            checks.iter().any(|check| {
                !check.service_id.is_empty() && check.r#type == "tcp" && check.status == "passing"
            })
        } else {
            proxy.has_certificate
        };
        // Start anyway if an upstream has a persistent problem, such as an unknown peer. That upstream has no listener,
        // but the other upstreams may work, so it is only a warning.
        if has_started
            && running_since.get_or_insert_with(Instant::now).elapsed() > STARTUP_GRACE_PERIOD
            && !proxy.problems.is_empty()
        {
            return None;
        }
        if has_started
            && self
                .upstreams
                .iter()
                .all(|upstream| listeners::is_listening(upstream.port))
        {
            return None;
        }
        Some(
            proxy
                .problems
                .into_iter()
                .next()
                .unwrap_or_else(|| "it is not listening yet".to_owned()),
        )
    }

    /// Diverts new traffic to other instances, and waits for in-flight requests to finish.
    pub(super) async fn drain(&self) {
        if !self.stop_traffic().await {
            return;
        }
        note!("weft run: draining {}", self.id);
        sleep(self.args.drain).await;
        let limit = weft_proto::duration::format(self.args.drain_timeout);
        let mut is_first = true;
        let drained = timeout(self.args.drain_timeout, async {
            loop {
                let open = self
                    .heartbeat(&[("open-requests", "")])
                    .await?
                    .open_requests?;
                if open == 0 {
                    return Some(());
                }
                if std::mem::take(&mut is_first) {
                    note!(
                        "weft run: waiting up to {limit} for requests and connections to finish ({open} open)"
                    );
                }
                sleep(2 * POLL_INTERVAL).await;
            }
        });
        match drained.await {
            Ok(None) => {
                note!("warning: the agent does not report open requests; stopping the program now")
            }
            Err(_) if !is_first => note!(
                "warning: requests or connections are still open after {limit} (-drain-timeout); stopping the program"
            ),
            _ => {}
        }
    }

    /// Enables maintenance mode, unless an operator already enabled it. Returns `true` if there may be traffic to
    /// drain.
    pub(super) async fn stop_traffic(&self) -> bool {
        if self.args.port.is_none() {
            return false;
        }
        let stopped = match self.is_in_maintenance().await {
            Ok(false) => self
                .change(
                    "maintenance",
                    &self.id,
                    &[("enable", "true"), ("reason", STOPPING)],
                )
                .await
                .and_then(require_success),
            other => other.map(drop),
        };
        stopped
            .inspect_err(|why| note!("warning: cannot drain {}: {why}", self.id))
            .is_ok()
    }

    /// Sends heartbeats during shutdown, so that a program that is slow to stop does not lose its upstreams.
    pub(super) async fn keep_alive(&self) -> Infallible {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            self.heartbeat(&[]).await;
        }
    }

    /// Deregisters the service. If an operator enabled maintenance mode, removes only the upstreams, so that
    /// maintenance mode persists for the next run.
    pub(super) async fn finish(&self) -> CliResult {
        if self.is_in_maintenance().await? {
            note!(
                "weft run: {} stays registered in maintenance mode; to end that, run {}",
                self.id,
                ShellCommand::new("weft maint -disable").flag("service", &self.id)
            );
            return require_success(self.register_with(&[]).await?);
        }
        require_success(self.change("deregister", &self.id, &[]).await?)
    }

    async fn is_in_maintenance(&self) -> Result<bool, CliFailure> {
        let is_by_operator = |check: &CheckState| {
            check.r#type == "maintenance"
                && !check.service_id.is_empty()
                && !is_drain_reason(&check.notes)
        };
        Ok(self.args.port.is_some() && self.checks(&self.id).await?.iter().any(is_by_operator))
    }

    pub(super) fn proxy_id(&self) -> String {
        match self.args.port {
            Some(_) => sidecar::id_of(&self.id),
            None => self.id.clone(),
        }
    }

    pub(super) async fn register(&self) -> Result<AgentResponse, CliFailure> {
        self.register_with(self.upstreams).await
    }

    async fn register_with(
        &self,
        upstreams: &[LocalUpstream],
    ) -> Result<AgentResponse, CliFailure> {
        let proxy = match self.args.port {
            Some(_) => RunProxyDefinition::Sidecar {
                sidecar_service: json!({"Proxy": {"Upstreams": upstreams}}),
            },
            None => RunProxyDefinition::Worker {
                destination_service_name: ServiceName::parse(&self.args.service).name(),
                upstreams,
            },
        };
        let body = json!(RunRegistrationRequest {
            definition: &self.definition,
            proxy
        });
        self.send(
            Method::PUT,
            "/v1/agent/service/register",
            &[],
            body.to_string().into(),
        )
        .await
    }

    /// Returns the checks of a service. The list is empty if the service is not registered or the token cannot read it.
    pub(super) async fn checks(&self, id: &str) -> Result<Vec<CheckState>, CliFailure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct HealthByIdResponse {
            checks: Vec<CheckState>,
        }
        let path = format!("/v1/agent/health/service/id/{id}");
        let response = self.send(Method::GET, &path, &[], Bytes::new()).await?;
        // Try to parse the body first, because this endpoint also returns an error status when a check is failing.
        match serde_json::from_slice::<HealthByIdResponse>(&response.body) {
            Ok(health) => Ok(health.checks),
            Err(_)
                if response.status.is_client_error()
                    && response.status != StatusCode::TOO_MANY_REQUESTS =>
            {
                Ok(Vec::new())
            }
            Err(_) => Err(response.failure_of_status()),
        }
    }

    /// Sends a heartbeat. Returns `None` if the agent is unreachable or does not support heartbeats.
    pub(super) async fn heartbeat(&self, query: QueryParameters<'_>) -> Option<HeartbeatResponse> {
        let response = self
            .change("heartbeat", &self.id, query)
            .await
            .ok()
            .filter(|response| response.status.is_success())?;
        serde_json::from_slice(&response.body).ok()
    }

    async fn change(
        &self,
        verb: &str,
        id: &str,
        query: QueryParameters<'_>,
    ) -> Result<AgentResponse, CliFailure> {
        self.send(
            Method::PUT,
            &format!("/v1/agent/service/{verb}/{id}"),
            query,
            Bytes::new(),
        )
        .await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        query: QueryParameters<'_>,
        body: Bytes,
    ) -> Result<AgentResponse, CliFailure> {
        let response = timeout(REQUEST_TIMEOUT, self.client.send(method, path, query, body)).await;
        response.map_err(|_| CliFailure::new(CliExit::Timeout, "the agent does not respond"))?
    }
}

pub(super) fn require_success(response: AgentResponse) -> CliResult {
    if response.status.is_success() {
        Ok(())
    } else {
        Err(response.failure_of_status())
    }
}

fn definition(args: &RunArgs, name: &str, id: &str) -> Result<RunServiceDefinition, CliFailure> {
    let meta = args.meta.iter().map(|pair| {
        pair.split_once('=')
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
    });
    let mut meta: BTreeMap<_, _> = meta
        .collect::<Option<_>>()
        .ok_or_else(|| CliFailure::usage("-meta needs the form key=value"))?;
    // Heartbeats reset the `DeregisterCriticalServiceAfter` timer, so it expires only if this process is killed.
    let Some(port) = args.port else {
        if args.check.is_some() {
            return Err(CliFailure::usage(
                "-check needs -port: a worker gets no requests, so it has no health check",
            ));
        }
        meta.insert(WORKER_META.to_owned(), "true".into());
        return Ok(RunServiceDefinition {
            id: id.to_owned(),
            name: format!("{name}-sidecar-proxy"),
            kind: Some("connect-proxy"),
            port: None,
            tags: args.tag.clone(),
            meta,
            check: json!({"Name": RUN_CHECK, "TTL": "30s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"}),
        });
    };
    let (kind, target) = match &args.check {
        Some(check) => ("HTTP", check_url(check, port)?),
        None => ("TCP", format!("127.0.0.1:{port}")),
    };
    Ok(RunServiceDefinition {
        id: id.to_owned(),
        name: name.to_owned(),
        kind: None,
        port: Some(port),
        tags: args.tag.clone(),
        meta,
        check: json!({"Name": RUN_CHECK, kind: target, "Interval": "1s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "1m"}),
    })
}

fn check_url(check: &str, port: u16) -> Result<String, CliFailure> {
    let url = match check.split('/').next() {
        Some("http:" | "https:") => Some(check.to_owned()),
        Some(first) if first.contains(':') => None,
        _ => Some(format!(
            "http://127.0.0.1:{port}/{}",
            check.trim_start_matches('/')
        )),
    };
    url.filter(|url| {
        url.parse::<http::Uri>()
            .is_ok_and(|url| url.host().is_some())
    })
    .ok_or_else(|| {
        CliFailure::usage(format!(
            "-check {check:?} is neither a path nor an HTTP URL"
        ))
        .hint(format!(
            "use -check /health or -check http://127.0.0.1:{port}/health"
        ))
    })
}

/// Locks the instance ID, so that a second `weft run` cannot replace the registration of a program that is not
/// listening.
///
/// The lock is an abstract socket, which the kernel releases even if this process is killed. Returns `None` if a
/// sandbox forbids abstract sockets.
fn lock_id(client: &AgentHttpClient, id: &str) -> Result<Option<NameLock>, CliFailure> {
    let digest = Sha256::digest(format!("{} {}", client.address(), id.to_lowercase()));
    match NameLock::try_acquire(&format!("weft-run-{}", hex::encode(digest))) {
        Ok(None) => Err(CliFailure::new(
            CliExit::Conflict,
            format!("another weft run is already running {id}"),
        )
        .hint("stop it, or give this instance its own ports and id")),
        other => Ok(other.ok().flatten()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_flag_accepts_only_path_or_http_url() {
        for check in ["health", "/health", "http://127.0.0.1:80/health"] {
            assert_eq!(check_url(check, 80).unwrap(), "http://127.0.0.1:80/health");
        }
        for check in [
            "localhost:80/health",
            "tcp://localhost",
            "curl -f localhost",
            "http://",
        ] {
            assert!(check_url(check, 80).is_err(), "{check}");
        }
    }
}
