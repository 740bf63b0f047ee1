//! Read-only diagnostics for `weft peering doctor`.
//!
//! Determines why a peering is disconnected or lacks services, and suggests a remedy for each failed step.

use std::time::Duration;

use weft_catalog::peering::imported_bytes;
use weft_cluster::PeeringFinding;
use weft_identity::pki::BACKDATED;
use weft_proto::v1::{self, PeeringStage};

use super::ServerPeerings;
use super::dial::{DialStep, PeerServers};
use super::dialer::secret_purpose;
use super::import_size::IMPORTED_BYTES_MAX;
use super::records::{is_usable, peering_by_name};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const NEW_TOKEN: &str =
    "generate a new token in the other cluster, and establish the peering again";

fn finding(step: &str, result: Result<String, (String, &str)>) -> PeeringFinding {
    let is_ok = result.is_ok();
    let (detail, remedy) = match result {
        Ok(detail) => (detail, String::new()),
        Err((detail, remedy)) => (detail, remedy.to_owned()),
    };
    PeeringFinding {
        step: step.to_owned(),
        is_ok,
        detail,
        remedy,
    }
}

impl ServerPeerings {
    pub(super) async fn findings(&self, peer: &str) -> Vec<PeeringFinding> {
        let Some(peering) = peering_by_name(&self.core.state(), peer) else {
            let missing = (
                format!("there is no peering {peer:?}"),
                "weft peering list shows all",
            );
            return vec![finding("peering", Err(missing))];
        };
        let mut findings = vec![stage_finding(&peering)];
        if !is_usable(&peering) {
            return findings;
        }
        if peering.dials {
            findings.extend(self.dial_findings(&peering).await);
        } else {
            findings.extend(self.port_findings());
        }
        findings.push(size_finding(imported_bytes(&self.core.state(), peer)));
        findings
    }

    /// Returns the findings for the accepting side of a peering, which can only check its own port because it never
    /// dials the peer.
    fn port_findings(&self) -> Vec<PeeringFinding> {
        let addresses = &self.core.config.peering;
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let listens = if addresses.is_empty() {
            Err((
                "the peering port is off".to_owned(),
                "set ports.grpc_tls on the servers",
            ))
        } else {
            Ok(format!("peers connect to {}", addresses.join(", ")))
        };
        let certificate = if self.port.has_certificate() {
            Ok("the port has a certificate".to_owned())
        } else {
            Err((
                "the port has no certificate yet".to_owned(),
                "look for a warning about the peering port in this server's log",
            ))
        };
        vec![
            finding("port", listens),
            finding("certificate", certificate),
            finding(
                "connection",
                Ok(
                    "the other cluster connects to this one: run weft peering doctor there for more tests"
                        .to_owned(),
                ),
            ),
        ]
    }

    async fn dial_findings(&self, peering: &v1::Peering) -> Vec<PeeringFinding> {
        let purpose = secret_purpose(&peering.id);
        let secret = self.core.open_secret(&purpose, &peering.sealed_secret);
        let (Some(servers), Some(secret)) = (PeerServers::of(peering), secret) else {
            let text = "this server cannot read the secret of the connection".to_owned();
            return vec![finding("secret", Err((text, NEW_TOKEN)))];
        };
        let mut findings = Vec::new();
        for address in &servers.addresses {
            let steps = [DialStep::Dns, DialStep::Tcp, DialStep::Tls];
            let ok = |step: &DialStep| finding(&format!("{step} {address}"), Ok("ok".to_owned()));
            let mut client = match self.dial(&servers, address).await {
                Ok(client) => client,
                Err(why) => {
                    findings.extend(steps.iter().filter(|step| **step < why.step).map(ok));
                    let step = format!("{} {address}", why.step);
                    findings.push(finding(&step, Err((why.detail, why.remedy))));
                    continue;
                }
            };
            findings.extend(steps.iter().map(ok));
            let begun = self.core.clock.wall().get();
            let probe = client.probe(v1::PeerProbeRequest {
                peer_id: peering.peer_id.clone(),
                connection_secret: secret.reveal().clone(),
            });
            let reply = match tokio::time::timeout(CALL_TIMEOUT, probe).await {
                Ok(Ok(reply)) => reply.into_inner(),
                Ok(Err(status)) => {
                    let text = status.message().to_owned();
                    let remedy = "check that this server has a leader, and its version";
                    findings.push(finding(&format!("answer {address}"), Err((text, remedy))));
                    continue;
                }
                Err(_) => {
                    let remedy = "check the load of that server, and its log";
                    let silent = ("no answer".to_owned(), remedy);
                    findings.push(finding(&format!("answer {address}"), Err(silent)));
                    continue;
                }
            };
            findings.push(clock_finding(address, begun.abs_diff(reply.clock_millis)));
            let secret = if reply.problem.is_empty() {
                Ok("accepted".to_owned())
            } else {
                Err((reply.problem, NEW_TOKEN))
            };
            findings.push(finding(&format!("secret {address}"), secret));
        }
        findings
    }
}

fn stage_finding(peering: &v1::Peering) -> PeeringFinding {
    let result = match peering.stage() {
        PeeringStage::Pending if peering.dials => Err((
            "the token of the other cluster has not been used yet".to_owned(),
            "if it is not being established at this moment, establish it again with a new token",
        )),
        PeeringStage::Pending => Err((
            "the other cluster has not used the token yet".to_owned(),
            "establish the peering there: weft peering establish",
        )),
        PeeringStage::Terminated => Err((
            "the other cluster has deleted the peering".to_owned(),
            "delete it here, too, or establish it again with a new token",
        )),
        PeeringStage::Deleting => Err((
            "the peering is being deleted".to_owned(),
            "wait until it is gone",
        )),
        _ => Ok("established".to_owned()),
    };
    finding("peering", result)
}

fn size_finding(bytes: usize) -> PeeringFinding {
    let used = bytes >> 20;
    let max = IMPORTED_BYTES_MAX >> 20;
    let text = format!("{used} of {max} MiB are used");
    let result = if bytes < IMPORTED_BYTES_MAX {
        Ok(text)
    } else {
        Err((
            format!("{text}, so new and changed services are not imported"),
            "export fewer services in the other cluster",
        ))
    };
    finding("import", result)
}

fn clock_finding(address: &str, apart_millis: u64) -> PeeringFinding {
    let apart = Duration::from_millis(apart_millis);
    let text = format!("the clocks differ by {} s", apart.as_secs());
    let result = if apart > BACKDATED {
        Err((text, "correct the wrong clock: certificates depend on it"))
    } else {
        Ok(text)
    };
    finding(&format!("clock {address}"), result)
}
