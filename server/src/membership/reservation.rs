//! A server's reservation for one first membership, which prevents two overlapping ones.
//!
//! Owns: the rule that a server takes part in one first membership at a time (ADR 2).
//! Never: reserves a server that belongs to a cluster.

use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::v1;

use super::Membership;

/// How long a server reserves itself for one coordinator's first membership.
const RESERVATION_TTL: Duration = Duration::from_secs(6);

/// This server's reservation for the first membership of one coordinator.
#[derive(Default)]
pub(crate) struct FormationReservation(Mutex<Option<ReservedFormation>>);

struct ReservedFormation {
    coordinator: String,
    set: Vec<String>,
    until: Duration,
}

impl FormationReservation {
    /// Reserves this server for `set`. Errors: why it is not free.
    fn reserve_for(&self, coordinator: &str, set: &[String], now: Duration) -> Result<(), String> {
        let mut promised = self.0.lock();
        if let Some(other) = promised
            .as_ref()
            .filter(|p| now < p.until && (p.coordinator != coordinator || p.set != set))
        {
            return Err(format!(
                "already promised to the first membership that {} is forming",
                other.coordinator
            ));
        }
        *promised = Some(ReservedFormation {
            coordinator: coordinator.to_owned(),
            set: set.to_vec(),
            until: now + RESERVATION_TTL,
        });
        Ok(())
    }
}

impl Membership {
    /// Reserves this server for the first membership that another server, or this one, is forming.
    ///
    /// Errors: why it is not free.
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
    fn a_server_promises_itself_to_one_set_at_a_time() {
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
