//! Settings for the proxies, containers and pods on the agent's host.

use std::path::PathBuf;

use weft_identity::Secret;

/// Settings for running the built-in proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfig {
    /// Run the proxies as threads of the agent instead of in a separate process. They then stop with the agent.
    pub in_process: bool,
    /// User name or id of the separate process, if the agent runs as root.
    pub user: Option<String>,
    /// Control socket of an externally managed `weft proxy run -socket` process. If set, the agent does not start a
    /// proxy process.
    pub socket: Option<PathBuf>,
}

/// Settings for registering containers as services (`docker`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerConfig {
    /// Socket of the container engine. If `None`, falls back to `DOCKER_HOST` and then to Docker's default socket.
    pub socket: Option<PathBuf>,
    /// Socket of `weft capture`. If `None`, the default path is used.
    pub capture_socket: Option<PathBuf>,
    /// Whether each Compose project is a namespace.
    pub namespaces: bool,
    /// Scope of the Compose services that have no `weft.scope` label. If `None`, calls to a stopped container fail over
    /// to other hosts, as in earlier releases.
    pub service_scope: Option<weft_proto::service_scope::ServiceScope>,
    /// ACL token used to register containers and to write the configuration declared in their labels. If `None`, the
    /// token for services in configuration files is used.
    pub token: Option<Secret<String>>,
    /// ACME settings for the automatic gateway. If `None`, the operator must provide a gateway for container routes.
    pub acme: Option<DockerAcmeConfig>,
}

/// ACME settings for the certificates of container routes (`docker.acme_*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerAcmeConfig {
    pub email: String,
    /// URL of the ACME directory. If empty, Let's Encrypt is used.
    pub directory: String,
    /// Path, on the servers, of the CA certificates used to verify the ACME directory. If empty, the system roots are
    /// used.
    pub ca_file: String,
}

/// Settings for managing the pods on this Kubernetes node (`kubernetes`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesNodeConfig {
    /// Name of the Kubernetes cluster.
    pub cluster: String,
    /// Token used to read the pods and to request their certificates.
    pub token: Secret<String>,
}
