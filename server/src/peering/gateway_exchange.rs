//! Establishes a peering through this cluster's mesh gateways.
//!
//! Gateways only route to clusters that have a peering record, so a preliminary record is written before the first
//! connection and rolled back on failure. That record grants no trust, because it contains neither the peer's roots nor
//! a secret.

use std::sync::Arc;
use std::time::Duration;

use weft_cluster::PeeringError;
use weft_identity::Secret;
use weft_proto::v1::{self, PeeringStage, peering_command::Change};

use super::dial::PeerServers;
use super::records::{peering_by_id, peering_by_name};
use super::token::PeeringToken;
use super::{ServerPeerings, is_through_gateways};

/// Maximum time to wait for the gateways to receive the other cluster's addresses.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Returns `true` if the record exists only so that gateways can route to the peer until the token's secret has been
/// exchanged.
pub(super) fn is_preliminary(peering: &v1::Peering) -> bool {
    peering.dials && peering.stage() == PeeringStage::Pending
}

/// Returns the record that gateways need to route to the servers of `wanted`. `before` is the current record.
fn preliminary(wanted: &v1::Peering, before: Option<&v1::Peering>) -> v1::Peering {
    if let Some(before) = before.filter(|before| before.id == wanted.id) {
        // The existing connection stays up until the new token is accepted.
        return v1::Peering {
            server_addresses: wanted.server_addresses.clone(),
            ..before.clone()
        };
    }
    let mut record = v1::Peering {
        roots: Vec::new(),
        sealed_secret: String::new(),
        ..wanted.clone()
    };
    record.set_stage(PeeringStage::Pending);
    record
}

impl ServerPeerings {
    /// Exchanges the secret of `token` for `secret` at one of `servers`, the servers of `wanted`. When connecting
    /// through mesh gateways, retries until the gateways have a route.
    ///
    /// Returns the same errors as [`Self::request_secret_exchange`]. On error, the peering record is rolled back.
    pub(super) async fn exchange_token(
        &self,
        wanted: &v1::Peering,
        servers: &PeerServers,
        token: &PeeringToken,
        secret: &Secret<String>,
    ) -> Result<(), PeeringError> {
        if !is_through_gateways(&self.core.state()) {
            return self
                .request_secret_exchange(servers, token, &wanted.id, secret)
                .await;
        }
        let before = peering_by_name(&self.core.state(), &wanted.name);
        let record = preliminary(wanted, before.as_deref());
        self.write(Change::Put(record), None).await?;
        let deadline = self.core.clock.monotonic() + LOOKUP_TIMEOUT;
        loop {
            let result = self
                .request_secret_exchange(servers, token, &wanted.id, secret)
                .await;
            let is_late = self.core.clock.monotonic() >= deadline;
            match result {
                Ok(()) => return Ok(()),
                Err(PeeringError::Unreachable(_)) if !is_late => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(why) => {
                    self.roll_back(&wanted.id, before).await;
                    return Err(why);
                }
            }
        }
    }

    /// Rolls a preliminary record back to the previous record.
    async fn roll_back(&self, id: &str, before: Option<Arc<v1::Peering>>) {
        let Some(current) = peering_by_id(&self.core.state(), id) else {
            return;
        };
        let change = match before {
            Some(before) => Change::Put(v1::Peering::clone(&before)),
            None => Change::Remove(current.name.clone()),
        };
        let withdrawn = self.write(change, Some(current.modify_index)).await;
        if let Err(why) = withdrawn {
            tracing::warn!(peering.peer = %current.name, error = %why, "a peering that was not established is still listed; delete it, or establish it again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peering(id: &str, address: &str, stage: PeeringStage) -> v1::Peering {
        v1::Peering {
            id: id.to_owned(),
            stage: stage.into(),
            dials: true,
            trust_domain: "1.consul".to_owned(),
            roots: vec!["ROOT".to_owned()],
            server_addresses: vec![address.to_owned()],
            sealed_secret: format!("secret of {address}"),
            ..v1::Peering::default()
        }
    }

    #[test]
    fn preliminary_record_has_addresses_but_no_roots_or_secret() {
        let wanted = peering("1", "new", PeeringStage::Establishing);
        let ended = peering("0", "old", PeeringStage::Terminated);
        for before in [None, Some(&ended)] {
            let record = preliminary(&wanted, before);
            assert!(is_preliminary(&record));
            assert_eq!((&*record.id, &*record.server_addresses[0]), ("1", "new"));
            assert!(record.roots.is_empty() && record.sealed_secret.is_empty());
        }
        // A working connection is kept, because the new connection may fail.
        let connected = peering("1", "old", PeeringStage::Active);
        let record = preliminary(&wanted, Some(&connected));
        assert_eq!(record.server_addresses, ["new"]);
        assert_eq!(
            (record.stage(), &*record.sealed_secret),
            (PeeringStage::Active, "secret of old")
        );
    }
}
