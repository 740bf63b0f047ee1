//! Imports the mesh's CA from Consul's snapshot, so that the proxies of both clusters trust each other.

use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{change, get};
use super::archive::{self, ConsulArchive};
use super::import_report::ImportReport;
use super::portable::selected;
use super::responses::{ListedRoots, or_default};
use crate::client::AgentHttpClient;
use crate::failure::{CliFailure, CliResult};

/// The name of the CA in the report.
const KIND: &str = "mesh CA";
/// CA provider settings that have the same meaning in weft as in Consul.
const COPIED_SETTINGS: [&str; 5] = [
    "LeafCertTTL",
    "IntermediateCertTTL",
    "RootCertTTL",
    "CSRMaxPerSecond",
    "CSRMaxConcurrent",
];

pub(super) struct ArchivedCa {
    configuration: ArchivedCaConfiguration,
    active_root: ArchivedCaRoot,
    /// Certificates of the inactive roots.
    older_roots: Vec<String>,
    /// Private key of the active root, if the snapshot contains it.
    private_key: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ArchivedCaConfiguration {
    #[serde(rename = "ClusterID")]
    cluster_id: String,
    provider: String,
    /// Provider settings exactly as the user wrote them.
    config: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ArchivedCaRoot {
    root_cert: String,
    intermediate_certs: Option<Vec<String>>,
    active: bool,
}

/// The state of Consul's built-in provider.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ArchivedCaProvider {
    #[serde(deserialize_with = "or_default")]
    root_cert: String,
    /// Intermediate certificate. Set only in secondary datacenters.
    #[serde(deserialize_with = "or_default")]
    intermediate_cert: String,
    #[serde(deserialize_with = "or_default")]
    private_key: String,
}

impl ArchivedCa {
    /// Removes the CA's records from the archive. Returns `None` if Consul has no CA.
    pub(super) fn take(archive: &mut ConsulArchive) -> Result<Option<Self>, CliFailure> {
        let roots: Vec<ArchivedCaRoot> = archive.take(archive::CA_ROOT)?;
        let providers: Vec<ArchivedCaProvider> = archive.take(archive::CA_PROVIDER)?;
        let configuration = archive.take(archive::CA_CONFIG)?.pop();
        let (active, older): (Vec<_>, Vec<_>) = roots.into_iter().partition(|root| root.active);
        let Some((configuration, active_root)) = configuration.zip(active.into_iter().next())
        else {
            return Ok(None);
        };
        let provider = providers.into_iter().find(|provider| {
            provider.root_cert.trim() == active_root.root_cert.trim()
                && provider.intermediate_cert.is_empty()
        });
        Ok(Some(Self {
            configuration,
            active_root,
            older_roots: older.into_iter().map(|root| root.root_cert).collect(),
            private_key: provider.map(|provider| provider.private_key),
        }))
    }

    pub(super) async fn import(
        &self,
        weft: &AgentHttpClient,
        report: &mut ImportReport,
    ) -> CliResult {
        let cluster_id = &self.configuration.cluster_id;
        let trust_domain = format!("{cluster_id}.consul");
        let refusal = match (self.configuration.provider.as_str(), &self.private_key) {
            ("consul", Some(private_key)) => {
                let body = self.import_request(private_key);
                change(weft, Method::PUT, "/v1/operator/ca/import", &[], &body).await?
            }
            ("consul", None) => {
                let why =
                    "this is a secondary datacenter, which gets its CA from weft's primary one";
                report.add_omitted(KIND, "", why);
                return Ok(());
            }
            ("vault", _) => {
                let roots: ListedRoots = get(weft, ListedRoots::PATH, &[]).await?;
                let is_trusted = roots.trusts(&trust_domain, &self.active_root.root_cert);
                (!is_trusted).then(|| vault_instructions(cluster_id))
            }
            (provider, _) => Some(format!("its key is in the provider {provider:?}")),
        };
        report.count(KIND, 1, usize::from(refusal.is_none()));
        if let Some(why) = refusal {
            let why = format!("{why}; the proxies of both clusters cannot call each other");
            report.add_missing(KIND, &trust_domain, &why);
        }
        Ok(())
    }

    fn import_request(&self, private_key: &str) -> Value {
        let mut settings = selected(&self.configuration.config, &COPIED_SETTINGS);
        if let Some(members) = settings.as_object_mut() {
            members.insert("ClusterID".into(), json!(self.configuration.cluster_id));
            members.insert("RootCert".into(), json!(self.active_root.root_cert));
            members.insert("PrivateKey".into(), private_key.into());
        }
        json!({
            "Config": settings,
            "IntermediateCerts": self.active_root.intermediate_certs,
            "OlderRoots": self.older_roots,
        })
    }
}

fn vault_instructions(cluster_id: &str) -> String {
    format!(
        "weft's servers must first start with Consul's root_pki_path, another intermediate_pki_path and cluster_id = {cluster_id:?} in connect.ca_config"
    )
}
