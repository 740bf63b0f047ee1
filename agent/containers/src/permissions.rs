//! Explains how to obtain a permission that one of the agent's tokens lacks.

use serde::Deserialize;
use weft_base::ShellCommand;
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName};

use crate::api::AgentHttpApi;

const DOCKER_HOST_TEMPLATE: &str = "builtin/docker-host";

/// The response of `/v1/acl/token/self`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct OwnToken {
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    node_identities: Option<Vec<OwnNodeIdentity>>,
    templated_policies: Option<Vec<OwnTemplatedPolicy>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OwnNodeIdentity {
    node_name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OwnTemplatedPolicy {
    template_name: String,
}

impl OwnToken {
    /// Reads the token of `api`. Returns an empty token if there is none, or if the servers do not respond.
    pub(crate) async fn read(api: &dyn AgentHttpApi) -> Self {
        let token = api.read("/v1/acl/token/self").await.unwrap_or_default();
        serde_json::from_value(token).unwrap_or_default()
    }

    /// Returns the node name if this is the token of a Docker host (ADR 76).
    pub(crate) fn docker_host(&self) -> Option<&str> {
        let mut templates = self.templated_policies.iter().flatten();
        let identity = self.node_identities.as_ref()?.first()?;
        templates
            .any(|one| one.template_name == DOCKER_HOST_TEMPLATE)
            .then_some(&identity.node_name)
    }

    /// Describes how this token for containers obtains the permission to register `service`.
    pub(crate) fn registration_problem(&self, service: ServiceName<'_>) -> String {
        let Some(node) = self.docker_host() else {
            return format!(
                "the token for containers may not register {}: set docker.token to a token with this permission, or on a machine that has joined with a join token, run weft machine services -add",
                service.key()
            );
        };
        let (namespace, cause) = if service.is_in_default() {
            let cause = "shared services and containers without a project are in default";
            (DEFAULT_NAMESPACE, cause)
        } else {
            let cause = "rename the project if it is unrelated to the namespace's services";
            (service.namespace(), cause)
        };
        let grant = ShellCommand::new("weft namespace grant").flag("node", node);
        format!(
            "the namespace {namespace} is not granted to this host ({cause}); to grant it, run: {}",
            grant.arg(namespace)
        )
    }

    /// Describes how this DNS token obtains the permission to read `namespace`.
    pub(crate) fn dns_problem(&self, namespace: &str) -> String {
        let remedy = match self.accessor_id.as_str() {
            "" => "set acl.tokens.dns to a token with the templated policies \
                   builtin/dns and builtin/read-all-namespaces"
                .to_owned(),
            id => format!(
                "to allow that for all projects, run: {} \
                 -append-templated-policy=builtin/read-all-namespaces",
                ShellCommand::new("weft acl token update").flag("accessor-id", id)
            ),
        };
        format!(
            "the agent's DNS token may not read the namespace {namespace}, so containers do not find its services on other hosts; {remedy}"
        )
    }
}
