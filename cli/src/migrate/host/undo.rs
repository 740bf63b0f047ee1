//! Rolls a host back to Consul.
//!
//! A rollback first verifies that Consul still owns the data. The data directory of the stopped agent is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_base::platform::Signal;
use weft_config::stderr::note;
use weft_proto::v1::MigrationPhase;

use super::local_changes::AgentContents;
use super::plan::{SwitchPlan, overridden_tags};
use super::readiness::{self, ExpectedNode};
use super::stop::{end, leave, stop};
use super::{MigrateHostArgs, preflight, process, unit};
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::{get, refusal, write};
use crate::migrate::named_ports::{self, CopiedPorts};
use crate::migrate::responses::ServicesOfNode;
use crate::migrate::state::{self, PhaseNotice, UNDO_REASON};
use crate::output;

/// Time for other hosts to stop sending traffic to this host. Consul's agent waits for the same time when it leaves.
const DRAIN_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(
    agent: &AgentHttpClient,
    plan: &SwitchPlan,
    args: &MigrateHostArgs,
) -> CliResult {
    let _signals = ForwardedSignals::listen();
    let check_owner = async || {
        if args.force {
            Ok(())
        } else {
            require_consul_owns(phase(agent, plan, &args.client).await.as_deref())
        }
    };
    check_owner().await?;
    // The rollback continues even if the agent does not respond.
    let before = if plan.weft.running().is_empty() {
        None
    } else {
        AgentContents::read(agent).await.ok()
    };
    let mut tags = BTreeMap::new();
    if let Some(before) = &before {
        // Ignore a failed catalog read, because a rollback must be possible while weft's servers are down.
        if let Ok(overridden) = overridden_tags(agent, &plan.node).await {
            tags = overridden;
            preflight::check_sessions(agent, &plan.node, args.release_locks).await?;
        }
        note!("{} leaves weft's cluster", plan.node);
        agent
            .put(
                "/v1/agent/maintenance",
                &[("enable", "true"), ("reason", UNDO_REASON)],
                "",
            )
            .await?;
        tokio::time::sleep(DRAIN_TIME).await;
        // Check the phase again, in case `-finish` started during the rollback. From now on, `-finish` detects the
        // rollback through the maintenance mode.
        if let Err(refused) = check_owner().await {
            if !before.maintenance().contains_key("") {
                agent
                    .put("/v1/agent/maintenance", &[("enable", "false")], "")
                    .await?;
            }
            return Err(refused);
        }
    }
    roll_back(agent, plan, args.timeout).await?;
    let mut lost = BTreeSet::new();
    let mut warnings = Vec::new();
    if let Some(before) = before {
        let after = AgentContents::read(agent).await?;
        lost = before.lost_in(&after);
        for change in before.changes_for(&after) {
            let result = write(
                agent,
                Method::PUT,
                &change.path,
                &change.query,
                &Value::Null,
            )
            .await;
            warnings.extend(
                result
                    .err()
                    .map(|why| format!("{} was not repeated in Consul: {why}", change.path)),
            );
        }
        let restored = restore_in_catalog(agent, &plan.node, &before, tags, args.timeout).await;
        warnings.extend(restored.err().map(|why| why.to_string()));
    } else {
        warnings.push("weft's agent did not respond, so services and maintenance modes are as they were before the migration".to_owned());
    }
    let mut text = format!("{} runs Consul again.", plan.node);
    if !lost.is_empty() {
        text.push_str(&format!(
            "\nThese were registered or changed only with weft, and must register again: {}",
            Vec::from_iter(lost.clone()).join(", ")
        ));
    }
    text.extend(warnings.iter().map(|why| format!("\nwarning: {why}")));
    output::print_report(
        agent.format(),
        text,
        json!({"Node": plan.node, "Runs": "consul", "OnlyInWeft": lost, "Warnings": warnings}),
    )
}

/// Restores the host's service tags in Consul's catalog, and waits until the checks that were healthy in `before` are
/// healthy again.
async fn restore_in_catalog(
    agent: &AgentHttpClient,
    node: &str,
    before: &AgentContents,
    tags: BTreeMap<String, Vec<String>>,
    timeout: Duration,
) -> CliResult {
    let now = AgentContents::read(agent).await?;
    let mut expected = ExpectedNode {
        services: now.services.into_keys().collect(),
        ..ExpectedNode::of_consul(node)
    };
    expected.wait(agent, None, timeout).await?;
    restore_tags(agent, node, tags.clone()).await?;
    // Consul's agent starts with its checks critical. Wait for them to pass before the next host is rolled back.
    expected.healthy = readiness::healthy_checks(
        before
            .checks
            .values()
            .filter(|check| now.checks.contains_key(&check.id)),
    );
    let healthy = expected.wait(agent, None, timeout).await;
    // Restore the tags again. When a check changes, Consul's agent also syncs its local copy of the service, which may
    // still have the original tags.
    restore_tags(agent, node, tags).await?;
    healthy
}

