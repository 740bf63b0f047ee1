//! `weft migrate bridge -finish` and `-abort`: the two ways to end a migration. Both can be repeated after any interruption.
//!
//! Both commands also remove the bridge's mirrors and keys.

use http::Method;
use serde_json::{Value, json};
use weft_config::stderr::note;
use weft_proto::migration::WEFT;
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::handover::{self, HandoverSummary};
use super::lease::{self, BridgeLease};
use super::{ClusterBridge, MigrateBridgeArgs, STOP_TIMEOUT, forwarding};
use crate::child::ForwardedSignals;
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::{get, refusal, require_management_token, require_none, write};
use crate::migrate::nodes::{self, CatalogNode};
use crate::migrate::responses::ListedMember;
use crate::migrate::state::{self, INTERNAL_KEY_PREFIX, take_step};
use crate::output;

pub(super) async fn run(args: &MigrateBridgeArgs, agent: &AgentHttpClient) -> CliResult {
    let weft = &agent.for_cluster(WEFT);
    require_management_token(weft, "weft").await?;
    let seen = lease::observe(weft).await?;
    if let Some(seen) = seen.as_ref().filter(|seen| seen.is_running) {
        return Err(CliFailure::new(
            CliExit::Conflict,
            format!(
                "the bridge still runs on {}: stop it first",
                seen.report.host
            ),
        ));
    }
    let migration = state::read(weft).await?;
    let mut bridge = connect(args, weft, &migration).await;
    if args.abort {
        if migration.phase() == MigrationPhase::Finished {
            return Err(refusal("the migration is finished, and weft owns the data"));
        }
        return abort(weft, bridge, args.force).await;
    }
    let mut summary = None;
    if migration.phase().is_owned_by_consul() {
        let connected = bridge.map_err(|why| {
            why.context("nothing was changed, because Consul owns the data and cannot be read")
        })?;
        let lease = BridgeLease::take_from(weft, seen).await?;
        summary = Some(take_over(&connected, lease).await?);
        bridge = Ok(connected);
    } else if migration.phase() == MigrationPhase::None {
        if seen.is_none() {
            return Err(refusal(
                "no bridge has run, so there is no migration to finish",
            ));
        }
        // An older bridge version was used. It copied the keys, and weft has owned the copy from the start, so no
        // handover is needed.
        let nodes = CatalogNode::list(weft).await?.into_values();
        let serving =
            nodes.filter(|node| node.is_mirror() && node.is_alive() && !node.services.is_empty());
        require_none(
            "these hosts have services and still run Consul",
            serving.map(|node| node.name()),
            "run the bridge until all hosts have been migrated",
        )?;
    }
    let removed = clean_up(agent, bridge, args.source.from.is_some()).await;
    let removed = removed.map_err(|why| {
        why.context("weft owns the data, but the copies of nodes are left")
            .hint("run the command again")
    })?;
    let taken = summary.as_ref().map(|taken| {
        format!(
            "weft has taken over the data (keys: {}, sessions: {}, locks: {}); writes waited for \
             {:.1} s.\n",
            taken.keys, taken.sessions, taken.locks, taken.pause_seconds
        )
    });
    let text = format!(
        "{}The migration is finished; removed copies of nodes: {removed}. Stop or migrate Consul's servers now: their data is no longer used.",
        taken.unwrap_or_default()
    );
    output::print_report(
        weft.format(),
        text,
        json!({"Removed": removed, "TakenOver": summary}),
    )
}

