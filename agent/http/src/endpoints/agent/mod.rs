//! Handlers for the `/v1/agent/*` endpoints that manage the agent itself: self, version, members, join, leave, reload
//! and node maintenance.
//!
//! The handlers delegate these actions to the binary and to the traits in [`weft_cluster`].
//!
//! See the Consul HTTP API docs, "Agent".

pub(crate) mod agent_check;
pub(crate) mod agent_service;
pub(crate) mod explain;
pub(crate) mod heartbeat;
pub(crate) mod host;
pub(crate) mod host_access;
pub(crate) mod monitor;
pub(crate) mod self_check;
pub(crate) mod service_update;
mod service_view;
pub(crate) mod telemetry;
pub(crate) mod views_endpoint;

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use weft_api::agent::containers::AgentContainersResponse;
use weft_catalog::acl::AclResource;
use weft_catalog::filter::{Selectable, SelectedValue, SelectorType};
use weft_cluster::{MemberDiagnosis, PoolMember, PoolMembership};
use weft_mesh::SUPPORTED_ENVOYS;
use weft_proto::duration;
use weft_proto::json::JsonWriter;

use super::coordinate::write_coordinate;
use crate::config::AgentInfo;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;

/// Default network coordinate, reported until this node has RTT measurements.
const NO_COORDINATE: &str =
    r#"{"Adjustment":0,"Error":1.5,"Height":0.00001,"Vec":[0,0,0,0,0,0,0,0]}"#;

pub(crate) async fn containers(call: ApiCall) -> Result<ApiReply, ApiError> {
    let off = || serde_json::json!(AgentContainersResponse::default());
    let report = call
        .api
        .containers
        .get()
        .map_or_else(off, |report| report());
    Ok(ApiReply::json_from(|json| json.raw(&report.to_string())))
}

pub(crate) async fn about(call: ApiCall) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    let info = &deps.info;
    let mut stats = deps.operator.stats();
    let counts = deps.local.counts();
    let agent = stats.entry("agent".to_owned()).or_default();
    for (name, count) in [
        ("checks", counts.checks),
        ("check_monitors", counts.script_checks),
        ("check_ttls", counts.ttl_checks),
        ("services", counts.services),
    ] {
        agent.insert(name.to_owned(), count.to_string());
    }
    stats
        .entry("consul".to_owned())
        .or_default()
        .insert("server".to_owned(), info.server.to_string());
    stats.insert("build".to_owned(), build(info));
    stats.insert("runtime".to_owned(), runtime());
    for (name, pool) in [
        ("serf_lan", Some(&deps.membership)),
        ("serf_wan", deps.wan.as_ref()),
    ] {
        let pool = pool.map(|pool| pool.pool_stats()).unwrap_or_default();
        if !pool.is_empty() {
            stats.insert(name.to_owned(), pool);
        }
    }
    if let Some(others) = deps.datacenters.as_ref().filter(|_| info.server) {
        let count = 1 + others.names().len();
        let consul = stats.entry("consul".to_owned()).or_default();
        consul.insert("known_datacenters".to_owned(), count.to_string());
    }
    let member = deps.membership.local();
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            write_config(json.key("Config"), info);
            if info.debug_config.is_null() {
                json.key("DebugConfig").object(|_| {});
            } else {
                json.key("DebugConfig").value(&info.debug_config);
            }
            let duplicates = deps.control.duplicate_config_keys();
            if !duplicates.is_empty() {
                json.key("DuplicateConfigKeys")
                    .list(&duplicates, |json, text| json.string(text));
            }
            match deps.membership.coordinate() {
                Some(coordinate) => write_coordinate(json.key("Coord"), &coordinate),
                None => json.key("Coord").raw(NO_COORDINATE),
            }
            write_member(json.key("Member"), &member);
            write_stats(json.key("Stats"), &stats);
            // Report the node metadata as of the last reload, without the `consul-` keys that the agent adds.
            let mut meta = BTreeMap::from_iter(
                deps.local
                    .node()
                    .meta
                    .iter()
                    .map(|(key, value)| (key.to_string(), value.to_string())),
            );
            meta.retain(|key, _| !key.starts_with("consul-"));
            json.key("Meta").string_map(&meta);
            json.key("xDS").object(|json| {
                json.key("SupportedProxies").object(|json| {
                    if info.grpc_port > 0 || info.grpc_tls_port > 0 {
                        json.key("envoy")
                            .list(SUPPORTED_ENVOYS, |json, version| json.string(version));
                    }
                });
                json.key("Ports").object(|json| {
                    json.key("Plaintext").raw(&info.grpc_port.to_string());
                    json.key("TLS").raw(&info.grpc_tls_port.to_string());
                });
            });
        });
    }))
}

