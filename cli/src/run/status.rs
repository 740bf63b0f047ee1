//! Reports whether the service started by `weft run` is available in the mesh.
//!
//! Polls the agent while the program runs and prints each status change once. Polling also keeps the service
//! registered.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::ShellCommand;
use weft_config::definition::supervised::{HeartbeatResponse, RUN_CHECK, STARTING};

use super::listeners;
use super::process_tree::ProcessTree;
use super::registration::{
    CheckState, HEARTBEAT_INTERVAL, STARTUP_GRACE_PERIOD, ServiceRegistration, require_success,
};
use crate::failure::CliFailure;
use crate::output::note;

const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Maximum length of check output in a message. The output of an HTTP check includes the response body and can be long.
const OUTPUT_MAX_CHARS: usize = 200;

pub(super) struct MeshStatusReporter<'a> {
    service: &'a ServiceRegistration<'a>,
    has_listened: &'a Cell<bool>,
    started: Instant,
    reported: Option<MeshStatus>,
    observed: Option<MeshStatus>,
    /// Proxy and upstream warnings that were already printed and are still active.
    problems: Vec<String>,
    unavailable_upstreams: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MeshStatus {
    InMesh,
    /// The service is unavailable. Only a change of `cause` is reported, because `detail` may differ on every check
    /// run.
    NotInMesh {
        cause: String,
        detail: String,
    },
    Unknown(String),
}

impl<'a> MeshStatusReporter<'a> {
    pub(super) fn new(service: &'a ServiceRegistration<'a>, has_listened: &'a Cell<bool>) -> Self {
        Self {
            service,
            has_listened,
            started: Instant::now(),
            reported: None,
            observed: None,
            problems: Vec::new(),
            unavailable_upstreams: Vec::new(),
        }
    }

    pub(super) async fn watch(&mut self) -> Infallible {
        loop {
            // Poll frequently at first and then back off, because most status changes happen shortly after startup.
            tokio::time::sleep(
                (self.started.elapsed() / 5).clamp(INTERVAL_MIN, HEARTBEAT_INTERVAL),
            )
            .await;
            self.report().await;
        }
    }

    pub(super) async fn report(&mut self) {
        let status = match self.observe().await {
            Ok(Some(status)) => status,
            Ok(None) => return,
            Err(why) => MeshStatus::Unknown(why.to_string()),
        };
        let is_starting = self.reported.is_none() && self.started.elapsed() < STARTUP_GRACE_PERIOD;
        // Debounce the status, because a starting service is briefly unavailable until its check passes and is synced
        // to the servers.
        let before = self.observed.replace(status.clone());
        let is_confirmed =
            before.is_some_and(|before| before == MeshStatus::InMesh || before.is_same(&status));
        if ((is_starting || !is_confirmed) && status != MeshStatus::InMesh)
            || self
                .reported
                .as_ref()
                .is_some_and(|before| before.is_same(&status))
        {
            return;
        }
        let name = &self.service.args.service;
        let id = &self.service.id;
        match (&status, self.service.args.port) {
            (MeshStatus::InMesh, Some(_)) => {
                note!("weft run: {name} is in the mesh (instance {id})")
            }
            (MeshStatus::InMesh, None) => note!(
                "weft run: {name} is in the mesh as a worker; without -port it accepts no requests"
            ),
            (MeshStatus::NotInMesh { cause, detail }, _) => {
                note!("weft run: {name} is not in the mesh: {cause}{detail}")
            }
            (MeshStatus::Unknown(why), _) => {
                note!("weft run: the status of {name} is unknown: {why}")
            }
        }
        self.reported = Some(status);
    }

    /// Determines the current mesh status. Returns `None` if the proxy's checks do not reflect a recent change yet.
    async fn observe(&mut self) -> Result<Option<MeshStatus>, CliFailure> {
        let service = self.service;
        let mut checks = service.checks(&service.id).await?;
        let proxy_checks = service.checks(&service.proxy_id()).await?;
        if checks.is_empty() || proxy_checks.is_empty() {
            require_success(service.register().await?)?;
            return Ok(Some(MeshStatus::not_in_mesh(
                "it was deregistered; registering it again",
            )));
        }
        checks.extend(proxy_checks);
        checks.retain(|check| check.status == "critical");
        let is_steady = checks.is_empty() && self.reported == Some(MeshStatus::InMesh);
        let has_warnings = !self.problems.is_empty() || !self.unavailable_upstreams.is_empty();
        // Skip the heartbeat for a healthy service, where it is unnecessary and would add an audit log entry each time.
        let proxy = if !is_steady || has_warnings || service.args.port.is_none() {
            service.heartbeat(&[]).await
        } else {
            None
        };
        if let Some(proxy) = proxy.as_ref().filter(|proxy| proxy.has_certificate) {
            self.report_proxy(proxy);
        }
        // A worker receives no requests, so failing checks do not affect its status.
        let Some(port) = service.args.port.filter(|_| !is_steady) else {
            return Ok(Some(MeshStatus::InMesh));
        };
        // Probe the port before listing the addresses, so that a listener that opens between the two calls is included
        // in the list.
        let was_listening = listeners::is_listening(port);
        let addresses = listeners::of_program(&ProcessTree::read(&[], &[]).pids(), port);
        let is_listening = was_listening
            || addresses
                .iter()
                .any(|address| listeners::accepts_loopback(*address, port));
        if is_listening && !self.has_listened.replace(true) {
            for address in addresses
                .iter()
                .filter(|address| address.port() == port && !address.ip().is_loopback())
            {
                note!(
                    "warning: the program listens on {address}, so other machines can bypass the mesh and its intentions; bind it to 127.0.0.1"
                );
            }
        }
        if !is_listening {
            return Ok(Some(MeshStatus::of_closed_port(port, &addresses)));
        }
        Ok(MeshStatus::of_checks(
            &checks,
            proxy.is_none_or(|proxy| proxy.in_sync),
        ))
    }

