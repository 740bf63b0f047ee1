//! Read-only preflight checks that run before a host's agent is stopped.

use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpStream;
use weft_config::stderr::note;

use super::MigrateHostArgs;
use super::process::ProcessLaunch;
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::{
    get, json_key, parse, refusal, require_management_token, require_none, send, shortened,
};
use crate::migrate::gossip_keys::fingerprint;
use crate::migrate::responses::{ListedKey, ListedMember, ListedSession};
use crate::migrate::state::{BRIDGE_KEY, BridgeAnnouncement, PhaseNotice};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum lock-delay that gives a lock holder enough time to learn from its new agent that the lock was lost.
const LOCK_DELAY_MIN: Duration = Duration::from_secs(10);

/// The cluster that a host will join.
pub(super) struct TargetCluster {
    /// Gossip addresses of weft's servers.
    pub(super) servers: Vec<String>,
    /// See [`BridgeAnnouncement::gossip_keys`].
    gossip_keys: Option<Vec<String>>,
}

impl TargetCluster {
    /// Returns `true` if an `encrypt` option in `settings` overrides the host's gossip `key`. Fails if the cluster does
    /// not accept `key` and no override is given.
    pub(super) fn replaces_gossip_key(
        &self,
        key: Option<&str>,
        settings: &[String],
    ) -> Result<bool, CliFailure> {
        let sets_key = settings.iter().any(|text| {
            text.split(|c: char| !c.is_alphanumeric() && c != '_')
                .any(|word| word == "encrypt")
        });
        let is_accepted = self
            .gossip_keys
            .as_ref()
            .zip(key)
            .map(|(known, key)| known.contains(&fingerprint(key)));
        match is_accepted {
            Some(true) => Ok(false),
            Some(false) if !sets_key => Err(refusal(
                "weft does not have the gossip key of this host",
            )
            .hint(
                "rotate weft's key in the same way as Consul's (`weft keyring -ignore-consul`), \
                 and restart the bridge",
            )),
            _ => Ok(sets_key),
        }
    }
}

