//! Tests the watcher with a real local state and a fake engine, helper and clock.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use async_trait::async_trait;
use bollard::errors::Error;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use weft_capture::{CaptureRules, HelperGeneration, HostGate};
use weft_local::LocalConfig;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::*;
use crate::instances::tests::container;

#[derive(Default)]
struct FakeHost(Mutex<HostFacts>);

#[derive(Default)]
struct HostFacts {
    now: Duration,
    containers: Vec<Container>,
    lacks_proxy: bool,
    lacks_helper: bool,
    denies_token: bool,
    generation: Option<HelperGeneration>,
    /// Log of the requests that the fake helper has handled.
    requests: Vec<String>,
}

impl FakeHost {
    fn note(&self, request: &str) -> io::Result<()> {
        let mut facts = self.0.lock();
        if facts.lacks_helper {
            return Err(io::ErrorKind::NotConnected.into());
        }
        facts.requests.push(
            request
                .replace("/run/netns/", "")
                .replace("172.18.0.", "")
                .replace('"', ""),
        );
        Ok(())
    }
}

impl Clock for FakeHost {
    fn monotonic(&self) -> Duration {
        self.0.lock().now
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1)
    }
}

#[async_trait]
impl ContainerSource for FakeHost {
    async fn containers(&self) -> Result<Vec<(Container, bool)>, Error> {
        Ok(self
            .0
            .lock()
            .containers
            .iter()
            .map(|one| (one.clone(), one.running.is_some()))
            .collect())
    }

    async fn inspect(&self, id: &str) -> Result<Option<RunningContainer>, Error> {
        Ok(self
            .0
            .lock()
            .containers
            .iter()
            .find(|one| one.id == id)
            .and_then(|one| one.running.clone()))
    }

    async fn resolver(&self, _: &Container, _: &Path) -> Option<Ipv4Addr> {
        None
    }

    async fn bridges(&self) -> Result<Vec<BridgeNetwork>, Error> {
        Ok(vec![BridgeNetwork {
            name: "shop".to_owned(),
            interface: "br-shop".to_owned(),
            isolates: false,
            subnets: vec!["172.18.0.0/16".parse().unwrap()],
        }])
    }
}

#[async_trait]
impl RuleWriter for FakeHost {
    fn generation(&self) -> Option<HelperGeneration> {
        self.0.lock().generation
    }

    async fn capture(&self, namespace: &Path, _: &CaptureRules) -> io::Result<bool> {
        if self.0.lock().lacks_proxy {
            return Ok(false);
        }
        self.note(&format!("capture {namespace:?}")).map(|()| true)
    }

    async fn close(&self, namespace: &Path) -> io::Result<()> {
        self.note(&format!("close {namespace:?}"))
    }

    async fn set_senders(&self, namespace: &Path, addresses: &[IpAddr]) -> io::Result<()> {
        self.note(&format!("senders {namespace:?} {addresses:?}"))
    }

    async fn admit(&self, gate: &HostGate) -> io::Result<()> {
        self.note(&format!("admit {:?}", gate.admitted))
    }
}

#[async_trait]
impl AgentHttpApi for FakeHost {
    async fn send(&self, _: Method, _: &str, _: String) -> Result<(StatusCode, String), String> {
        Ok((
            StatusCode::OK,
            serde_json::json!([{"Allow": !self.0.lock().denies_token}]).to_string(),
        ))
    }
}

struct WatchedHost {
    host: Arc<FakeHost>,
    senders: watch::Sender<AllowedSenders>,
    watcher: ContainerWatcher,
}

impl WatchedHost {
    fn new() -> Self {
        let host = Arc::new(FakeHost::default());
        let local =
            LocalState::open(LocalConfig::in_memory(v1::Node::default()), host.clone()).unwrap();
        Self::start(host, local)
    }

    fn start(host: Arc<FakeHost>, local: LocalState) -> Self {
        let senders = watch::Sender::default();
        let config = WatcherConfig {
            default_scope: None,
            engine_socket: PathBuf::new(),
            helper_socket: PathBuf::new(),
            token: Box::new(Arc::default),
            start_helper: Box::new(|| ()),
            api: host.clone(),
            dns_api: host.clone(),
            mirrors_projects: false,
            acme: None,
            names_file: None,
            senders: senders.subscribe(),
            local,
            statuses: ContainerStatuses::default(),
            clock: host.clone(),
        };
        let watcher = ContainerWatcher::new(
            config,
            host.clone(),
            watch::Sender::default(),
            watch::Sender::default().subscribe(),
        );
        Self {
            host,
            senders,
            watcher,
        }
    }

    /// Applies `change` to the host, runs one pass, and returns the helper requests made during that pass.
    async fn after(&mut self, change: impl FnOnce(&mut HostFacts)) -> String {
        change(&mut self.host.0.lock());
        if self.watcher.engine_error.is_none() {
            self.watcher.read(&*self.host, true).await.unwrap();
            self.watcher.read_at = Some(self.host.monotonic());
        }
        self.watcher.apply().await;
        std::mem::take(&mut self.host.0.lock().requests).join("; ")
    }

    /// Returns the state and problems of the oldest container.
    fn status(&self) -> String {
        let first = &self.watcher.config.statuses.to_json()["Containers"][0];
        format!("{} {}", first["State"].as_str().unwrap(), first["Problems"])
    }

    fn health(&self) -> String {
        self.watcher
            .config
            .local
            .check("container:docker-c2")
            .unwrap()
            .record
            .status
            .clone()
    }

    fn network(&self) -> weft_config::definition::ContainerNetwork {
        let local = self
            .watcher
            .config
            .local
            .registration("docker-c2-sidecar-proxy")
            .unwrap();
        local.container.as_ref().unwrap().network.clone().unwrap()
    }
}

