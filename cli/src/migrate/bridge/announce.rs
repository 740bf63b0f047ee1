//! Maintains the Consul key that `weft migrate host` reads to check that the bridge is running and to find weft's
//! servers.

use std::convert::Infallible;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::{ClusterBridge, RETRY_PAUSE, forwarding};
use crate::client::AgentHttpClient;
use crate::failure::{CliFailure, CliResult};
use crate::migrate::api::{get, is_feature_absent, parse, send, write};
use crate::migrate::gossip_keys;
use crate::migrate::responses::{ListedMember, ListedRoots, ListedSession, RecordWithId};
use crate::migrate::state::{BRIDGE_KEY, BridgeAnnouncement};

const SESSION_NAME: &str = "weft migrate bridge";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(bridge: &ClusterBridge) -> Result<Infallible, CliFailure> {
    let consul = &bridge.consul;
    forwarding::update(bridge).await?;
    forwarding::resume(bridge).await?;
    // Fetch the fingerprints once, outside the loop, because the request queries every cluster member.
    let gossip_keys = gossip_keys::fingerprints(&bridge.weft).await;
    // Hosts may be migrated only after the node mirror and the record follower have both completed their first sync.
    while bridge.report.borrow().parts_in_step.len() < 2 {
        tokio::time::sleep(RETRY_PAUSE / 10).await;
    }
    withdraw(consul).await?;
    let session =
        json!({"Name": SESSION_NAME, "TTL": "10s", "Behavior": "delete", "LockDelay": "0s"});
    let session: RecordWithId =
        parse(&send(consul, Method::PUT, "/v1/session/create", &[], &session).await?)?;
    let mut announced = None;
    loop {
        let members: Vec<ListedMember> = get(&bridge.weft, ListedMember::PATH, &[]).await?;
        let wanted = BridgeAnnouncement {
            join: ListedMember::server_addresses(&members),
            shares_ca: shares_ca(bridge).await?,
            gossip_keys: gossip_keys.clone(),
        };
        let problem = (!wanted.shares_ca).then(|| {
            "the clusters have different CAs, so their proxies cannot call each other: the import \
             must come before the bridge, and no root may be rotated during the migration"
                .to_owned()
        });
        bridge.set_problems("announcement", problem.into_iter().collect());
        if announced.as_ref() != Some(&wanted) {
            let response = send(
                consul,
                Method::PUT,
                &format!("/v1/kv/{BRIDGE_KEY}"),
                &[("acquire", &session.id)],
                &json!(wanted),
            )
            .await?;
            announced = parse::<bool>(&response)?.then_some(wanted);
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        write(
            consul,
            Method::PUT,
            &format!("/v1/session/renew/{}", session.id),
            &[],
            &Value::Null,
        )
        .await?;
        forwarding::update(bridge).await?;
    }
}

/// Destroys all bridge sessions, including any left by a killed bridge. Consul then deletes the announcement key.
pub(super) async fn withdraw(consul: &AgentHttpClient) -> CliResult {
    let sessions: Vec<ListedSession> = get(consul, "/v1/session/list", &[]).await?;
    for session in sessions
        .iter()
        .filter(|session| session.name == SESSION_NAME)
    {
        // Ignore the response status, because the session may have expired since it was listed.
        send(
            consul,
            Method::PUT,
            &format!("/v1/session/destroy/{}", session.id),
            &[],
            &Value::Null,
        )
        .await?;
    }
    Ok(())
}

/// Returns `true` if weft trusts Consul's active root certificate, or if Consul's service mesh is disabled.
async fn shares_ca(bridge: &ClusterBridge) -> Result<bool, CliFailure> {
    let response = send(
        &bridge.consul,
        Method::GET,
        ListedRoots::PATH,
        &[],
        &Value::Null,
    )
    .await?;
    if is_feature_absent(&response) {
        return Ok(true);
    }
    let theirs: ListedRoots = parse(&response)?;
    let Some(active) = theirs.roots.iter().find(|root| root.active) else {
        return Ok(true);
    };
    let ours: ListedRoots = get(&bridge.weft, ListedRoots::PATH, &[]).await?;
    Ok(ours.trusts(&theirs.trust_domain, &active.root_cert))
}
