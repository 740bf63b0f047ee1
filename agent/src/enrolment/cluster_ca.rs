//! Server-side logic for replacing the CA of servers and agents (ADR 60).
//!
//! A replacement has three steps: trust the new CA, obtain a certificate from the new CA, and stop trusting the old CA.
//! Each step starts only after all machines have completed the previous step.
//!
//! This module decides when a step may be committed, and keeps this server's files and TLS configuration in sync with
//! the replicated CA record. It never has access to a root's private key.

use std::sync::Arc;

use parking_lot::Mutex;
use weft_cluster::{ClusterCaChange, ClusterCaStatus, ClusterRoot, OperatorError, PoolMember};
use weft_identity::cluster_ca::{self, SIGNER_KEY_PURPOSE, certificates, short_id};
use weft_identity::pki::{self, PemKeyPair};
use weft_identity::tls::is_same_ca;
use weft_identity::{CertificateFields, Secret};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{ClusterCa, outcome};
use weft_server::{Server, WriteFailure};

use super::ca_tag;
use crate::server_identity::{ServerIdentity, verified_renewal};
use crate::tls::ConfiguredTls;

/// Manages the cluster CA on this server. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterCaManager {
    pub(super) server: Server,
    pub(super) tls: ConfiguredTls,
    /// Modify index of the CA record last applied to this server. The lock is held while the files are updated.
    applied: Arc<Mutex<u64>>,
}

impl ClusterCaManager {
    pub(super) fn new(server: Server, tls: ConfiguredTls) -> Self {
        Self {
            server,
            tls,
            applied: Arc::default(),
        }
    }

    /// Returns `true` if the replicated CA record has changed since it was last applied.
    pub(super) fn is_outdated(&self) -> bool {
        self.server
            .state()
            .cluster_ca()
            .is_some_and(|record| record.modify_index != *self.applied.lock())
    }

    /// Applies the replicated record to this server.
    pub(super) async fn follow_record(&self) -> anyhow::Result<()> {
        if !self.is_outdated() {
            return Ok(());
        }
        // Wait for the Raft log to be applied, because during replay the state is older than the files.
        self.server.barrier().await?;
        let mut applied = self.applied.lock();
        let state = self.server.state();
        let now = self.server.clock().wall();
        let Some(record) = state.cluster_ca() else {
            return Ok(());
        };
        if let Some(identity) = self
            .tls
            .server_identity()
            .filter(|identity| identity.is_own(record))
        {
            identity.store_record(record)?;
            if !record.signer.is_empty() && identity.must_renew(now) {
                identity.store_certificate(&identity.sign_own(now)?)?;
            }
            self.tls.refresh()?;
        }
        *applied = record.modify_index;
        Ok(())
    }