fn db(number: u8) -> Container {
    container(number, "weft.service=db weft.mesh=true", &[(5432, "")])
}

fn state(facts: &mut HostFacts) -> &mut RunningContainer {
    facts.containers[0].running.as_mut().unwrap()
}

/// Builds a host with one started container that is waiting for its proxy.
async fn waiting() -> WatchedHost {
    let mut host = WatchedHost::new();
    host.host.0.lock().lacks_proxy = true;
    host.after(|facts| {
        facts.containers = vec![Container {
            running: None,
            ..db(2)
        }]
    })
    .await;
    assert_eq!(
        host.after(|facts| facts.containers = vec![db(2)]).await,
        "admit []"
    );
    host
}

async fn captured() -> WatchedHost {
    let mut host = waiting().await;
    assert_eq!(
        host.after(|facts| facts.lacks_proxy = false).await,
        "capture 2; admit [2]"
    );
    host
}

#[tokio::test]
async fn container_is_admitted_and_healthy_only_after_capture() {
    let host = waiting().await;
    assert_eq!([host.status(), host.health()], ["starting []", "critical"]);
    let mut host = captured().await;
    assert_eq!([host.status(), host.health()], ["captured []", "passing"]);
    assert_eq!(host.after(|_| ()).await, "");
}

#[tokio::test]
async fn container_in_ungated_network_is_blocked_immediately() {
    let mut host = waiting().await;
    let elsewhere = Container {
        networks: ["shop", "macvlan"].map(str::to_owned).into(),
        ..db(3)
    };
    assert_eq!(
        host.after(|facts| facts.containers.push(elsewhere)).await,
        "close 3; admit []"
    );
}

#[tokio::test]
async fn container_without_proxy_is_blocked_and_cause_is_reported() {
    let mut host = waiting().await;
    assert_eq!(
        host.after(|facts| facts.now += STARTING_MAX).await,
        "close 2"
    );
    assert!(
        host.status()
            .starts_with("closed [\"its proxy does not listen")
    );
    host.after(|facts| facts.denies_token = true).await;
    assert!(host.status().contains("may not register db"));
}

#[tokio::test]
async fn container_exiting_before_capture_is_deregistered() {
    let mut host = waiting().await;
    assert_eq!(
        host.after(|facts| facts.containers.clear()).await,
        "admit []"
    );
    assert!(host.watcher.config.local.services().is_empty());
}

#[tokio::test]
async fn restarted_container_is_captured_in_new_namespace() {
    let mut host = captured().await;
    assert_eq!(
        host.after(|facts| state(facts).namespace = Some("new".into()))
            .await,
        "capture new; admit [new]"
    );
    assert_eq!(host.network().namespace, Path::new("new"));
}

#[tokio::test]
async fn missing_helper_is_reported_and_new_helper_rewrites_rules() {
    let mut host = WatchedHost::new();
    host.host.0.lock().lacks_helper = true;
    host.after(|facts| facts.containers = vec![db(2)]).await;
    assert!(host.status().starts_with("unprotected"));
    let mut host = captured().await;
    assert_eq!(
        host.after(|facts| facts.generation = Some(HelperGeneration::default()))
            .await,
        "capture 2; admit [2]"
    );
    assert_eq!(host.after(|_| ()).await, "");
}

#[tokio::test]
async fn health_is_warning_while_starting_or_engine_is_unreachable() {
    let mut host = captured().await;
    host.after(|facts| state(facts).is_starting = true).await;
    assert_eq!(host.health(), "warning");
    host.after(|facts| state(facts).is_starting = false).await;
    assert_eq!(host.health(), "passing");
    host.watcher.engine_error = Some("gone".to_owned());
    assert_eq!(host.after(|facts| facts.now += STOPPING_MAX).await, "");
    assert_eq!([host.status(), host.health()], ["captured []", "warning"]);
}

#[tokio::test]
async fn only_stop_signal_marks_instance_critical() {
    let mut host = captured().await;
    for (signal, health, is_stopping) in [("1", "passing", false), ("15", "critical", true)] {
        host.watcher.note(EngineEvent {
            container: "id2".to_owned(),
            has_died: false,
            signal: Some(signal.to_owned()),
        });
        host.after(|_| ()).await;
        assert_eq!(
            (&*host.health(), host.network().is_stopping),
            (health, is_stopping)
        );
    }
    host.after(|facts| facts.now += STOPPING_MAX).await;
    assert_eq!(host.health(), "passing");
}

#[tokio::test]
async fn udp_permission_precedes_admission_and_is_revoked_on_address_reuse() {
    let mut host = captured().await;
    host.senders
        .send_replace([("/run/netns/2".into(), ["/run/netns/3".into()].into())].into());
    assert_eq!(
        host.after(|facts| facts.containers.push(db(3))).await,
        "capture 3; senders 2 [3, 2]; admit [2, 3]"
    );
    let mut unlabelled = container(4, "", &[]);
    unlabelled.running.as_mut().unwrap().addresses = vec![[172, 18, 0, 3].into()];
    assert_eq!(
        host.after(|facts| facts.containers[1] = unlabelled).await,
        "senders 2 [2]; admit [2, 4]"
    );
}

#[tokio::test]
async fn former_addresses_survive_agent_restart() {
    let mut host = captured().await;
    host.after(|facts| facts.containers.extend([db(3), db(4)]))
        .await;
    host.after(|facts| facts.containers.truncate(2)).await;
    let mut next = WatchedHost::start(host.host, host.watcher.config.local);
    next.after(|facts| facts.containers.truncate(1)).await;
    let former: Vec<_> = next.network().former_addresses.into_keys().collect();
    assert_eq!(former, [3, 4].map(|last| IpAddr::from([172, 18, 0, last])));
}