/// Returns the `build` section of the agent stats. As in Consul, the revision is truncated to eight characters.
fn build(info: &AgentInfo) -> BTreeMap<String, String> {
    let revision = info.revision.chars().take(8).collect();
    section([
        ("prerelease", String::new()),
        ("revision", revision),
        ("version", info.version.clone()),
        ("version_metadata", String::new()),
    ])
}

/// Returns the `runtime` section of the agent stats, using Go's naming. `goroutines` is the number of tokio tasks.
fn runtime() -> BTreeMap<String, String> {
    let tokio = tokio::runtime::Handle::current().metrics();
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    section([
        ("arch", arch.to_owned()),
        ("cpu_count", processors.to_string()),
        ("goroutines", tokio.num_alive_tasks().to_string()),
        ("max_procs", tokio.num_workers().to_string()),
        ("os", go_os_name().to_owned()),
    ])
}

/// Returns Go's name for the operating system (`GOOS`), which Consul clients expect.
fn go_os_name() -> &'static str {
    match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    }
}

fn section<const N: usize>(pairs: [(&str, String); N]) -> BTreeMap<String, String> {
    let pairs = pairs.into_iter();
    pairs.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn write_config(json: &mut JsonWriter, info: &AgentInfo) {
    json.object(|json| {
        json.key("Datacenter").string(&info.datacenter);
        json.key("PrimaryDatacenter")
            .string(&info.primary_datacenter);
        json.key("NodeName").string(&info.node_name);
        json.key("NodeID").string(&info.node_id);
        json.key("Server").boolean(info.server);
        json.key("Revision").string(&info.revision);
        json.key("Version").string(&info.version);
        json.key("BuildDate").string(&info.build_date);
    });
}

fn write_stats(json: &mut JsonWriter, stats: &BTreeMap<String, BTreeMap<String, String>>) {
    json.object(|json| {
        for (section, values) in stats {
            json.dynamic_key(section).string_map(values);
        }
    });
}

/// Writes a gossip member as JSON, using the same protocol version numbers as Consul 1.x.
fn write_member(json: &mut JsonWriter, member: &PoolMember) {
    json.object(|json| write_fields(json, member));
}

fn write_fields(json: &mut JsonWriter, member: &PoolMember) {
    json.key("Name").string(&member.name);
    json.key("Addr").string(&member.address.ip().to_string());
    json.key("Port").number(member.address.port().into());
    json.key("Tags").string_map(&member.tags);
    json.key("Status").number(member.status as u64);
    for (name, version) in [
        ("ProtocolMin", 1),
        ("ProtocolMax", 5),
        ("ProtocolCur", 2),
        ("DelegateMin", 2),
        ("DelegateMax", 5),
        ("DelegateCur", 4),
    ] {
        json.key(name).number(version);
    }
}

fn write_diagnosis(json: &mut JsonWriter, diagnosis: &MemberDiagnosis) {
    let text = |of: Duration| duration::format(Duration::from_millis(of.as_millis() as u64));
    json.object(|json| {
        json.key("Since").string(&text(diagnosis.since));
        json.key("Incarnation").number(diagnosis.incarnation);
        json.key("Refutations").number(diagnosis.refutations.into());
        json.key("Suspected").boolean(diagnosis.suspected);
        json.key("AccusedBy")
            .list(&diagnosis.accusers, |json, (name, ago)| {
                json.object(|json| {
                    json.key("Node").string(name);
                    json.key("Ago").string(&text(*ago));
                });
            });
        if let Some(fails_in) = diagnosis.fails_in {
            json.key("FailsIn").string(&text(fails_in));
        }
        if let Some((ago, took)) = diagnosis.probed {
            json.key("ProbedAgo").string(&text(ago));
            json.key("Answered").boolean(took.is_some());
            json.key("MissedProbes")
                .number(diagnosis.missed_probes.into());
            if let Some(took) = took {
                json.key("RTT").string(&duration::format(took));
            }
        }
        if let Some(ahead) = diagnosis.clock_ahead_millis {
            let sign = if ahead < 0 { "-" } else { "" };
            let size = duration::format(Duration::from_millis(ahead.unsigned_abs()));
            json.key("ClockAhead").string(&format!("{sign}{size}"));
        }
        json.key("Rivals")
            .list(&diagnosis.same_name_nodes, |json, at| {
                json.string(&at.to_string());
            });
    });
}

pub(crate) async fn version(call: ApiCall) -> Result<ApiReply, ApiError> {
    let info = &call.api.deps.info;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("SHA").string(&info.revision);
            json.key("BuildDate").string(&info.build_date);
            json.key("HumanVersion").string(&info.version);
            json.key("FIPS").string("");
        });
    }))
}