    fn report_proxy(&mut self, proxy: &HeartbeatResponse) {
        let name = &self.service.args.service;
        let unavailable = &proxy.unavailable_upstreams;
        for problem in proxy
            .problems
            .iter()
            .filter(|it| !self.problems.contains(it))
        {
            note!("warning: proxy of {name}: {problem}");
        }
        for upstream in unavailable
            .iter()
            .filter(|it| !self.unavailable_upstreams.contains(it))
        {
            note!(
                "warning: upstream {upstream} has no healthy instance; check its name, or run {}",
                ShellCommand::new("weft explain call")
                    .arg(name)
                    .arg(upstream)
            );
        }
        for upstream in self
            .unavailable_upstreams
            .iter()
            .filter(|it| !unavailable.contains(it))
        {
            note!("weft run: upstream {upstream} now has a healthy instance");
        }
        self.problems.clone_from(&proxy.problems);
        self.unavailable_upstreams.clone_from(unavailable);
    }
}

impl MeshStatus {
    fn not_in_mesh(cause: impl Into<String>) -> Self {
        Self::NotInMesh {
            cause: cause.into(),
            detail: String::new(),
        }
    }

    /// Returns the status for a program that is not listening on `port`. `addresses` lists where the program is
    /// listening instead.
    fn of_closed_port(port: u16, addresses: &[SocketAddr]) -> Self {
        let others = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
        Self::not_in_mesh(match addresses {
            [] => format!("nothing is listening on 127.0.0.1:{port}"),
            _ => format!(
                "the program listens on {others}, but not on 127.0.0.1:{port}; change -port or the program's address"
            ),
        })
    }

    fn of_checks(critical: &[CheckState], is_in_sync: bool) -> Option<Self> {
        if critical.is_empty() {
            return Some(if is_in_sync {
                Self::InMesh
            } else {
                Self::not_in_mesh("the agent has not synced it to the servers yet")
            });
        }
        if let Some(check) = critical.iter().find(|check| check.r#type == "maintenance") {
            let subject = if check.service_id.is_empty() {
                "node"
            } else {
                "instance"
            };
            return Some(Self::not_in_mesh(format!(
                "the {subject} is in maintenance mode: {}",
                check.notes
            )));
        }
        let check = critical
            .iter()
            .find(|check| check.r#type != "alias" && !check.output.is_empty())?;
        let output = check
            .output
            .trim_start_matches(STARTING)
            .trim_start_matches(": ");
        let line = output
            .lines()
            .next()
            .unwrap_or_default()
            .chars()
            .take(OUTPUT_MAX_CHARS);
        Some(Self::NotInMesh {
            cause: match check.name.as_str() {
                RUN_CHECK => "its health check is failing".to_owned(),
                name => format!("the check {name:?} is failing"),
            },
            detail: format!(": {}", String::from_iter(line)),
        })
    }

    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::NotInMesh { cause, .. }, Self::NotInMesh { cause: other, .. }) => cause == other,
            (Self::InMesh, Self::InMesh) | (Self::Unknown(_), Self::Unknown(_)) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(kind: &str, output: &str) -> Option<MeshStatus> {
        let check = CheckState {
            r#type: kind.to_owned(),
            output: output.to_owned(),
            ..CheckState::default()
        };
        MeshStatus::of_checks(&[check], true)
    }

    #[test]
    fn service_is_in_mesh_only_when_healthy_and_synced() {
        assert_eq!(MeshStatus::of_checks(&[], true), Some(MeshStatus::InMesh));
        assert_ne!(MeshStatus::of_checks(&[], false), Some(MeshStatus::InMesh));
        assert_eq!(status("alias", "failing"), None);
    }

    #[test]
    fn changed_check_output_is_not_reported_as_new_status() {
        let first = status("http", "503 at 12:00").unwrap();
        assert!(first.is_same(&status("http", "503 at 12:01").unwrap()));
        assert!(!first.is_same(&status("maintenance", "").unwrap()));
    }
}
