//! Loads the address and credentials of a Kubernetes API server from a kubeconfig file or the pod's service account.
//!
//! See "Organizing Cluster Access Using kubeconfig Files" and "Accessing the Kubernetes API from a Pod" in the
//! Kubernetes docs.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use weft_config::cloud_join::CloudJoinQuery;
use weft_identity::Secret;
use weft_outbound::ClientIdentity;
use yaml_rust2::{Yaml, YamlLoader};

use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};
use crate::http_client::CloudHttpClient;

/// Address of a Kubernetes API server, with the TLS settings and credentials needed to connect to it.
pub(crate) struct KubernetesAccess {
    /// Base URL, without a trailing slash.
    pub(crate) server: String,
    pub(crate) client: CloudHttpClient,
    pub(crate) token: Option<Secret<String>>,
}

impl KubernetesAccess {
    /// Loads the first available configuration, trying in order: the `kubeconfig` parameter, `KUBECONFIG`,
    /// `~/.kube/config`, and the pod's service account.
    pub(crate) fn find(
        context: &DiscoveryContext,
        query: &CloudJoinQuery,
    ) -> Result<Self, DiscoveryError> {
        if let Some(path) = query.get("kubeconfig") {
            return Self::from_kubeconfig(context, Path::new(path));
        }
        // As with kubectl, `KUBECONFIG` may list several files. weft uses only the first.
        let listed = context.variable(&["KUBECONFIG"]);
        let listed = listed.and_then(|paths| paths.split(':').find(|path| !path.is_empty()));
        if let Some(path) = listed {
            return Self::from_kubeconfig(context, Path::new(path));
        }
        match context.in_home(".kube/config").filter(|path| path.exists()) {
            Some(path) => Self::from_kubeconfig(context, &path),
            None => Self::from_service_account(context),
        }
    }

    fn from_service_account(context: &DiscoveryContext) -> Result<Self, DiscoveryError> {
        let host = context.variable(&["KUBERNETES_SERVICE_HOST"]);
        let port = context.variable(&["KUBERNETES_SERVICE_PORT"]);
        let Some((host, port)) = host.zip(port) else {
            return Err(DiscoveryError::NoCredentials {
                provider: "k8s",
                remedy: "set kubeconfig=PATH; this process does not run in a pod".to_owned(),
            });
        };
        let directory = &context.endpoints.kubernetes_service_account;
        let ca = directory.join("ca.crt");
        let token = read_file(&directory.join("token"))?;
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        };
        Ok(Self {
            server: format!("https://{host}:{port}"),
            client: CloudHttpClient::with_tls(roots(&ca, &read_file(&ca)?)?, None)?,
            token: Some(token.trim().to_owned().into()),
        })
    }

    /// Loads the current context from a kubeconfig file.
    fn from_kubeconfig(
        discovery_context: &DiscoveryContext,
        path: &Path,
    ) -> Result<Self, DiscoveryError> {
        let documents = YamlLoader::load_from_str(&read_file(path)?);
        let documents = documents.map_err(|error| DiscoveryError::file(path, error))?;
        let config = documents.first().unwrap_or(&Yaml::BadValue);
        let file = KubeconfigFile { path, config };
        let context = file.named("contexts", "context", config["current-context"].as_str())?;
        let cluster = file.named("clusters", "cluster", context["cluster"].as_str())?;
        let user = file.named("users", "user", context["user"].as_str())?;
        let Some(server) = cluster["server"].as_str() else {
            return Err(DiscoveryError::file(path, "the cluster has no server"));
        };
        if cluster["insecure-skip-tls-verify"].as_bool() == Some(true) {
            let cause = "insecure-skip-tls-verify is not supported; set certificate-authority";
            return Err(DiscoveryError::file(path, cause));
        }
        let token = match user["token"].as_str() {
            Some(token) => Some(token.to_owned()),
            None => file.referenced(user, "tokenFile")?,
        };
        let identity = file.identity(user)?;
        // Fail only if the credentials would come from an `exec` plugin. A user with no credentials is fine, because
        // the API server may allow anonymous requests.
        if token.is_none() && identity.is_none() && !user["exec"].is_badvalue() {
            let cause = "the user's credentials come from a command (exec), which weft does not run; use the token of \
                         a service account that may list pods";
            return Err(DiscoveryError::file(path, cause));
        }
        let mut client = match file.data(cluster, "certificate-authority")? {
            Some(ca) => CloudHttpClient::with_tls(roots(path, &ca)?, identity)?,
            None if identity.is_none() => CloudHttpClient::for_api(discovery_context)?,
            None => {
                let cause = "a client certificate needs the cluster's certificate-authority";
                return Err(DiscoveryError::file(path, cause));
            }
        };
        client.server_name = cluster["tls-server-name"].as_str().map(str::to_owned);
        Ok(Self {
            server: server.trim_end_matches('/').to_owned(),
            client,
            token: token.map(|token| token.trim().to_owned().into()),
        })
    }
}

struct KubeconfigFile<'a> {
    path: &'a Path,
    config: &'a Yaml,
}

impl<'a> KubeconfigFile<'a> {
    /// Returns the entry called `name` in the top-level `list`.
    fn named(
        &self,
        list: &str,
        kind: &str,
        name: Option<&str>,
    ) -> Result<&'a Yaml, DiscoveryError> {
        let name = name.unwrap_or_default();
        let mut entries = self.config[list].as_vec().into_iter().flatten();
        let entry = entries.find(|entry| entry["name"].as_str() == Some(name));
        entry.map(|entry| &entry[kind]).ok_or_else(|| {
            DiscoveryError::file(self.path, format!("there is no {kind} named {name:?}"))
        })
    }

    /// Reads the file at the path stored under `key`. Relative paths are resolved against the kubeconfig file's
    /// directory.
    fn referenced(&self, section: &Yaml, key: &str) -> Result<Option<String>, DiscoveryError> {
        let directory = self.path.parent().unwrap_or(Path::new(""));
        let path = section[key].as_str().map(|path| directory.join(path));
        path.map(|path| read_file(&path)).transpose()
    }

    /// Reads PEM data, either inline from the base64 field `KEY-data` or from the file referenced by `KEY`.
    fn data(&self, section: &Yaml, key: &str) -> Result<Option<String>, DiscoveryError> {
        let inline = format!("{key}-data");
        if let Some(encoded) = section[inline.as_str()].as_str() {
            let decoded = STANDARD.decode(encoded.trim()).ok();
            let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
            let invalid = || DiscoveryError::file(self.path, format!("{inline} is not base64"));
            return text.ok_or_else(invalid).map(Some);
        }
        self.referenced(section, key)
    }

    fn identity(&self, user: &Yaml) -> Result<Option<ClientIdentity>, DiscoveryError> {
        let chain = self.data(user, "client-certificate")?;
        let key = self.data(user, "client-key")?;
        let Some((chain, key)) = chain.zip(key) else {
            return Ok(None);
        };
        let failed = |error: rustls::pki_types::pem::Error| {
            DiscoveryError::file(self.path, format!("client certificate: {error}"))
        };
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(failed)?;
        Ok(Some((chain, key)))
    }
}

fn roots(path: &Path, pem: &str) -> Result<RootCertStore, DiscoveryError> {
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
    roots.add_parsable_certificates(certificates.filter_map(Result::ok));
    if roots.is_empty() {
        return Err(DiscoveryError::file(path, "it has no CA certificate"));
    }
    Ok(roots)
}
