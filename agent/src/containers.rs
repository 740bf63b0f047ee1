//! Integrates the container watcher with this agent by providing an ACL token, access to the HTTP API, and a way to
//! start the capture helper.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, StatusCode};
use prometheus_client::registry::Registry;
use weft_acl::{AccessControl, TokenSlot};
use weft_base::platform;
use weft_config::RuntimeConfig;
use weft_containers::{
    AgentHttpApi, ContainerStatuses, ContainerWatcher, WatcherConfig, remove_registrations,
};
use weft_http::InProcessApi;
use weft_local::LocalState;
use weft_mesh::NodeMesh;
use weft_proto::clock::Clock;

use crate::in_process_request::{get_request, send_request};

const ENGINE_SOCKET: &str = "/var/run/docker.sock";
/// Name of the file in the data directory that stores the container names.
const NAMES_FILE: &str = "container-names.json";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum response size. The largest expected response lists all instances of a service.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Minimum delay before restarting a failed capture helper.
const HELPER_PAUSE: Duration = Duration::from_secs(5);

/// Returns the statuses of the containers, and a future that keeps them up to date. If container discovery is disabled,
/// the future only removes container registrations left by a previous run.
pub(crate) fn follow(
    config: &RuntimeConfig,
    local: &LocalState,
    access: &AccessControl,
    mesh: &NodeMesh,
    api: InProcessApi,
    registry: &mut Registry,
    clock: Arc<dyn Clock>,
) -> (ContainerStatuses, impl Future<Output = ()> + use<>) {
    let statuses = ContainerStatuses::default();
    let watcher = config.docker.as_ref().map(|docker| {
        statuses.register_metrics(registry);
        let shown = statuses.clone();
        api.attach_containers(Box::new(move || shown.to_json()));
        let own = docker
            .token
            .as_ref()
            .map(|token| Arc::from(token.reveal().as_str()));
        let with_token = |own, slot| {
            Arc::new(ContainerRequests {
                api: api.clone(),
                access: access.clone(),
                own,
                slot,
            })
        };
        let api = with_token(own, TokenSlot::ConfigFileServiceRegistration);
        let of_variable = || {
            let host = std::env::var("DOCKER_HOST")
                .ok()
                .filter(|host| !host.is_empty())?;
            let path = host.strip_prefix("unix://").filter(|path| !path.is_empty());
            if path.is_none() {
                tracing::warn!(
                    socket = ENGINE_SOCKET,
                    "DOCKER_HOST is not unix:///path, so the default socket is used"
                );
            }
            path.map(PathBuf::from)
        };
        let helper_socket = docker
            .capture_socket
            .clone()
            .unwrap_or_else(|| weft_capture::HELPER_SOCKET.into());
        let requests = api.clone();
        WatcherConfig {
            engine_socket: docker
                .socket
                .clone()
                .or_else(of_variable)
                .unwrap_or_else(|| ENGINE_SOCKET.into()),
            start_helper: Box::new(helper_starter(helper_socket.clone(), clock.clone())),
            helper_socket,
            token: Box::new(move || requests.token()),
            api,
            dns_api: with_token(None, TokenSlot::Dns),
            mirrors_projects: docker.namespaces,
            default_scope: docker.service_scope,
            acme: docker.acme.clone(),
            names_file: config
                .data_dir
                .as_ref()
                .map(|folder| folder.join(NAMES_FILE)),
            senders: mesh.datagram_senders(),
            local: local.clone(),
            statuses: statuses.clone(),
            clock,
        }
    });
    let local = local.clone();
    let watching = async move {
        match watcher {
            Some(watcher) => Box::pin(ContainerWatcher::run(watcher)).await,
            None => remove_registrations(&local, |_| true).await,
        }
    };
    (statuses, watching)
}

/// Returns a closure that starts the capture helper if the agent has the required capabilities. Like the proxies, the
/// helper outlives the agent.
fn helper_starter(socket: PathBuf, clock: Arc<dyn Clock>) -> impl FnMut() {
    let mut child = None::<Child>;
    let mut not_before = Duration::ZERO;
    move || {
        let is_running = child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if is_running || clock.monotonic() < not_before || !weft_capture::helper::is_privileged() {
            return;
        }
        not_before = clock.monotonic() + HELPER_PAUSE;
        let started = start_helper(&socket);
        if let Err(error) = &started {
            tracing::error!(reason = "container.helper", %error, "cannot start weft capture");
        }
        child = started.ok();
    }
}

fn start_helper(socket: &Path) -> std::io::Result<Child> {
    let mut command =
        Command::new(crate::proxy_process::program().ok_or(std::io::ErrorKind::NotFound)?);
    command
        .arg("capture")
        .arg("-socket")
        .arg(std::path::absolute(socket)?);
    // Clear the environment, which may contain tokens. Use a new process group so that signals from the agent's
    // terminal do not reach the helper.
    platform::in_new_process_group(&mut command)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
}

struct ContainerRequests {
    api: InProcessApi,
    access: AccessControl,
    /// Value of the `docker.token` setting.
    own: Option<Arc<str>>,
    /// Fallback token used if `docker.token` is not set.
    slot: TokenSlot,
}

impl ContainerRequests {
    fn token(&self) -> Arc<str> {
        self.own
            .clone()
            .unwrap_or_else(|| self.access.token(self.slot))
    }
}

#[async_trait]
impl AgentHttpApi for ContainerRequests {
    async fn refresh_permissions(&self) {
        // If the servers do not respond, the cached permissions stay in effect.
        let token = self.token();
        let _ = tokio::time::timeout(REQUEST_TIMEOUT, self.access.current_authorizer(&token)).await;
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, String), String> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let mut request = get_request(path, query.split_once('=').into_iter(), &self.token())?
            .map(|_| body.into());
        *request.method_mut() = method;
        let response = tokio::time::timeout(
            REQUEST_TIMEOUT,
            send_request(&self.api, request, RESPONSE_BYTES_MAX),
        )
        .await;
        let response =
            response.map_err(|_| format!("no response to {path} within {REQUEST_TIMEOUT:?}"))??;
        Ok((
            response.status(),
            String::from_utf8_lossy(response.body()).into_owned(),
        ))
    }
}
