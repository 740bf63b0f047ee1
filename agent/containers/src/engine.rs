//! Reads containers, networks and events from the Docker Engine API.
//!
//! Converts the engine's types into this crate's types. All access is read-only.

use std::collections::{BTreeMap, HashMap};
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use async_trait::async_trait;
use bollard::errors::Error;
use bollard::models::{
    ContainerInspectResponse, ContainerState, ContainerSummaryStateEnum, HealthStatusEnum, PortMap,
};
use bollard::query_parameters::{
    DownloadFromContainerOptions, EventsOptions, ListContainersOptions,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::{Stream, StreamExt as _};
use ipnet::IpNet;

use crate::container::{
    BridgeNetwork, Container, DEFAULT_NETWORK, ExposedPorts, NetworkMode, RunningContainer,
};
use crate::secrets;

const TIMEOUT_SECONDS: u64 = 10;
/// Address of Docker's embedded DNS resolver, used in every network except the default network.
const EMBEDDED_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const RESOLVER_FILE_BYTES_MAX: usize = 64 << 10;
/// Swarm's bridge network. It is ignored because Swarm attaches network namespaces to it that are not containers and
/// would never be admitted by the gate.
const SWARM_NETWORK: &str = "docker_gwbridge";
/// Event actions to subscribe to. Excludes `docker exec` events, which every `HEALTHCHECK` run generates.
const ACTIONS: [&str; 12] = [
    "create",
    "start",
    "kill",
    "die",
    // Podman's event filter uses `died` instead of `die`.
    "died",
    "destroy",
    "rename",
    "pause",
    "unpause",
    "health_status",
    "connect",
    "disconnect",
];

/// A container or network event from the engine.
pub(crate) struct EngineEvent {
    /// ID of the container, or of the network if the event involves no container.
    pub(crate) container: String,
    pub(crate) has_died: bool,
    /// Number of the signal sent to the container, for `kill` events.
    pub(crate) signal: Option<String>,
}

/// The read operations that the watcher needs from a container engine.
#[async_trait]
pub(crate) trait ContainerSource: Sync {
    /// Lists all containers with their running state, without the details that [`Self::inspect`] returns. Does not
    /// block on containers that are starting.
    async fn containers(&self) -> Result<Vec<(Container, bool)>, Error>;
    /// Returns the runtime details of a container, or `None` if it is no longer running.
    async fn inspect(&self, id: &str) -> Result<Option<RunningContainer>, Error>;
    /// Returns the container's primary DNS server.
    async fn resolver(&self, container: &Container, namespace: &Path) -> Option<Ipv4Addr>;
    async fn bridges(&self) -> Result<Vec<BridgeNetwork>, Error>;
}

pub(crate) struct ContainerEngine(Docker);

impl ContainerEngine {
    pub(crate) async fn connect(socket: &Path) -> Result<Self, Error> {
        let docker = Docker::connect_with_socket(
            &socket.to_string_lossy(),
            TIMEOUT_SECONDS,
            API_DEFAULT_VERSION,
        )?;
        // Use an unversioned path, because the engine rejects even the version request if the path contains a newer API
        // version.
        let unversioned = docker.clone().with_request_modifier(|mut request| {
            let mut parts = request.uri().clone().into_parts();
            parts.path_and_query = Some(http::uri::PathAndQuery::from_static("/version"));
            if let Ok(uri) = http::Uri::from_parts(parts) {
                *request.uri_mut() = uri;
            }
            request
        });
        let version = unversioned.negotiate_version().await?.client_version();
        Docker::connect_with_socket(&socket.to_string_lossy(), TIMEOUT_SECONDS, &version).map(Self)
    }

    /// Streams the engine's events, starting at `since` (Unix seconds).
    pub(crate) fn events(&self, since: u64) -> impl Stream<Item = Result<EngineEvent, Error>> {
        let filters = HashMap::from([
            (
                "type".to_owned(),
                ["container", "network"].map(str::to_owned).into(),
            ),
            ("event".to_owned(), ACTIONS.map(str::to_owned).into()),
        ]);
        let events = self.0.events(Some(EventsOptions {
            since: Some(since.to_string()),
            until: None,
            filters: Some(filters),
        }));
        events.map(|event| {
            let event = event?;
            let actor = event.actor.unwrap_or_default();
            let mut attributes = actor.attributes.unwrap_or_default();
            // Event attributes include the container's labels, so trust `container` and `signal` only for the actions
            // that set them.
            let action = event.action.unwrap_or_default();
            let attached = attributes
                .remove("container")
                .filter(|_| action.ends_with("connect"));
            Ok(EngineEvent {
                container: attached.or(actor.id).unwrap_or_default(),
                has_died: action.starts_with("die"),
                signal: attributes.remove("signal").filter(|_| action == "kill"),
            })
        })
    }
}

#[async_trait]
impl ContainerSource for ContainerEngine {
    async fn containers(&self) -> Result<Vec<(Container, bool)>, Error> {
        let listed = self
            .0
            .list_containers(Some(ListContainersOptions {
                all: true,
                ..Default::default()
            }))
            .await?;
        let containers = listed.into_iter().map(|summary| {
            let mut networks: std::collections::BTreeSet<_> = summary
                .network_settings
                .and_then(|settings| settings.networks)
                .unwrap_or_default()
                .into_keys()
                .collect();
            if networks.remove("default") {
                networks.insert(DEFAULT_NETWORK.to_owned());
            }
            let mode = summary
                .host_config
                .and_then(|host| host.network_mode)
                .unwrap_or_default();
            let container = Container {
                id: summary.id.unwrap_or_default(),
                // Skip link aliases, which contain a second slash.
                name: summary
                    .names
                    .iter()
                    .flatten()
                    .filter_map(|name| name.strip_prefix('/'))
                    .find(|name| !name.contains('/'))
                    .unwrap_or_default()
                    .to_owned(),
                created: summary.created.unwrap_or_default(),
                labels: summary.labels.unwrap_or_default().into_iter().collect(),
                networks,
                network_mode: match mode.strip_prefix("container:") {
                    Some(owner) => NetworkMode::Container(owner.to_owned()),
                    None if mode == "host" => NetworkMode::Host,
                    None => NetworkMode::Own,
                },
                is_new: summary.state == Some(ContainerSummaryStateEnum::CREATED),
                running: None,
            };
            (
                container,
                matches!(
                    summary.state,
                    Some(
                        ContainerSummaryStateEnum::RUNNING
                            | ContainerSummaryStateEnum::PAUSED
                            | ContainerSummaryStateEnum::STOPPING
                    )
                ),
            )
        });
        Ok(containers.collect())
    }

    async fn inspect(&self, id: &str) -> Result<Option<RunningContainer>, Error> {
        match self.0.inspect_container(id, None).await {
            Ok(inspected) => Ok(running(inspected)),
            Err(Error::DockerResponseServerError {
                status_code: 404, ..
            }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn resolver(&self, container: &Container, namespace: &Path) -> Option<Ipv4Addr> {
        if !container.networks.contains(DEFAULT_NETWORK)
            && namespace.to_string_lossy().contains("/docker/")
        {
            return Some(EMBEDDED_RESOLVER);
        }
        let options = DownloadFromContainerOptions {
            path: "/etc/resolv.conf".to_owned(),
        };
        let mut parts =
            std::pin::pin!(self.0.download_from_container(&container.id, Some(options)));
        let mut archive = Vec::new();
        while let Some(part) = parts
            .next()
            .await
            .filter(|_| archive.len() < RESOLVER_FILE_BYTES_MAX)
        {
            archive.extend_from_slice(&part.ok()?);
        }
        let mut text = String::new();
        tar::Archive::new(&archive[..])
            .entries()
            .ok()?
            .next()?
            .ok()?
            .read_to_string(&mut text)
            .ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok())
    }

    async fn bridges(&self) -> Result<Vec<BridgeNetwork>, Error> {
        let networks = self
            .0
            .list_networks(None)
            .await?
            .into_iter()
            .filter(|network| network.driver.as_deref() == Some("bridge"));
        let networks = networks.map(|network| {
            let ranges = network
                .ipam
                .and_then(|ipam| ipam.config)
                .unwrap_or_default();
            let mut options = network.options.unwrap_or_default();
            let named = options.remove("com.docker.network.bridge.name");
            BridgeNetwork {
                // Never treat the default network as isolated, because container links there create exceptions that
                // weft does not track.
                isolates: network.name.as_deref() != Some(DEFAULT_NETWORK)
                    && options
                        .get("com.docker.network.bridge.enable_icc")
                        .is_some_and(|value| value.starts_with(['f', 'F', '0'])),
                interface: named
                    .unwrap_or_else(|| format!("br-{:.12}", network.id.unwrap_or_default())),
                name: network.name.unwrap_or_default(),
                subnets: ranges
                    .into_iter()
                    .filter_map(|range| range.subnet?.parse().ok())
                    .collect(),
            }
        });
        let mut networks: Vec<_> = networks
            .filter(|network| network.name != SWARM_NETWORK)
            .collect();
        networks.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(networks)
    }
}

fn running(inspected: ContainerInspectResponse) -> Option<RunningContainer> {
    let state = inspected
        .state
        .filter(|state| state.running == Some(true) && state.restarting != Some(true))?;
    let config = inspected.config.unwrap_or_default();
    let settings = inspected.network_settings.unwrap_or_default();
    let networks: BTreeMap<_, _> = settings.networks.unwrap_or_default().into_iter().collect();
    let ipv4 = networks
        .values()
        .map(|network| (&network.ip_address, network.ip_prefix_len));
    let ipv6 = networks
        .values()
        .map(|network| (&network.global_ipv6_address, network.global_ipv6_prefix_len));
    let addresses: Vec<_> = ipv4
        .chain(ipv6)
        .filter_map(|(address, bits)| {
            IpNet::new(address.as_deref()?.parse().ok()?, bits?.try_into().ok()?).ok()
        })
        .collect();
    let gateways = networks
        .values()
        .flat_map(|network| [&network.gateway, &network.ipv6_gateway]);
    let mut ports = settings.ports.unwrap_or_default();
    for name in config.exposed_ports.iter().flatten() {
        let name = if name.contains('/') {
            name.clone()
        } else {
            format!("{name}/tcp")
        };
        ports.entry(name).or_default();
    }
    let is_guest = inspected
        .host_config
        .and_then(|host| host.network_mode)
        .is_some_and(|mode| mode.starts_with("container:"));
    let variables = config
        .env
        .iter()
        .flatten()
        .filter(|variable| variable.starts_with("SERVICE_"))
        .filter_map(|variable| variable.split_once('='));
    Some(RunningContainer {
        namespace: settings
            .sandbox_key
            .filter(|path| !path.is_empty() && !is_guest && !networks.contains_key("host"))
            .map(Into::into),
        addresses: addresses.iter().map(IpNet::addr).collect(),
        subnets: addresses.iter().map(IpNet::trunc).collect(),
        gateways: gateways
            .filter_map(|address| address.as_deref()?.parse().ok())
            .collect(),
        resolver: None,
        ports: exposed_ports(&ports, "/tcp"),
        udp_ports: exposed_ports(&ports, "/udp"),
        bindings: published_addresses(&ports, "/tcp")
            .flat_map(|(port, outer)| outer.into_iter().map(move |address| (address, port)))
            .collect(),
        variables: variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        unhealthy_reason: unhealthy_reason(&state)
            .map(|why| secrets::masked(&why, config.env.as_deref().unwrap_or_default())),
        is_starting: state
            .health
            .is_some_and(|health| health.status == Some(HealthStatusEnum::STARTING)),
        is_stopping: false,
        stop_signal: config.stop_signal.clone().unwrap_or_default(),
    })
}

fn exposed_ports(all: &PortMap, protocol: &str) -> ExposedPorts {
    published_addresses(all, protocol)
        .map(|(port, outer)| {
            (
                port,
                outer
                    .into_iter()
                    .min_by_key(|outer| outer.ip().is_loopback()),
            )
        })
        .collect()
}

/// Returns each exposed port of `protocol` with the host addresses at which the port is published.
fn published_addresses(
    all: &PortMap,
    protocol: &str,
) -> impl Iterator<Item = (u16, Vec<SocketAddr>)> {
    all.iter().filter_map(move |(name, bindings)| {
        let outer = bindings.iter().flatten().filter_map(|binding| {
            let address = binding
                .host_ip
                .as_deref()
                .and_then(|address| address.parse().ok());
            Some(SocketAddr::new(
                address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
                binding.host_port.as_deref()?.parse().ok()?,
            ))
        });
        Some((name.strip_suffix(protocol)?.parse().ok()?, outer.collect()))
    })
}

fn unhealthy_reason(state: &ContainerState) -> Option<String> {
    if state.paused == Some(true) {
        return Some("the container is paused".to_owned());
    }
    let health = state.health.as_ref()?;
    match health.status? {
        HealthStatusEnum::UNHEALTHY => {
            let output = health
                .log
                .iter()
                .flatten()
                .last()
                .and_then(|run| run.output.as_deref());
            Some(match output.unwrap_or_default().trim() {
                "" => "its HEALTHCHECK fails without output".to_owned(),
                output => format!("its HEALTHCHECK fails: {output}"),
            })
        }
        _ => None,
    }
}