/// Returns the cluster to join: the servers given with `-join`, or else the servers announced by the bridge.
pub(super) async fn target(
    agent: &AgentHttpClient,
    args: &MigrateHostArgs,
    notice: Option<&PhaseNotice>,
    has_mesh: bool,
) -> Result<TargetCluster, CliFailure> {
    if !args.join.is_empty() {
        if notice.is_none() && !args.force {
            let keys: Vec<String> =
                get(agent, "/v1/kv/", &[("keys", ""), ("separator", "/")]).await?;
            if !keys.is_empty() || require_management_token(agent, "Consul").await.is_err() {
                return Err(refusal(
                    "no bridge has run, so this host would get keys and locks that are separate \
                     from Consul's",
                )
                .hint(
                    "start `weft migrate bridge`; if nothing writes to Consul's keys any more, \
                     add -force",
                ));
            }
        }
        return Ok(TargetCluster {
            servers: args.join.clone(),
            gossip_keys: None,
        });
    }
    if notice.is_some_and(PhaseNotice::is_finished) {
        return Err(refusal("the migration is finished, and no bridge runs")
            .hint("specify weft's servers with -join"));
    }
    let announced = json_key::<BridgeAnnouncement>(agent, BRIDGE_KEY)
        .await?
        .filter(|(key, _)| !key.session.is_empty());
    let Some((_, announced)) = announced else {
        return Err(refusal(
            "no bridge runs, so this host would not see the hosts that still run Consul",
        )
        .hint("start `weft migrate bridge`"));
    };
    if notice.is_none() {
        return Err(
            refusal("the bridge is of an earlier version, with which writes can be lost")
                .hint("upgrade weft's servers and the bridge"),
        );
    }
    if has_mesh && !announced.shares_ca {
        return Err(
            refusal("this host has mesh services, and weft does not have Consul's CA")
                .hint("see `weft migrate status`"),
        );
    }
    let servers: Vec<_> = announced.join.iter().map(ToString::to_string).collect();
    for address in announced.join {
        if let Ok(Ok(_)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
        {
            return Ok(TargetCluster {
                servers,
                gossip_keys: announced.gossip_keys,
            });
        }
    }
    Err(refusal(format!(
        "this host reaches none of weft's servers: {}",
        servers.join(", ")
    )))
}

/// Checks that this Consul server can be migrated. All client agents must be migrated first, and one server must keep
/// serving the data until `-finish`.
pub(super) async fn check_server_can_migrate(
    agent: &AgentHttpClient,
    node: &str,
    notice: Option<&PhaseNotice>,
) -> CliResult {
    let members: Vec<ListedMember> = get(agent, ListedMember::PATH, &[]).await?;
    if let Some(client) = members
        .iter()
        .find(|member| member.is_alive() && !member.is_server())
    {
        return Err(refusal(format!(
            "this is one of Consul's servers, and the client agent {:?} still needs it",
            client.name
        )));
    }
    let is_last = ListedMember::server_addresses(&members).len() <= 1;
    if notice.is_some_and(|notice| !notice.is_finished() && (is_last || notice.source == node)) {
        return Err(refusal(
            "Consul still owns the keys and locks, and the migration needs this server",
        )
        .hint("run `weft migrate bridge -finish` first"));
    }
    Ok(())
}

/// Runs weft's agent with `-validate`, as Consul's user.
pub(super) fn validate(weft: &ProcessLaunch) -> CliResult {
    let checked = weft.command().arg("-validate").output().map_err(|why| {
        refusal(format!(
            "Consul's user cannot run {}: {why}",
            weft.program.display()
        ))
    })?;
    if checked.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&checked.stderr);
    Err(CliFailure::new(
        CliExit::Config,
        format!(
            "{}\nweft would not start with this configuration; nothing was changed",
            why.trim()
        ),
    )
    .hint("add weft-specific settings with -hcl='KEY = VALUE'"))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AuthorizationResult {
    allow: bool,
}

/// Prints the node's sessions, which Consul invalidates when the agent leaves.
///
/// Fails if a lock could be acquired by a new holder before the current holder notices the loss. `is_accepted`
/// suppresses this error.
pub(super) async fn check_sessions(
    agent: &AgentHttpClient,
    node: &str,
    is_accepted: bool,
) -> CliResult {
    let right = json!([{"Resource": "session", "Segment": node, "Access": "read"}]);
    let rights = parse::<Vec<AuthorizationResult>>(
        &send(
            agent,
            Method::POST,
            "/v1/internal/acl/authorize",
            &[],
            &right,
        )
        .await?,
    );
    if rights.is_ok_and(|rights| rights.iter().any(|right| !right.allow)) {
        note!(
            "warning: replacing the agent ends the sessions of {node}, and the token lacks the permission to list these sessions"
        );
        return Ok(());
    }
    let mut sessions: Vec<ListedSession> =
        get(agent, &format!("/v1/session/node/{node}"), &[]).await?;
    if sessions.is_empty() {
        return Ok(());
    }
    let sees_all_keys = require_management_token(agent, "the agent").await.is_ok();
    let keys: Vec<ListedKey> = if sees_all_keys {
        get(agent, "/v1/kv/", &[("recurse", "")]).await?
    } else {
        Vec::new()
    };
    let lines = shortened(
        sessions
            .iter()
            .map(|session| session.describe(&keys))
            .collect(),
    );
    sessions.retain(|session| !is_accepted && may_overlap(session, sees_all_keys.then_some(&keys)));
    require_none(
        "nothing was changed, because replacing the agent ends these sessions, and their lock-delay is too short to prevent a second holder",
        sessions.iter().map(|session| session.describe(&keys)),
        "hand the locks to another host or stop their programs; -release-locks continues anyway",
    )?;
    note!(
        "replacing the agent ends these sessions, as a restart of Consul's agent does:\n  {}",
        lines.join("\n  ")
    );
    Ok(())
}

/// Returns `true` if invalidating the session could leave two programs believing that they hold the same lock. `keys`
/// is the full key list, or `None` if it is unavailable.
fn may_overlap(session: &ListedSession, keys: Option<&[ListedKey]>) -> bool {
    session.lock_delay() < LOCK_DELAY_MIN
        && keys.is_none_or(|keys| keys.iter().any(|key| key.session == session.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_lock_with_short_lock_delay_blocks_host_migration() {
        let held = [ListedKey {
            session: "s".into(),
            ..ListedKey::default()
        }];
        for (millis, keys, expected) in [
            (1, Some(&held[..]), true),
            (1, None, true),
            (1, Some(&[]), false),
            (15_000, Some(&held), false),
        ] {
            let session = ListedSession {
                id: "s".into(),
                lock_delay_nanos: millis * 1_000_000,
                ..ListedSession::default()
            };
            assert_eq!(may_overlap(&session, keys), expected, "{millis} {keys:?}");
        }
    }

    #[test]
    fn gossip_key_is_replaced_only_when_encrypt_is_set() {
        let cluster = TargetCluster {
            servers: Vec::new(),
            gossip_keys: Some(vec![fingerprint("shared")]),
        };
        for (key, setting, expected) in [
            ("shared", "", Some(false)),
            ("own", "encrypt=\"shared\"", Some(true)),
            ("own", "auto_encrypt { tls = true }", None),
        ] {
            assert_eq!(
                cluster
                    .replaces_gossip_key(Some(key), &[setting.to_owned()])
                    .ok(),
                expected,
                "{key} {setting}"
            );
        }
    }
}