pub(crate) async fn members(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<MemberRow<'_>>(&call)?;
    if !matches!(call.query.get("segment"), None | Some("" | "_all")) {
        let text = "Network segments are not supported in this version of Consul";
        return Err(ApiError::internal("scope.enterprise", text));
    }
    let deps = &call.api.deps;
    // Only servers are in the WAN pool. On client agents the WAN member list is empty, as in Consul.
    let pool = if is_wan_requested(&call) {
        deps.wan.as_ref()
    } else {
        Some(&deps.membership)
    };
    let members = pool.map(|pool| pool.members()).unwrap_or_default();
    let shown = members.iter().filter(|member| {
        selection.matches_filter(&MemberRow(member))
            && call
                .guard
                .may_read(AclResource::Node, member.name.as_bytes())
    });
    if !call.query.has("why") {
        let reply = ApiReply::json_from(|json| json.list(shown, write_member));
        return Ok(call.mark_filtered(reply));
    }
    let diagnoses = match pool {
        Some(pool) => pool.diagnose().await,
        None => Vec::new(),
    };
    let shown = shown.map(|member| {
        let of = diagnoses
            .iter()
            .find(|diagnosis| diagnosis.name == member.name);
        (member, of)
    });
    let reply = ApiReply::json_from(|json| {
        json.list(shown, |json, (member, diagnosis)| {
            json.object(|json| {
                write_fields(json, member);
                if let Some(diagnosis) = diagnosis {
                    json.key("Why");
                    write_diagnosis(json, diagnosis);
                }
            });
        });
    });
    Ok(call.mark_filtered(reply))
}

/// Wrapper that lets `filter` expressions match on a gossip member.
struct MemberRow<'a>(&'a PoolMember);

impl Selectable for MemberRow<'_> {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["Name" | "Addr"] | ["Tags", _] => Some(SelectorType::Text),
            ["Port" | "Status"] => Some(SelectorType::Number),
            ["Tags"] => Some(SelectorType::Map),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        match selector {
            ["Name"] => test(SelectedValue::Text(&self.0.name)),
            ["Addr"] => test(SelectedValue::Text(&self.0.address.ip().to_string())),
            ["Port"] => test(SelectedValue::Number(self.0.address.port().into())),
            ["Status"] => test(SelectedValue::Number(self.0.status as i64)),
            ["Tags"] => test(SelectedValue::Map(&self.0.tags)),
            ["Tags", name] => test(
                self.0
                    .tags
                    .get(*name)
                    .map_or(SelectedValue::Missing, |tag| SelectedValue::Text(tag)),
            ),
            _ => false,
        }
    }
}

fn is_wan_requested(call: &ApiCall) -> bool {
    call.query
        .get("wan")
        .is_some_and(|value| !value.is_empty() && value != "0")
}

