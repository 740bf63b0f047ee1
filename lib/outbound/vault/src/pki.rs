//! Client for Vault's PKI engine. One mount holds the root CA, and another holds the intermediate CA that signs leaf
//! certificates.
//!
//! The same paths as in Consul are used, so that Vault policies written for Consul are sufficient. The caller decides
//! when to create a root or an intermediate.
//!
//! See "Vault as a service mesh certificate authority" in the Consul docs.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use weft_identity::ca::{
    RootKeyKind, SpiffeId, TrustDomain, WantedLeaf, common_name, root_facts, split_certificates,
};
use weft_identity::pki::BACKDATED;
use weft_proto::clock::Clock;

use crate::client::{VaultClient, VaultRequest, data_text};
use crate::error::{VaultError, VaultFault};
use crate::fields::SettingFields;
use crate::settings::{VaultSettings, folded};

/// Timeout for key generation, which can be slow for RSA keys.
const KEY_TIMEOUT: Duration = Duration::from_secs(20);
const ROOT_MISSING: &str = "root_pki_path is missing";
const LEAF_ROLE: &str = "leaf-cert";
/// Vault role for the certificates of agent listeners, which are valid only for TLS server authentication.
const AGENT_ROLE: &str = "agent-cert";

/// The Vault-related settings in `connect.ca_config`.
#[derive(Clone, Debug)]
pub struct PkiSettings {
    connection: VaultSettings,
    /// Mount of the root CA. Not needed in a secondary datacenter.
    root: Option<PkiMount>,
    intermediate: PkiMount,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PkiMount {
    namespace: String,
    path: String,
}

impl PkiSettings {
    /// The setting names, as spelled in Consul's API.
    pub const KEYS: [&str; 14] = [
        "Address",
        "Token",
        "AuthMethod",
        "Namespace",
        "CAFile",
        "CAPath",
        "CertFile",
        "KeyFile",
        "TLSServerName",
        "TLSSkipVerify",
        "RootPKIPath",
        "RootPKINamespace",
        "IntermediatePKIPath",
        "IntermediatePKINamespace",
    ];

    /// Returns `true` if `name` is a Vault setting, ignoring case and underscores.
    #[must_use]
    pub fn has_key(name: &str) -> bool {
        Self::KEYS.iter().any(|key| folded(key) == folded(name))
    }

    /// Returns an error if `root_pki_path` is not set. Only secondary datacenters may omit it.
    pub fn require_root(&self) -> Result<(), String> {
        self.root
            .as_ref()
            .map(drop)
            .ok_or_else(|| ROOT_MISSING.to_owned())
    }

    /// Parses the settings from JSON. On failure, the error message names the invalid key.
    pub fn parse(json: &str) -> Result<Self, String> {
        let mut fields = SettingFields::parse(json)?;
        let connection = VaultSettings::take(&mut fields)?;
        let has_root = fields.has("root_pki_path");
        let mut mount = |name: &str| {
            Ok::<_, String>(PkiMount {
                path: fields.api_path(&format!("{name}_pki_path"), None)?,
                namespace: fields
                    .text(&format!("{name}_pki_namespace"))?
                    .unwrap_or_default(),
            })
        };
        let root = has_root.then(|| mount("root")).transpose()?;
        let intermediate = mount("intermediate")?;
        // Consume `root_pki_namespace` so that it is accepted, and ignored, when `root_pki_path` is not set.
        fields.text("root_pki_namespace")?;
        if root.as_ref() == Some(&intermediate) {
            return Err("root_pki_path and intermediate_pki_path must differ".to_owned());
        }
        fields.finish()?;
        Ok(Self {
            connection,
            root,
            intermediate,
        })
    }
}

/// Parameters for a new CA certificate.
#[derive(Clone, Copy, Debug)]
pub struct WantedAuthority<'a> {
    pub trust_domain: &'a TrustDomain,
    pub key_kind: RootKeyKind,
    pub lifetime: Duration,
}

