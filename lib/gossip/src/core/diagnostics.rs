//! Per-member diagnostic reports for operators.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use foca::State;
use weft_proto::coordinate::Coordinate;

use super::GossipCore;
use crate::member::GossipMemberStatus;
use crate::swim_identity::NodeId;

/// Diagnostic report on one member, as seen by this node.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipMemberReport {
    pub name: String,
    pub id: String,
    pub address: SocketAddr,
    pub status: GossipMemberStatus,
    /// Time since the status last changed.
    pub since: Duration,
    pub incarnation: u64,
    /// Number of suspicions that the member has refuted in its current incarnation.
    pub refutations: u16,
    /// Whether the member missed a probe and can still refute the suspicion.
    pub suspected: bool,
    /// Members (by name or ID) that suspect this member or suspected it before it failed, with the age of each report.
    pub accusers: Vec<(String, Duration)>,
    /// Time until this node declares the member failed, or `None` if no local suspicion timer is running.
    pub fails_in: Option<Duration>,
    /// Time since this node last probed the member, and the round-trip time of that probe (`None` if there was no ack).
    pub probed: Option<(Duration, Option<Duration>)>,
    /// Number of consecutive probes from this node that the member did not acknowledge.
    pub missed_probes: u16,
    /// Addresses of live nodes with the same name, which are hidden from the member list.
    pub rivals: Vec<SocketAddr>,
    /// Offset of the member's clock from the local clock, in milliseconds. Positive if the member is ahead. Filled in
    /// by the driver.
    pub clock_ahead_millis: Option<i64>,
    /// The member's network coordinate. Only set if peer coordinates are stored and this node has probed the member.
    pub coordinate: Option<Coordinate>,
}

impl GossipCore {
    /// Returns a report for each listed member, sorted by name.
    #[must_use]
    pub fn member_reports(&self, now: Duration) -> Vec<GossipMemberReport> {
        let states: BTreeMap<NodeId, (u16, bool)> = self
            .swim
            .iter_membership_state()
            .map(|m| (m.id().id, (m.incarnation(), m.state() == State::Suspect)))
            .collect();
        let named = |id: &NodeId| {
            self.table.get(id).map_or_else(
                || uuid::Uuid::from_bytes(*id).to_string(),
                |r| r.member.name.clone(),
            )
        };
        let members = self.table.snapshot();
        let records = members.iter().filter_map(|m| self.table.by_name(&m.name));
        records
            .map(|record| {
                let id = record.peer.id;
                let (refutations, suspected) = states.get(&id).copied().unwrap_or_default();
                let has_failed = record.member.status == GossipMemberStatus::Failed;
                let accusers = self
                    .suspicions
                    .accusers(&id)
                    .filter(|_| suspected || has_failed);
                let ago = |at: &Duration| now.saturating_sub(*at);
                let probe = self.probes.last_result(&id);
                GossipMemberReport {
                    name: record.member.name.clone(),
                    id: record.member.id.clone(),
                    address: record.peer.address,
                    status: record.member.status,
                    since: ago(&record.since),
                    incarnation: record.peer.incarnation,
                    refutations,
                    suspected,
                    accusers: accusers
                        .into_iter()
                        .flatten()
                        .map(|(by, at)| (named(by), ago(at)))
                        .collect(),
                    fails_in: self
                        .suspicions
                        .deadline(&id)
                        .filter(|_| suspected)
                        .map(|due| due.saturating_sub(now)),
                    probed: probe.map(|seen| (ago(&seen.at), seen.took)),
                    missed_probes: probe.map_or(0, |seen| seen.missed),
                    rivals: self.table.rivals_of(&record.member.name, now),
                    clock_ahead_millis: None,
                    coordinate: self.coordinates.peer(&id),
                }
            })
            .collect()
    }
}