pub(crate) async fn join(call: ApiCall) -> Result<ApiReply, ApiError> {
    let address = call.required_name_or(StatusCode::INTERNAL_SERVER_ERROR, "Missing address")?;
    let deps = &call.api.deps;
    let pool = if is_wan_requested(&call) {
        deps.wan.as_ref().ok_or_else(no_wan_pool)?
    } else {
        &deps.membership
    };
    let joined = pool.join(vec![address]).await;
    joined.map_err(|text| ApiError::internal("agent.join", text))?;
    Ok(ApiReply::empty())
}

pub(crate) async fn leave(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.api
        .deps
        .control
        .leave()
        .await
        .map_err(|text| ApiError::internal("agent.leave", text))?;
    Ok(ApiReply::empty())
}

pub(crate) async fn force_leave(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name_or(StatusCode::INTERNAL_SERVER_ERROR, "Missing node name")?;
    let prune = call.query.has("prune");
    let deps = &call.api.deps;
    let failed = |text| ApiError::internal("agent.force_leave", text);
    let is_member = |pool: &dyn PoolMembership, name: &str| {
        let mut members = pool.members().into_iter();
        members.any(|member| member.name.eq_ignore_ascii_case(name))
    };
    let wan = deps.wan.as_deref();
    // A name of the form `<node>.<datacenter>` selects the WAN pool even without `?wan`.
    let is_wan_member =
        wan.is_some_and(|wan| is_member(wan, &node) && !is_member(deps.membership.as_ref(), &node));
    if call.query.has("wan") || is_wan_member {
        let left = wan.ok_or_else(no_wan_pool)?.force_leave(&node, prune);
        left.await.map_err(failed)?;
        return Ok(ApiReply::empty());
    }
    let left = deps.membership.force_leave(&node, prune).await;
    left.map_err(failed)?;
    // A server in this datacenter is a member of both pools, so also remove it from the WAN pool.
    let name = format!("{node}.{}", deps.info.datacenter);
    if let Some(wan) = wan.filter(|wan| is_member(*wan, &name)) {
        wan.force_leave(&name, prune).await.map_err(failed)?;
    }
    Ok(ApiReply::empty())
}

fn no_wan_pool() -> ApiError {
    let text = "this agent is not in the WAN gossip pool: only servers join that pool, unless ports.serf_wan is -1";
    ApiError::internal("agent.wan", text)
}

pub(crate) async fn reload(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.api
        .deps
        .control
        .reload()
        .await
        .map_err(|text| ApiError::internal("agent.reload", text))?;
    Ok(ApiReply::empty())
}

pub(crate) async fn maintenance(call: ApiCall) -> Result<ApiReply, ApiError> {
    let local = &call.api.deps.local;
    if call.enable()? {
        local
            .enable_node_maintenance(call.query.get("reason").unwrap_or_default())
            .await?;
    } else {
        local.disable_node_maintenance().await?;
    }
    Ok(ApiReply::empty())
}

#[cfg(test)]
mod tests {
    use weft_api::agent::members::MemberProbeDetails;

    use super::*;
    use crate::tests::response_types::decode_written;

    #[test]
    fn member_diagnosis_matches_api_type() {
        let diagnosis = MemberDiagnosis {
            since: Duration::from_secs(9),
            refutations: 4,
            suspected: true,
            probed: Some((Duration::from_secs(2), None)),
            missed_probes: 3,
            same_name_nodes: vec![([10, 0, 0, 9], 8301).into()],
            clock_ahead_millis: Some(-5_000),
            ..MemberDiagnosis::default()
        };
        let why: MemberProbeDetails = decode_written(|json| write_diagnosis(json, &diagnosis));
        assert_eq!(why.since.as_deref(), Some("9s"));
        assert_eq!(why.probed_ago.as_deref(), Some("2s"));
        assert_eq!(why.clock_ahead.as_deref(), Some("-5s"));
        assert_eq!((why.refutations, why.suspected), (4, true));
        assert_eq!((why.answered, why.missed_probes), (Some(false), Some(3)));
        assert_eq!(why.rivals, ["10.0.0.9:8301"]);
    }
}