    /// Stores and activates a renewed certificate. The certificate is discarded if a newer CA record was applied while
    /// the request was in flight.
    pub(super) async fn renew_with(
        &self,
        chain: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<()> {
        let before = *self.applied.lock();
        let chain = chain.await?;
        let applied = self.applied.lock();
        if let Some(identity) = self.tls.server_identity().filter(|_| *applied == before) {
            identity.store_certificate(&chain)?;
        }
        self.tls.refresh()
    }

    /// See [`weft_cluster::ClusterOperator::cluster_ca`].
    pub(crate) async fn handle(
        &self,
        change: Option<ClusterCaChange>,
        members: &[PoolMember],
    ) -> Result<ClusterCaStatus, OperatorError> {
        let (identity, before) = self.current()?;
        let wanted = match change {
            None => before.clone(),
            Some(ClusterCaChange::Retire { force }) => {
                retired(&before, &self.status(&identity, &before, members), force)?
            }
            Some(ClusterCaChange::SetSigner {
                root,
                signer,
                key,
                may_replace,
                force,
            }) => {
                let signer = PemKeyPair {
                    certificate: pki::certificates_pem(&certificates([signer])),
                    key: Secret::new(key),
                };
                let mut wanted = with_checked_root(&before, &root, may_replace)?;
                self.check_signer(&identity, &wanted, &signer)
                    .map_err(invalid)?;
                // Wait until all machines trust the new CA before switching the signer. Servers that have not received
                // the new CA would reject each other's certificates.
                let is_ready = waiting_machines(&wanted, members).0.is_empty()
                    || (force && wanted.root == before.root);
                if is_ready && wanted.signer != signer.certificate {
                    wanted.sealed_key = self
                        .server
                        .seal_secret(SIGNER_KEY_PURPOSE, signer.key.reveal())
                        .map_err(invalid)?;
                    wanted.signer = signer.certificate;
                }
                wanted
            }
        };
        let status = self.status(&identity, &wanted, members);
        if wanted != before {
            self.write(wanted).await?;
            tracing::info!(ca.roots = ?Vec::from_iter(status.roots.iter().map(|root| &root.id)), ca.has_signer = status.has_signer, "the CA of servers and agents was changed");
        }
        Ok(status)
    }

    /// Returns this server's identity and the replicated CA record. If the record does not match this server's CA,
    /// builds a record from the local files instead.
    fn current(&self) -> Result<(ServerIdentity, ClusterCa), OperatorError> {
        let issuer = self.tls.rpc_context().and_then(|context| context.issuer());
        let (identity, issuer) = self.tls.server_identity().zip(issuer).ok_or_else(|| {
            invalid(
                "this cluster has no CA: its servers need a data_dir, and tls.internal_rpc with \
                 ca_file, cert_file and key_file, which `weft init` writes",
            )
        })?;
        let mut record = self
            .server
            .state()
            .cluster_ca()
            .cloned()
            .unwrap_or_default();
        if !identity.is_own(&record) {
            record = ClusterCa {
                root: pki::certificates_pem(&[issuer]),
                modify_index: record.modify_index,
                ..ClusterCa::default()
            };
        }
        Ok((identity, record))
    }

    /// Checks that a certificate issued by `signer` for this server chains to the record's current root.
    fn check_signer(
        &self,
        identity: &ServerIdentity,
        record: &ClusterCa,
        signer: &PemKeyPair,
    ) -> anyhow::Result<()> {
        let own = identity.certificate()?;
        let key = identity.public_key()?;
        let root = certificates([&record.root]);
        anyhow::ensure!(
            certificates([&signer.certificate]).len() == 1 && signer.certificate != record.root,
            "SignerCert must be one intermediate of the CA"
        );
        verified_renewal(&own, &key, signer, &root, self.server.clock().wall()).map(drop)
    }

    fn status(
        &self,
        identity: &ServerIdentity,
        record: &ClusterCa,
        members: &[PoolMember],
    ) -> ClusterCaStatus {
        let has_signer = if record.signer.is_empty() {
            record.earlier_roots.is_empty() && identity.sign_own(self.server.clock().wall()).is_ok()
        } else {
            let key = self
                .server
                .open_secret(SIGNER_KEY_PURPOSE, &record.sealed_key);
            let signer = key.map(|key| PemKeyPair {
                certificate: record.signer.clone(),
                key,
            });
            signer.is_some_and(|signer| self.check_signer(identity, record, &signer).is_ok())
        };
        let roots = cluster_ca::trusted_roots(record)
            .into_iter()
            .filter_map(|root| {
                let fields = CertificateFields::read(&root)?;
                Some(ClusterRoot {
                    id: short_id(&root),
                    name: fields.common_name,
                    expires: UnixMillis(fields.not_after.unsigned_abs() * 1_000),
                })
            });
        let (not_trusting, not_renewed) = waiting_machines(record, members);
        ClusterCaStatus {
            roots: roots.collect(),
            has_signer,
            not_trusting,
            not_renewed,
        }
    }

    async fn write(&self, wanted: ClusterCa) -> Result<(), OperatorError> {
        match self
            .server
            .write(Command::ClusterCa(wanted))
            .await
            .map(|outcome| outcome.result)
        {
            Ok(Some(outcome::Result::Applied(true))) => Ok(()),
            Ok(Some(outcome::Result::Refusal(refusal))) => Err(invalid(refusal.message)),
            Ok(_) => Err(OperatorError::Failed(
                "the CA was changed at the same time: repeat the command".into(),
            )),
            Err(WriteFailure::NoLeader) => Err(OperatorError::NoLeader),
            Err(WriteFailure::Unknown(why)) => Err(OperatorError::Unknown(why)),
            Err(other) => Err(OperatorError::Failed(other.to_string())),
        }
    }
}

fn with_checked_root(
    record: &ClusterCa,
    root: &str,
    may_replace: bool,
) -> Result<ClusterCa, OperatorError> {
    let given = certificates([root]);
    let root = given
        .first()
        .ok_or_else(|| invalid("RootCert is not a PEM certificate"))?;
    let is_current = certificates([&record.root])
        .iter()
        .any(|current| is_same_ca(current, root));
    if !is_current && !may_replace {
        return Err(invalid(
            "this is not the CA of this cluster: specify the cluster's CA with -ca and -key, or switch to this CA with `weft tls ca replace`",
        ));
    }
    if is_current && may_replace && record.earlier_roots.is_empty() {
        return Err(invalid(
            "this is already the CA of this cluster: create a new CA with `weft tls ca create` in an empty directory",
        ));
    }
    cluster_ca::with_root(record, root).map_err(invalid)
}

fn retired(
    record: &ClusterCa,
    status: &ClusterCaStatus,
    force: bool,
) -> Result<ClusterCa, OperatorError> {
    if record.earlier_roots.is_empty() {
        return Err(invalid(
            "there is no replaced CA to retire: run `weft tls ca replace` first",
        ));
    }
    if !status.has_signer {
        return Err(invalid(
            "the servers still sign with the replaced CA: first complete `weft tls ca replace`",
        ));
    }
    if !force && !status.not_renewed.is_empty() {
        let nodes = status.not_renewed.join(", ");
        return Err(invalid(format!(
            "these machines may still need the replaced CA: {nodes}. Wait for them with `weft tls ca replace`, or lock them out with -force"
        )));
    }
    let mut wanted = record.clone();
    wanted.retired_roots.append(&mut wanted.earlier_roots);
    Ok(wanted)
}

/// Returns the members that block a CA replacement as two lists: members that do not trust the new CA yet, and members
/// that still depend on an old CA.
fn waiting_machines(record: &ClusterCa, members: &[PoolMember]) -> (Vec<String>, Vec<String>) {
    let ids: Vec<_> = cluster_ca::trusted_roots(record)
        .iter()
        .map(short_id)
        .collect();
    let Some((current, earlier @ [_, ..])) = ids.split_first() else {
        return Default::default();
    };
    let names = |waits: &dyn Fn(&PoolMember) -> bool| {
        let mut names = Vec::from_iter(
            members
                .iter()
                .filter(|member| waits(member))
                .map(|member| member.name.clone()),
        );
        names.sort();
        names
    };
    (
        names(&|member| !ca_tag::trusts(&member.tags, current)),
        names(&|member| {
            ca_tag::issuer(&member.tags).is_none_or(|issuer| earlier.iter().any(|id| id == issuer))
        }),
    )
}

fn invalid(why: impl std::fmt::Display) -> OperatorError {
    OperatorError::Invalid(format!("{why:#}"))
}
