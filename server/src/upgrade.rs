//! Upgrade finalization (ADR 61).
//!
//! After all servers are upgraded, the cluster version stays the same until the upgrade is finalized, so that a
//! rollback remains possible. Nothing is written to the log before finalization, because the older version must be able
//! to read every entry.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use weft_base::saturating_millis;
use weft_catalog::CLUSTER_VERSION_MAX;
use weft_cluster::UpgradeStatus;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::error::{ServerError, WriteFailure};
use crate::member_calls::greet_members;
use crate::membership::supported_version;
use crate::server_core::ServerCore;

/// File in the data directory that stores the time of the upgrade, in Unix milliseconds. The code that locks the
/// directory removes this file if a different version has run since.
pub const UPGRADED_AT_FILE: &str = "upgraded-at";
/// Interval between the leader's version checks in a new cluster. `CHECK_INTERVAL` applies during an upgrade.
const NEW_CLUSTER_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Each member's name and reply.
type MemberVersions = Vec<(String, Option<v1::HelloReply>)>;

impl ServerCore {
    /// Returns the time at which this server was upgraded beyond the cluster version, in Unix milliseconds, or 0 if no
    /// upgrade is pending.
    pub(crate) fn upgraded_millis(&self) -> u64 {
        if !(1..CLUSTER_VERSION_MAX).contains(&self.state().cluster_version()) {
            return 0;
        }
        *self.upgraded_at.get_or_init(|| {
            let file = self
                .config
                .data_dir
                .as_ref()
                .map(|dir| dir.join(UPGRADED_AT_FILE));
            let stored = file
                .as_ref()
                .and_then(|file| std::fs::read_to_string(file).ok());
            stored
                .and_then(|text| text.parse().ok())
                .unwrap_or_else(|| {
                    // Use the later of the two clocks, so that a slow clock cannot shorten the finalization delay.
                    let now = self.clock.wall().max(self.state().cluster_time()).get();
                    // Ignore write errors. Without the file, the finalization delay just starts over after a restart.
                    let _ = file.map(|file| {
                        weft_base::durable_file::write_unsynced(&file, now.to_string().as_bytes())
                    });
                    now
                })
        })
    }

    pub(crate) async fn upgrade_status(&self) -> UpgradeStatus {
        let version = self.state().cluster_version();
        // Query the members only during an upgrade, because a dead server would delay the response.
        let members = if version < CLUSTER_VERSION_MAX {
            self.member_versions().await
        } else {
            Vec::new()
        };
        status_of(version, &members, self.config.upgrade_finalize_after)
    }

    /// Finalizes the upgrade immediately. Runs on the leader.
    pub(crate) async fn finalize_upgrade(&self) -> Result<(), ServerError> {
        let status = self.upgrade_status().await;
        require_all_upgraded(&status)?;
        self.raise_version(status.target_version).await
    }

    async fn member_versions(&self) -> MemberVersions {
        let status = self.raft.status();
        let others: Vec<_> = status.other_members().collect();
        let mut hellos: BTreeMap<_, _> = greet_members(self, &others).collect().await;
        let own = v1::HelloReply {
            cluster_version_max: CLUSTER_VERSION_MAX,
            upgraded_millis: self.upgraded_millis(),
            ..v1::HelloReply::default()
        };
        hellos.insert(status.id, own);
        status
            .members
            .iter()
            .map(|member| (member.peer.name.clone(), hellos.remove(&member.peer.id)))
            .collect()
    }

    async fn raise_version(&self, version: u32) -> Result<(), ServerError> {
        if version <= self.state().cluster_version() {
            return Ok(());
        }
        let raised = self
            .propose(Command::ClusterVersion(v1::ClusterVersion { version }))
            .await;
        raised.map_err(|failure| match failure {
            WriteFailure::NoLeader => ServerError::NoLeader,
            WriteFailure::Unknown(why) => ServerError::Unknown(why),
            other => ServerError::Failed(other.to_string()),
        })?;
        tracing::info!(cluster.version = version, "cluster version raised");
        Ok(())
    }
}

