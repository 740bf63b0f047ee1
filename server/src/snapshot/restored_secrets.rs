//! Determines how a restore affects the CA and the encrypted secrets (ADR 48).
//!
//! Decides whether the archive's CA replaces this cluster's CA, and finds the secrets that no current server can
//! decrypt. Nothing is decrypted or modified here.

use weft_catalog::config_entry::Kind;
use weft_catalog::{CatalogState, ReadTrace};
use weft_identity::sealed_text::SealedText;
use weft_proto::v1;

use crate::sealed_secrets::KINDS_WITH_SECRET;

/// The effect of restoring an archive's secrets into this cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RestoredSecrets {
    pub(super) takes_ca: bool,
    /// True if the archive contains none of this cluster's ACL tokens.
    pub(super) replaces_all_tokens: bool,
    /// A warning for each secret that this cluster cannot decrypt.
    pub(super) lost: Vec<String>,
    /// Fingerprint of the archive's recovery key, or empty if it had no recovery key.
    recovery_key: String,
}

impl RestoredSecrets {
    /// Compares the archive with this cluster's state. `recipients` are the public keys that this cluster can decrypt
    /// with.
    pub(super) fn of(
        archive: &CatalogState,
        ours: &CatalogState,
        recipients: &[bytes::Bytes],
    ) -> Self {
        let trace = ReadTrace::off();
        let theirs = archive.read(&trace);
        let own = ours.read(&trace);
        let ca = theirs.mesh_ca().rows;
        // Keep the current CA if the archive is from the same mesh, so that an older archive cannot undo a rotation.
        let is_our_mesh = |ca: &v1::MeshCa| {
            own.mesh_ca().rows.is_some_and(|own| {
                own.trust_domain == ca.trust_domain
                    && (archive.cluster_id() == ours.cluster_id() || ours.restore_epoch() > 0)
            })
        };
        let takes_ca = ca.is_some_and(|ca| !is_our_mesh(ca));
        let keys_are_lost = |keys: &[v1::SealedKey]| {
            !keys.is_empty() && !keys.iter().any(|key| recipients.contains(&key.public_key))
        };
        let text_is_lost = |text: &str| {
            SealedText::parse(text)
                .is_some_and(|sealed| !recipients.iter().any(|key| sealed.has_copy_for(key)))
        };
        let mut lost = Vec::new();
        if let Some(ca) =
            ca.filter(|ca| takes_ca && ca.roots.iter().any(|root| keys_are_lost(&root.keys)))
        {
            lost.push(match ca.provider.as_str() {
                "vault" => "The credentials for Vault are lost: nothing is signed until \
                            connect.ca_config or `weft connect ca set-config` has them."
                    .to_owned(),
                _ => format!(
                    "The key of the mesh's CA is lost. The trust domain {} and its roots stay \
                     trusted, and a new root signs from now on.",
                    ca.trust_domain
                ),
            });
        }
        for entry in KINDS_WITH_SECRET
            .into_iter()
            .flat_map(|kind| theirs.config_entries(kind).rows)
        {
            if entry.stored_secret().is_some_and(text_is_lost) {
                lost.push(format!(
                    "The key in {} {} is lost: write the entry again.",
                    entry.kind.as_str(),
                    entry.name
                ));
            }
            let issued = entry
                .acme
                .as_ref()
                .and_then(|acme| acme.certificate.as_ref());
            if issued.is_some_and(|issued| keys_are_lost(&issued.keys)) {
                lost.push(format!(
                    "The key of {} {} is lost: a new certificate is ordered.",
                    Kind::AcmeCertificate.as_str(),
                    entry.name
                ));
            }
        }
        if ours.cluster_ca().is_none()
            && archive
                .cluster_ca()
                .is_some_and(|ca| text_is_lost(&ca.sealed_key))
        {
            lost.push("The key that signs the certificates of servers and agents is lost: run `weft tls ca signer`.".to_owned());
        }
        if text_is_lost(archive.acl_secrets_key()) {
            lost.push(
                "The secrets of tokens stay valid, but can no longer be read back.".to_owned(),
            );
        }
        // A new root breaks existing peerings, because peers only accept root updates over a connection they already
        // trust.
        let has_new_root = ca.is_some_and(|ca| {
            takes_ca
                && ca.provider != "vault"
                && ca.roots.iter().any(|root| keys_are_lost(&root.keys))
        });
        if own.peerings().rows.is_empty() {
            for peering in theirs.peerings().rows {
                let name = &peering.name;
                if text_is_lost(&peering.sealed_secret) {
                    lost.push(format!("The secret of the peering {name} is lost: establish it again with a new token."));
                } else if has_new_root {
                    lost.push(format!("The peer {name} does not know the new root: establish the peering again with a new token."));
                }
            }
        }
        let recovery_key = ca.map(|ca| ca.recovery_key.clone()).unwrap_or_default();
        let mut tokens = own.acl_tokens().rows;
        tokens.retain(|token| token.accessor_id != weft_catalog::acl::ANONYMOUS_ACCESSOR);
        let archived = theirs.acl_tokens().rows;
        let is_kept = |token: &&std::sync::Arc<v1::AclToken>| {
            theirs.acl_token_by_hash(&token.secret_hash).rows.is_some()
        };
        Self {
            replaces_all_tokens: !archived.is_empty()
                && !tokens.is_empty()
                && !tokens.iter().any(is_kept),
            takes_ca,
            lost,
            recovery_key,
        }
    }

    /// Returns an error message if secrets would be lost that the archive's recovery key could decrypt. The operator
    /// can override this and accept the loss.
    pub(super) fn missing_key(&self, own_key: Option<&str>) -> Option<String> {
        if self.lost.is_empty() || self.recovery_key.is_empty() {
            return None;
        }
        let own = own_key.map_or_else(|| "none".to_owned(), |key| format!("the key {key}"));
        Some(format!(
            "restore.recovery_key: the mesh's CA and other secrets of this snapshot are sealed for the recovery key {}, and this server has {own}; nothing was restored. \
             Set recovery_key_file on all servers to that of the old cluster (by default its join_tokens.key_file, consul-agent-signer-key.pem), \
             or restore with -without-keys, which has these consequences: {}",
            self.recovery_key,
            self.lost.join(" ")
        ))
    }
}