/// Connects to the Consul server given by `-from`. Without that flag, tries the Consul servers that weft forwards
/// requests to.
async fn connect(
    args: &MigrateBridgeArgs,
    weft: &AgentHttpClient,
    migration: &v1::Migration,
) -> Result<ClusterBridge, CliFailure> {
    let addresses = args
        .source
        .from
        .clone()
        .map_or_else(|| state::consul_urls(migration), |from| vec![from]);
    let mut first_failure = None;
    for address in addresses {
        match ClusterBridge::connect(args.source.client_of(&address, &args.client)?, weft.clone())
            .await
        {
            Ok(bridge) => return Ok(bridge),
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    let failure =
        first_failure.unwrap_or_else(|| CliFailure::usage("the address of Consul is not known"));
    Err(failure.hint(
        "Consul's servers must run; use the same -from, token and TLS flags as for the bridge",
    ))
}

async fn take_over(
    bridge: &ClusterBridge,
    mut lease: BridgeLease<'_>,
) -> Result<HandoverSummary, CliFailure> {
    let mut signals = ForwardedSignals::listen();
    let result = tokio::select! {
        result = handover::run(bridge) => result,
        lost = lease.keep(&bridge.report) => return Err(lost),
        _ = signals.stop_requested() => Err(CliFailure::new(CliExit::Negative, "interrupted")),
    };
    let Err(failure) = result else {
        return result;
    };
    // Best effort: if resuming also fails, the pause expires on the servers.
    let _ = tokio::time::timeout(STOP_TIMEOUT, forwarding::resume(bridge)).await;
    let is_unchanged = state::read(&bridge.weft)
        .await
        .is_ok_and(|now| now.phase() == MigrationPhase::Bridged);
    Err(failure.context(if is_unchanged {
        "the migration is not finished, and Consul still owns the data"
    } else {
        "the migration may not be finished, so run the command again"
    }))
}

/// Removes the mirror nodes and the migration's internal keys. Returns the number of mirror nodes removed.
async fn clean_up(
    weft: &AgentHttpClient,
    bridge: Result<ClusterBridge, CliFailure>,
    includes_consul: bool,
) -> Result<usize, CliFailure> {
    let mut removed = remove_mirrors(weft).await?;
    // Consul's servers may already be shut down, so tolerate a failed connection.
    if let Ok(bridge) = bridge {
        forwarding::write_notice(&bridge, MigrationPhase::Finished).await?;
        if includes_consul {
            removed += remove_mirrors(&bridge.consul).await?;
        }
    }
    remove_internal_keys(weft).await?;
    Ok(removed)
}

async fn abort(
    weft: &AgentHttpClient,
    bridge: Result<ClusterBridge, CliFailure>,
    is_forced: bool,
) -> CliResult {
    let consul = match bridge {
        Ok(bridge) => Some(bridge.consul),
        Err(why) if is_forced => {
            note!("Consul keeps its copies of weft's hosts: {why}");
            None
        }
        Err(why) => return Err(why),
    };
    let members: Vec<ListedMember> = get(weft, ListedMember::PATH, &[]).await?;
    let moved = members
        .into_iter()
        .filter(|member| !is_forced && !member.is_server() && !member.has_left());
    require_none(
        "nothing was changed, because these hosts run weft, and would lose Consul's data",
        moved.map(|member| member.name),
        "run `weft migrate host -undo` on them",
    )?;
    take_step(weft, Step::Abort(v1::Unit {})).await?;
    let mut removed = 0;
    for cluster in consul.iter().chain([weft]) {
        removed += remove_mirrors(cluster).await?;
        remove_internal_keys(cluster).await?;
    }
    let text = format!(
        "The migration is aborted; removed copies of nodes: {removed}. weft's keys are an outdated copy of Consul's."
    );
    output::print_result(weft.format(), text, json!({"Removed": removed}))
}

async fn remove_mirrors(cluster: &AgentHttpClient) -> Result<usize, CliFailure> {
    let all = CatalogNode::list(cluster).await?;
    let requests: Vec<_> = all
        .values()
        .filter(|node| node.is_mirror())
        .map(CatalogNode::removal)
        .collect();
    match nodes::send_all(cluster, &requests).await? {
        Some(why) => Err(CliFailure::new(CliExit::Negative, why)),
        None => Ok(requests.len()),
    }
}

async fn remove_internal_keys(cluster: &AgentHttpClient) -> CliResult {
    write(
        cluster,
        Method::DELETE,
        &format!("/v1/kv/{INTERNAL_KEY_PREFIX}"),
        &[("recurse", "")],
        &Value::Null,
    )
    .await
    .map(drop)
}
