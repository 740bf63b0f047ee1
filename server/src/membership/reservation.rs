//! Reservations for cluster formation.
//!
//! A server takes part in only one formation at a time, which prevents two clusters with overlapping members (ADR 2). A
//! server that already belongs to a cluster cannot be reserved.

use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::v1;

use super::Membership;

/// Time for which a server remains reserved for one coordinator.
const RESERVATION_TTL: Duration = Duration::from_secs(6);

/// The reservation that this server has granted to a coordinator that is forming a cluster.
#[derive(Default)]
pub(crate) struct FormationReservation(Mutex<Option<ReservedFormation>>);

struct ReservedFormation {
    coordinator: String,
    set: Vec<String>,
    until: Duration,
}

impl FormationReservation {
    /// Reserves this server for the initial members `set`. Fails if the server is reserved for a different formation.
    fn reserve_for(&self, coordinator: &str, set: &[String], now: Duration) -> Result<(), String> {
        let mut reserved = self.0.lock();
        if let Some(other) = reserved
            .as_ref()
            .filter(|p| now < p.until && (p.coordinator != coordinator || p.set != set))
        {
            return Err(format!(
                "already promised to the first membership that {} is forming",
                other.coordinator
            ));
        }
        *reserved = Some(ReservedFormation {
            coordinator: coordinator.to_owned(),
            set: set.to_vec(),
            until: now + RESERVATION_TTL,
        });
        Ok(())
    }
}

impl Membership {
    /// Reserves this server for the cluster that the requesting coordinator is forming. The error explains why the
    /// server is unavailable.
    pub(crate) fn reserve(&self, request: &v1::ReserveRequest) -> Result<(), String> {
        let server = &self.server;
        if server.raft.is_initialized() {
            return Err(format!(
                "{} already belongs to a cluster",
                server.config.node_name
            ));
        }
        if request.datacenter != server.config.datacenter {
            return Err(format!(
                "{} belongs to datacenter {:?}",
                server.config.node_name, server.config.datacenter
            ));
        }
        self.reservation.reserve_for(
            &request.coordinator_raft_id,
            &request.raft_ids,
            server.clock.monotonic(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_grants_only_one_reservation_at_a_time() {
        let reservation = FormationReservation::default();
        let ab = vec!["a".to_owned(), "b".to_owned()];
        let bc = vec!["b".to_owned(), "c".to_owned()];
        let at = Duration::from_secs;
        assert!(reservation.reserve_for("a", &ab, at(1)).is_ok());
        assert!(
            reservation.reserve_for("a", &ab, at(2)).is_ok(),
            "asking again renews"
        );
        assert!(
            reservation
                .reserve_for("b", &bc, at(3))
                .unwrap_err()
                .contains("already promised")
        );
        assert!(
            reservation.reserve_for("b", &bc, at(60)).is_ok(),
            "an old promise lapses"
        );
    }
}