/// Leader task that sets a new cluster to the highest version all members support, and finalizes an upgrade once its
/// delay has elapsed.
pub(crate) async fn run(server: &ServerCore) {
    let mut announced = None;
    while server.state().cluster_version() < CLUSTER_VERSION_MAX {
        let version = server.state().cluster_version();
        let members = server.member_versions().await;
        let status = status_of(version, &members, server.config.upgrade_finalize_after);
        let is_due = status
            .finalize_at
            .is_some_and(|at| at <= server.clock.wall());
        if version == 0 || (is_due && server.is_clock_right().await == Some(true)) {
            let lowest = members
                .iter()
                .map(|(_, hello)| hello.as_ref().map_or(0, version_of))
                .min();
            if let Err(cause) = server.raise_version(lowest.unwrap_or_default()).await {
                tracing::warn!(error = %cause, "the cluster version was not raised");
            }
        } else if let Some(at) = status
            .finalize_at
            .filter(|at| announced.replace(*at) != Some(*at))
        {
            tracing::info!(cluster.version = version, until = %weft_proto::clock::rfc3339(at), "all servers are upgraded; the cluster keeps its version until the logged time, or until `weft operator upgrade finalize`");
        }
        tokio::time::sleep(if version == 0 {
            NEW_CLUSTER_INTERVAL
        } else {
            CHECK_INTERVAL
        })
        .await;
    }
}

pub(crate) fn require_all_upgraded(status: &UpgradeStatus) -> Result<(), ServerError> {
    if status.waiting_for.is_empty() {
        return Ok(());
    }
    Err(ServerError::Invalid(format!(
        "the upgrade cannot be finalized: {}. Upgrade and start these servers, or remove them with `weft operator raft remove-peer`",
        status.waiting_for.join(", ")
    )))
}

fn version_of(hello: &v1::HelloReply) -> u32 {
    supported_version(hello.cluster_version_max)
}

fn status_of(cluster_version: u32, members: &MemberVersions, wait: Duration) -> UpgradeStatus {
    let hellos = members.iter().filter_map(|(_, hello)| hello.as_ref());
    let target_version = hellos
        .clone()
        .map(version_of)
        .fold(cluster_version, u32::max);
    let obstacles =
        members
            .iter()
            .filter_map(|(name, hello)| match hello.as_ref().map(version_of) {
                None => Some(format!("{name} does not respond")),
                Some(version) => (version < target_version)
                    .then(|| format!("{name} supports only version {version}")),
            });
    let waiting_for: Vec<_> = obstacles.collect();
    let times = hellos.map(|hello| hello.upgraded_millis);
    let is_complete = waiting_for.is_empty() && times.clone().all(|time| time > 0);
    let wait = saturating_millis(wait);
    UpgradeStatus {
        cluster_version,
        target_version,
        waiting_for,
        finalize_at: times
            .max()
            .filter(|_| is_complete)
            .map(|last| UnixMillis(last.saturating_add(wait))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(second: Option<(u32, u64)>) -> UpgradeStatus {
        let hello = |(cluster_version_max, upgraded_millis)| v1::HelloReply {
            cluster_version_max,
            upgraded_millis,
            ..v1::HelloReply::default()
        };
        let members = vec![
            ("s1".into(), Some(hello((6, 100)))),
            ("s2".into(), second.map(hello)),
        ];
        status_of(5, &members, Duration::from_secs(1))
    }

    #[test]
    fn finalize_delay_starts_when_last_server_is_upgraded() {
        assert_eq!(status(Some((6, 300))).finalize_at, Some(UnixMillis(1_300)));
        assert_eq!(status(Some((6, 0))).finalize_at, None);
        for (second, why) in [
            (Some((5, 0)), "s2 supports only version 5"),
            (None, "s2 does not respond"),
        ] {
            let status = status(second);
            assert_eq!((status.target_version, status.finalize_at), (6, None));
            assert!(
                require_all_upgraded(&status)
                    .unwrap_err()
                    .to_string()
                    .contains(why)
            );
        }
    }
}