impl WantedAuthority<'_> {
    fn parameters(&self, prefix: &str) -> Value {
        // Give each CA a unique name, because certificate chains are built by matching names.
        let word: String = weft_proto::ids::new_uuid().chars().take(8).collect();
        json!({
            "common_name": format!("{prefix}-{word}.vault.ca.{}.consul", self.trust_domain.short()),
            "exclude_cn_from_sans": true,
            "uri_sans": format!("spiffe://{}", self.trust_domain),
            "key_type": self.key_kind.name(),
            "key_bits": self.key_kind.bits(),
            "ttl": seconds(self.lifetime),
            "not_before_duration": seconds(BACKDATED),
        })
    }
}

/// A key in the intermediate mount that does not have a signed certificate yet.
#[derive(Clone, Debug)]
pub struct IntermediateKey {
    /// PEM-encoded PKCS#10 certificate signing request.
    pub csr: String,
    /// Key ID. Empty for Vault versions before 1.11, which have only one key per mount.
    id: String,
}

/// Client for the root and intermediate PKI mounts of the mesh CA. All methods return a [`VaultError`] if a request
/// fails.
pub struct VaultPki {
    pub client: VaultClient,
    root: Option<PkiMount>,
    intermediate: PkiMount,
}

impl VaultPki {
    #[must_use]
    pub fn new(settings: PkiSettings, clock: Arc<dyn Clock>) -> Self {
        Self {
            client: VaultClient::new(settings.connection, clock),
            root: settings.root,
            intermediate: settings.intermediate,
        }
    }

    /// Returns the PEM-encoded CA certificate of the root mount, followed by its issuers. Returns `None` if the mount
    /// has no CA yet.
    pub async fn root(&self) -> Result<Option<String>, VaultError> {
        let mut chain = self.certificates(self.root_mount()?, "ca/pem").await?;
        if chain.is_empty() {
            return Ok(None);
        }
        for certificate in self.certificates(self.root_mount()?, "ca_chain").await? {
            if !chain.contains(&certificate) {
                chain.push(certificate);
            }
        }
        Ok(Some(chain.concat()))
    }

    /// Like [`Self::root`], but creates the mount and the root if they are missing.
    pub async fn ensure_root(&self, wanted: WantedAuthority<'_>) -> Result<String, VaultError> {
        match self.root().await {
            Ok(Some(root)) => return Ok(root),
            Ok(None) => {}
            Err(why) if why.fault == VaultFault::NotFound => {
                self.mount(self.root_mount()?, wanted.lifetime).await?
            }
            Err(why) => return Err(why),
        }
        let created = self
            .write(
                self.root_mount()?,
                "root/generate/internal",
                &wanted.parameters("pri"),
            )
            .await?;
        Ok(split_certificates(&data_text(&created, "certificate")?).concat())
    }

    /// Generates a key and CSR in the intermediate mount, creating the mount if necessary.
    pub async fn create_intermediate_key(
        &self,
        wanted: WantedAuthority<'_>,
    ) -> Result<IntermediateKey, VaultError> {
        let mount = &self.intermediate;
        match self.certificates(mount, "ca/pem").await {
            Err(why) if why.fault == VaultFault::NotFound => {
                self.mount(mount, wanted.lifetime).await?
            }
            Err(why) => return Err(why),
            Ok(issuers)
                if issuers
                    .iter()
                    .filter_map(|pem| root_facts(pem))
                    .any(|issuer| is_issuer_of_consul(&issuer.common_name)) =>
            {
                let text = format!(
                    "the mount {} has the intermediate of a Consul cluster, which could not sign any more if weft replaced it: set another intermediate_pki_path",
                    mount.path
                );
                return Err(VaultError::new(VaultFault::Refused, text));
            }
            Ok(_) => {
                let path = format!("sys/mounts/{}/tune", mount.path);
                let limit = json!({"max_lease_ttl": seconds(wanted.lifetime)});
                let request = VaultRequest {
                    namespace: &mount.namespace,
                    ..VaultRequest::new(&path, Some(&limit))
                };
                // Ignore errors, because the token may not be allowed to tune a mount that the Vault operator manages.
                if let Err(error) = self.client.call(request).await {
                    tracing::debug!(%error, "the mount of the intermediate keeps its maximum TTL");
                }
            }
        }
        let created = self
            .write(
                mount,
                "intermediate/generate/internal",
                &wanted.parameters("int"),
            )
            .await?;
        Ok(IntermediateKey {
            csr: data_text(&created, "csr")?,
            id: data_text(&created, "key_id").unwrap_or_default(),
        })
    }

