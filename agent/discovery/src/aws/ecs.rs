//! Reads the ECS task metadata endpoint, version 4.
//!
//! See "Amazon ECS task metadata endpoint version 4" in the ECS Developer Guide.

use std::net::IpAddr;

use http::Request;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, parse_url};

/// The variable that ECS sets in each container.
const ENDPOINT_VARIABLE: &str = "ECS_CONTAINER_METADATA_URI_V4";
const OPERATION: &str = "the request for the ECS task metadata";

/// The ECS task in which this process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EcsTask {
    pub arn: String,
    /// The last segment of the ARN.
    pub id: String,
    /// The short name of the cluster.
    pub cluster: String,
    pub family: String,
    pub revision: String,
    pub availability_zone: Option<String>,
    /// The address of the task's network interface, IPv4 if it has both families. `None` unless the network mode is
    /// `awsvpc`, because other machines cannot reach the address of a bridge network.
    pub address: Option<IpAddr>,
    /// Whether ECS has decided to stop the task. Its containers may still be running.
    pub is_stopping: bool,
    /// The containers of the task definition, without those that ECS adds.
    pub containers: Vec<EcsContainer>,
}

/// A container of an ECS task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EcsContainer {
    /// The name in the task definition.
    pub name: String,
    pub status: EcsContainerStatus,
    pub exit_code: Option<i32>,
    /// `None` if ECS reports no health check for the container.
    pub health: Option<EcsHealth>,
    pub health_output: String,
}

/// The lifecycle state of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum EcsContainerStatus {
    Running,
    Stopped,
    /// Any state before the container runs, such as `PULLED` or `CREATED`.
    #[default]
    #[serde(other)]
    Pending,
}

/// The result of the `healthCheck` in a container's definition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum EcsHealth {
    Healthy,
    Unhealthy,
    /// The check has no result yet.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawEcsTask {
    /// An ARN or a short name.
    cluster: String,
    #[serde(rename = "TaskARN")]
    task_arn: String,
    family: String,
    revision: String,
    availability_zone: Option<String>,
    desired_status: String,
    #[serde(default)]
    containers: Vec<RawEcsContainer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawEcsContainer {
    name: String,
    /// `NORMAL` for the containers of the task definition.
    r#type: Option<String>,
    #[serde(default)]
    known_status: EcsContainerStatus,
    exit_code: Option<i32>,
    health: Option<RawEcsHealth>,
    networks: Option<Vec<RawEcsNetwork>>,
}

/// The ECS agent omits `status` while the status is unknown.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RawEcsHealth {
    status: EcsHealth,
    output: String,
}

#[derive(Deserialize)]
struct RawEcsNetwork {
    #[serde(rename = "NetworkMode")]
    mode: Option<String>,
    #[serde(rename = "IPv4Addresses")]
    ipv4: Option<Vec<String>>,
    #[serde(rename = "IPv6Addresses")]
    ipv6: Option<Vec<String>>,
}

/// Returns the current state of this process's task, or `None` outside ECS.
pub async fn ecs_task(context: &DiscoveryContext) -> Result<Option<EcsTask>, DiscoveryError> {
    let task: Option<RawEcsTask> = get(context, "/task").await?;
    task.map(EcsTask::try_from).transpose()
}

/// Returns the name of this process's container in the task definition, or `None` outside ECS.
pub async fn ecs_container_name(
    context: &DiscoveryContext,
) -> Result<Option<String>, DiscoveryError> {
    let container: Option<RawEcsContainer> = get(context, "").await?;
    Ok(container.map(|container| container.name))
}

async fn get<T: DeserializeOwned>(
    context: &DiscoveryContext,
    path: &str,
) -> Result<Option<T>, DiscoveryError> {
    let Some(base) = context.variable(&[ENDPOINT_VARIABLE]) else {
        return Ok(None);
    };
    let url = format!("{}{path}", base.trim_end_matches('/'));
    if parse_url(&url).is_err() {
        let message = format!("{ENDPOINT_VARIABLE} is not a URL");
        return Err(DiscoveryError::Setting(message));
    }
    let client = CloudHttpClient::for_metadata()?;
    let response = client.send(Request::get(url), "").await?;
    let remedy = |_| format!("Check that {ENDPOINT_VARIABLE} has the value that ECS sets");
    response.json(OPERATION, remedy).map(Some)
}

impl TryFrom<RawEcsTask> for EcsTask {
    type Error = DiscoveryError;

    fn try_from(raw: RawEcsTask) -> Result<Self, DiscoveryError> {
        let id = raw.task_arn.rsplit_once('/').map(|(_, id)| id);
        let Some(id) = id.filter(|id| !id.is_empty()) else {
            return Err(DiscoveryError::unusable(
                OPERATION,
                "TaskARN has no task ID",
            ));
        };
        let address = task_address(&raw.containers)?;
        let containers = raw.containers.into_iter();
        let containers =
            containers.filter(|raw| raw.r#type.as_deref().is_none_or(|kind| kind == "NORMAL"));
        Ok(Self {
            id: id.to_owned(),
            cluster: raw.cluster.rsplit('/').next().unwrap_or("").to_owned(),
            arn: raw.task_arn,
            family: raw.family,
            revision: raw.revision,
            availability_zone: raw.availability_zone.filter(|zone| !zone.is_empty()),
            address,
            is_stopping: raw.desired_status == "STOPPED",
            containers: containers.map(EcsContainer::from).collect(),
        })
    }
}

impl From<RawEcsContainer> for EcsContainer {
    fn from(raw: RawEcsContainer) -> Self {
        Self {
            name: raw.name,
            status: raw.known_status,
            exit_code: raw.exit_code,
            health: raw.health.as_ref().map(|health| health.status),
            health_output: raw.health.unwrap_or_default().output,
        }
    }
}

/// All containers of an `awsvpc` task share one interface, but a container that has not started may not report it.
fn task_address(containers: &[RawEcsContainer]) -> Result<Option<IpAddr>, DiscoveryError> {
    let networks = containers
        .iter()
        .flat_map(|container| container.networks.iter().flatten())
        .filter(|network| network.mode.as_deref() == Some("awsvpc"));
    let ipv4 = networks.clone().flat_map(|network| &network.ipv4);
    let ipv6 = networks.flat_map(|network| &network.ipv6);
    let first = ipv4.chain(ipv6).flatten().find(|text| !text.is_empty());
    let address = first.map(|text| text.parse()).transpose();
    address.map_err(|_| DiscoveryError::unusable(OPERATION, "the task's IP address is invalid"))
}