/// Returns the migration phase as reported by weft, falling back to Consul. Returns `None` if neither cluster responds.
async fn phase(agent: &AgentHttpClient, plan: &SwitchPlan, args: &ClientArgs) -> Option<String> {
    if let Ok(phase) = state::phase_name(agent).await {
        return Some(phase);
    }
    let servers = plan.consul_servers.iter().filter_map(|address| {
        AgentHttpClient::new(&ClientArgs {
            http_addr: Some(address.clone()),
            ..args.clone()
        })
        .ok()
    });
    // If an earlier rollback was interrupted, Consul's agent may already be running.
    let own = (!plan.consul.running().is_empty()).then(|| agent.clone());
    for consul in own.into_iter().chain(servers) {
        if let Ok(Some(notice)) = PhaseNotice::read(&consul).await {
            return Some(notice.phase);
        }
    }
    None
}

fn require_consul_owns(phase: Option<&str>) -> CliResult {
    let why = match phase {
        Some(phase) if phase == MigrationPhase::Bridged.name() => return Ok(()),
        Some(phase) if phase == MigrationPhase::WritesPaused.name() => {
            "`weft migrate bridge -finish` has begun to take the keys over"
        }
        Some(_) => "weft owns the keys and locks, and this host would get Consul's outdated data",
        None => {
            "neither cluster responds, so it is not known whether Consul still owns the keys and locks"
        }
    };
    Err(refusal(why).hint(
        "use -force to roll back anyway; data that was written in weft is not copied to Consul, and Consul ignores glob rules in ACL policies",
    ))
}

/// A service from Consul's catalog that is re-registered with different tags.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct RetaggedService {
    tags: Option<Vec<String>>,
    #[serde(flatten)]
    ports: CopiedPorts,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

async fn restore_tags(
    agent: &AgentHttpClient,
    node: &str,
    tags: BTreeMap<String, Vec<String>>,
) -> CliResult {
    let mut listed: ServicesOfNode<RetaggedService> =
        get(agent, &format!("/v1/catalog/node/{node}"), &[]).await?;
    for (id, tags) in tags {
        let Some(mut service) = listed
            .services
            .remove(&id)
            .filter(|service| service.tags.as_ref() != Some(&tags))
        else {
            continue;
        };
        service.tags = Some(tags.clone());
        named_ports::normalize(&mut service.ports);
        let body = json!({"Node": node, "SkipNodeUpdate": true, "Service": service});
        write(agent, Method::PUT, "/v1/catalog/register", &[], &body)
            .await
            .map_err(|why| {
                why.context(&format!(
                    "{id} has its registered tags again, instead of {tags:?}"
                ))
            })?;
    }
    Ok(())
}

pub(super) async fn roll_back(
    agent: &AgentHttpClient,
    plan: &SwitchPlan,
    timeout: Duration,
) -> CliResult {
    plan.consul
        .unit
        .as_deref()
        .map(unit::restore_program)
        .transpose()?;
    if !plan.weft.running().is_empty() && leave(agent, &plan.weft, false).await.is_err() {
        // `SIGINT` makes the agent stop its proxies too.
        end(&plan.weft.running(), Signal::INT).await;
        stop(&plan.weft).await?;
    }
    // Stop orphaned proxies, which outlive a killed agent and would keep their ports bound.
    let of_weft = |first: &[&str]| {
        process::find(|program, arguments| {
            program == plan.weft.program
                && arguments
                    .get(..first.len())
                    .is_some_and(|begin| begin == first)
        })
    };
    if of_weft(&["agent"]).is_empty() {
        end(&of_weft(&["proxy", "run"]), Signal::TERM).await;
    }
    if !plan.weft.running().is_empty() {
        return Err(CliFailure::new(
            CliExit::Negative,
            "weft's agent still runs; its data is unchanged",
        ));
    }
    plan.set_data_aside()?;
    let log = plan.directory.join("consul.log");
    let started = plan.consul.start(&log)?;
    ExpectedNode::of_consul(&plan.node)
        .wait(agent, started, timeout)
        .await?;
    for proxy in &plan.proxies {
        proxy
            .unit
            .as_deref()
            .map(|name| unit::control(&["enable", name]))
            .transpose()?;
        proxy.start(&log)?;
    }
    Ok(plan.remove()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retagging_service_preserves_other_fields() {
        let mut listed = json!({
            "ID": "web", "Tags": ["a"], "Meta": null, "Newer": {"Ratio": 1.0}, "Port": 80,
            "Ports": [{"Name": "http", "Port": 80, "Default": true}, {"Name": "admin", "Port": 81, "Default": false}],
        });
        let mut service = RetaggedService::deserialize(&listed).unwrap();
        assert_eq!(json!(service), listed);
        named_ports::normalize(&mut service.ports);
        listed.as_object_mut().unwrap().remove("Port");
        assert_eq!(json!(service), listed);
    }

    #[test]
    fn rollback_is_allowed_only_in_bridged_phase() {
        assert!(require_consul_owns(Some("bridged")).is_ok());
        for phase in [None, Some("none"), Some("finishing"), Some("finished")] {
            assert!(require_consul_owns(phase).is_err(), "{phase:?}");
        }
    }
}