    /// Signs an intermediate CA with the root. The intermediate can issue leaf certificates but not further CAs. Only
    /// the public key of the PEM-encoded `csr` is used. The start of the validity period is backdated by `backdated`.
    pub async fn sign_intermediate(
        &self,
        csr: &str,
        wanted: WantedAuthority<'_>,
        backdated: Duration,
    ) -> Result<String, VaultError> {
        let mut parameters = wanted.parameters("int");
        if let Some(parameters) = parameters.as_object_mut() {
            parameters.retain(|name, _| !name.starts_with("key_"));
        }
        parameters["csr"] = csr.into();
        parameters["max_path_length"] = 0.into();
        parameters["not_before_duration"] = seconds(backdated).into();
        let signed = self
            .write(self.root_mount()?, "root/sign-intermediate", &parameters)
            .await?;
        Ok(split_certificates(&data_text(&signed, "certificate")?).concat())
    }

    /// Imports the signed `certificate` for `key`, and makes it the issuer of leaf certificates.
    pub async fn set_intermediate(
        &self,
        key: &IntermediateKey,
        certificate: &str,
    ) -> Result<(), VaultError> {
        let mount = &self.intermediate;
        let imported = self
            .write(
                mount,
                "intermediate/set-signed",
                &json!({"certificate": certificate}),
            )
            .await?;
        let mut issuers = imported["data"]["mapping"]
            .as_object()
            .into_iter()
            .flatten();
        if let Some((issuer, _)) = issuers.find(|(_, id)| **id == *key.id) {
            let path = format!("{}/config/issuers", mount.path);
            let request = VaultRequest {
                namespace: &mount.namespace,
                ..VaultRequest::new(&path, None)
            };
            // Read the settings and write them all back, because Vault resets omitted fields.
            let mut settings = self.client.json(request).await?["data"]
                .as_object()
                .cloned()
                .unwrap_or_default();
            settings.insert("default".to_owned(), issuer.as_str().into());
            self.write(mount, "config/issuers", &settings.into())
                .await?;
        }
        Ok(())
    }

    /// Creates or updates the Vault roles used to sign leaf certificates. Issued certificates are backdated by
    /// `backdated`.
    pub async fn write_roles(
        &self,
        lifetime_max: Duration,
        backdated: Duration,
    ) -> Result<(), VaultError> {
        let mut role = json!({
            "allow_any_name": true,
            "enforce_hostnames": false,
            "allowed_uri_sans": "spiffe://*",
            // Ignore the names in the CSR, because an agent could request arbitrary names.
            "use_csr_sans": false,
            "use_csr_common_name": false,
            "require_cn": false,
            "key_type": "any",
            "max_ttl": seconds(lifetime_max),
            "not_before_duration": seconds(backdated),
            "no_store": true,
        });
        self.write(&self.intermediate, &format!("roles/{LEAF_ROLE}"), &role)
            .await?;
        role["client_flag"] = false.into();
        // Ignore errors, because only `auto_encrypt` needs this role. Its requests will then fail with an error that
        // names the missing path.
        if let Err(error) = self
            .write(&self.intermediate, &format!("roles/{AGENT_ROLE}"), &role)
            .await
        {
            tracing::debug!(%error, "there is no role for the certificates of agents");
        }
        Ok(())
    }

