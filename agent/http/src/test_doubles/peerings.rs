//! Stub for cluster peering, with canned responses.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use weft_cluster::{
    PeeringError, PeeringEstablishRequest, PeeringFinding, PeeringOperator, PeeringStreamStatus,
    PeeringTokenRequest,
};

/// Peering stub that accepts only the token `good` and reports a connection to the peer `east`.
pub(super) struct TestPeerings;

#[async_trait]
impl PeeringOperator for TestPeerings {
    async fn generate_token(&self, request: PeeringTokenRequest) -> Result<String, PeeringError> {
        let addresses = request.server_external_addresses.join(",");
        Ok(format!("{}@{addresses}", request.peer))
    }

    async fn establish(&self, request: PeeringEstablishRequest) -> Result<(), PeeringError> {
        match request.token.as_str() {
            "good" => Ok(()),
            _ => Err(PeeringError::Invalid("the token is not base64".to_owned())),
        }
    }

    async fn delete(&self, _peer: &str) -> Result<(), PeeringError> {
        Ok(())
    }

    async fn streams(&self) -> BTreeMap<String, PeeringStreamStatus> {
        let status = PeeringStreamStatus {
            is_connected: true,
            last_heartbeat: Some(Duration::from_secs(3)),
            ..PeeringStreamStatus::default()
        };
        BTreeMap::from([("east".to_owned(), status)])
    }

    async fn diagnose(&self, _peer: &str) -> Vec<PeeringFinding> {
        vec![PeeringFinding {
            step: "TCP".to_owned(),
            is_ok: true,
            ..PeeringFinding::default()
        }]
    }
}