    /// Signs a leaf certificate for the key in the PEM-encoded `csr`. Returns the certificate and its issuer as PEM,
    /// without verifying them.
    pub async fn sign_leaf(
        &self,
        csr: &str,
        wanted: &WantedLeaf<'_>,
    ) -> Result<String, VaultError> {
        let names = wanted.host_names.iter().map(String::as_str);
        let (addresses, names): (Vec<&str>, Vec<&str>) =
            names.partition(|name| name.parse::<IpAddr>().is_ok());
        let parameters = json!({
            "csr": csr,
            "common_name": common_name(wanted.id),
            "exclude_cn_from_sans": true,
            "uri_sans": wanted.id.to_string(),
            "alt_names": names.join(","),
            "ip_sans": addresses.join(","),
            "ttl": seconds(wanted.lifetime),
        });
        let role = match wanted.id {
            SpiffeId::Agent { .. } => AGENT_ROLE,
            _ => LEAF_ROLE,
        };
        let signed = self
            .write(&self.intermediate, &format!("sign/{role}"), &parameters)
            .await?;
        Ok(format!(
            "{}\n{}\n",
            data_text(&signed, "certificate")?,
            data_text(&signed, "issuing_ca")?
        ))
    }

    /// Cross-signs another root certificate with the root CA in Vault.
    pub async fn cross_sign(&self, root: &str) -> Result<String, VaultError> {
        let signed = self
            .write(
                self.root_mount()?,
                "root/sign-self-issued",
                &json!({"certificate": root}),
            )
            .await?;
        Ok(split_certificates(&data_text(&signed, "certificate")?).concat())
    }

    /// Checks that the token may sign leaf certificates. If `with_root` is set, also checks that it may sign
    /// intermediates.
    pub async fn check_policies(&self, with_root: bool) -> Result<(), VaultError> {
        let leaves = (&self.intermediate, format!("sign/{LEAF_ROLE}"));
        let root = with_root.then(|| self.root_mount()).transpose()?;
        let intermediates = root.map(|root| (root, "root/sign-intermediate".to_owned()));
        for (mount, path) in [Some(leaves), intermediates].into_iter().flatten() {
            self.client
                .require_update(&mount.namespace, &format!("{}/{path}", mount.path))
                .await?;
        }
        Ok(())
    }

    fn root_mount(&self) -> Result<&PkiMount, VaultError> {
        self.root
            .as_ref()
            .ok_or_else(|| VaultError::new(VaultFault::Refused, ROOT_MISSING))
    }

    async fn certificates(&self, mount: &PkiMount, path: &str) -> Result<Vec<String>, VaultError> {
        let path = format!("{}/{path}", mount.path);
        let request = VaultRequest {
            namespace: &mount.namespace,
            ..VaultRequest::new(&path, None)
        };
        match self.client.call(request).await {
            Ok(body) => Ok(split_certificates(&String::from_utf8_lossy(&body))),
            Err(why) if why.to_string().contains("no default issuer") => Ok(Vec::new()),
            Err(why) => Err(why),
        }
    }

    async fn mount(&self, mount: &PkiMount, lifetime_max: Duration) -> Result<(), VaultError> {
        let path = format!("sys/mounts/{}", mount.path);
        let body = json!({"type": "pki", "description": "CA of the service mesh", "config": {"max_lease_ttl": seconds(lifetime_max)}});
        let request = VaultRequest {
            namespace: &mount.namespace,
            ..VaultRequest::new(&path, Some(&body))
        };
        self.client.call(request).await?;
        tracing::info!(vault.path = %mount.path, "mounted a PKI engine in Vault");
        Ok(())
    }

    async fn write(&self, mount: &PkiMount, path: &str, body: &Value) -> Result<Value, VaultError> {
        let full_path = format!("{}/{path}", mount.path);
        let mut request = VaultRequest::new(&full_path, Some(body));
        request.namespace = &mount.namespace;
        if path.contains("/generate/") {
            request.timeout = KEY_TIMEOUT;
        }
        self.client.json(request).await
    }
}

/// Returns `true` if `common_name` matches Consul's naming scheme for intermediates. The trust domain cannot identify
/// them, because weft adopts Consul's trust domain during a migration.
pub(crate) fn is_issuer_of_consul(common_name: &str) -> bool {
    let has_prefix = ["pri-", "sec-"]
        .iter()
        .any(|prefix| common_name.starts_with(prefix));
    (has_prefix && common_name.contains(".vault.ca."))
        || common_name == "Vault CA Intermediate Authority"
}

fn seconds(span: Duration) -> String {
    format!("{}s", span.as_secs())
}
