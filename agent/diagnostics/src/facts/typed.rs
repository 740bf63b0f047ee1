//! Associates each endpoint with its response type from [`weft_api`].
//!
//! Every accessor returns a "skipped" verdict as the error if the response is unavailable or cannot be decoded.

use std::any::Any;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_api::acl::{
    AclAuthMethodOutline, AclAuthMethodRecord, AclBindingRuleRecord, AclPolicyRecord,
    AclTokenRecord,
};
use weft_api::agent::agent_self::AgentSelfResponse;
use weft_api::agent::containers::AgentContainersResponse;
use weft_api::agent::findings::{AgentFindingsResponse, ClusterFindingsResponse};
use weft_api::agent::history::AgentHistory;
use weft_api::agent::host::AgentHostResponse;
use weft_api::agent::members::GossipMemberEntry;
use weft_api::agent::metrics::AgentMetricsResponse;
use weft_api::agent::own_tokens::OwnTokenEntry;
use weft_api::agent::views::CachedViewEntry;
use weft_api::catalog::ServiceInstanceEntry;
use weft_api::changes::{ChangedInstanceRecord, RecentChangesResponse};
use weft_api::config_outline::ConfigEntryOutline;
use weft_api::health::{HealthCheckEntry, ServiceHealthEntry};
use weft_api::keyring::KeyringPoolEntry;
use weft_api::mesh::anomalies::AnomaliesResponse;
use weft_api::mesh::ca::{CaProviderResponse, MeshRootsResponse};
use weft_api::mesh::discovery_chain::DiscoveryChainSummary;
use weft_api::mesh::proxies::{AgentProxyEntry, ClusterProxiesResponse};
use weft_api::mesh::traffic::ClusterTrafficResponse;
use weft_api::namespaces::NamespaceDefinitionRecord;
use weft_api::operator::AutopilotStateResponse;
use weft_api::overview::CatalogOverviewResponse;
use weft_api::sessions::SessionEntry;
use weft_api::upgrade::UpgradeStatusResponse;

use super::CheckFacts;
use crate::namespaces::QualifyNames;
use crate::paths;
use crate::verdict::CheckVerdict;

/// A decoded response, or the verdict that skips the check.
type Fact<'a, T> = Result<&'a T, CheckVerdict>;

impl CheckFacts {
    pub(crate) fn agent(&self) -> Fact<'_, AgentSelfResponse> {
        self.object(paths::SELF)
    }

    pub(crate) fn members(&self) -> Fact<'_, [GossipMemberEntry]> {
        self.list(paths::MEMBERS)
    }

    pub(crate) fn metrics(&self) -> Fact<'_, AgentMetricsResponse> {
        self.object(paths::METRICS)
    }

    pub(crate) fn host(&self) -> Fact<'_, AgentHostResponse> {
        self.object(paths::HOST)
    }

    pub(crate) fn views(&self) -> Fact<'_, [CachedViewEntry]> {
        self.list(paths::VIEWS)
    }

    pub(crate) fn containers(&self) -> Fact<'_, AgentContainersResponse> {
        self.object(paths::CONTAINERS)
    }

    pub(crate) fn local_proxies(&self) -> Fact<'_, [AgentProxyEntry]> {
        self.list(paths::PROXIES)
    }

    pub(crate) fn own_tokens(&self) -> Fact<'_, [OwnTokenEntry]> {
        self.list(paths::OWN_TOKENS)
    }

    pub(crate) fn history(&self) -> Fact<'_, AgentHistory> {
        self.object(paths::HISTORY)
    }

    pub(crate) fn later_history(&self) -> Fact<'_, AgentHistory> {
        self.object(paths::LATER_HISTORY)
    }

    pub(crate) fn own_findings(&self) -> Fact<'_, AgentFindingsResponse> {
        self.object(paths::OWN_FINDINGS)
    }

    pub(crate) fn entries(&self) -> Fact<'_, [ConfigEntryOutline]> {
        self.list(paths::ENTRIES)
    }

    pub(crate) fn autopilot_state(&self) -> Fact<'_, AutopilotStateResponse> {
        self.object(paths::SERVERS)
    }

    pub(crate) fn upgrade_status(&self) -> Fact<'_, UpgradeStatusResponse> {
        self.object(paths::UPGRADE)
    }

    pub(crate) fn keyrings(&self) -> Fact<'_, [KeyringPoolEntry]> {
        self.list(paths::KEYRING)
    }

    pub(crate) fn mesh_roots(&self) -> Fact<'_, MeshRootsResponse> {
        self.object(paths::ROOTS)
    }

    pub(crate) fn ca_provider(&self) -> Fact<'_, CaProviderResponse> {
        self.object(paths::CA_PROVIDER)
    }

    pub(crate) fn auth_methods(&self) -> Fact<'_, [AclAuthMethodRecord]> {
        self.list(paths::AUTH_METHODS)
    }

    pub(crate) fn auth_method(&self, name: &str) -> Fact<'_, AclAuthMethodOutline> {
        self.object(&format!("{}{name}", paths::AUTH_METHOD))
    }

    pub(crate) fn binding_rules(&self) -> Fact<'_, [AclBindingRuleRecord]> {
        self.list(paths::BINDING_RULES)
    }

    pub(crate) fn policies(&self) -> Fact<'_, [AclPolicyRecord]> {
        self.list(paths::POLICIES)
    }

    pub(crate) fn policy(&self, id: &str) -> Fact<'_, AclPolicyRecord> {
        self.object(&format!("{}{id}", paths::POLICY))
    }

    pub(crate) fn acl_tokens(&self) -> Fact<'_, [AclTokenRecord]> {
        self.list(paths::ACL_TOKENS)
    }

    pub(crate) fn namespaces(&self) -> Fact<'_, [NamespaceDefinitionRecord]> {
        self.list(paths::NAMESPACES)
    }

    pub(crate) fn check_changes(&self) -> Fact<'_, RecentChangesResponse<HealthCheckEntry>> {
        self.object(paths::CHECK_CHANGES)
    }

    pub(crate) fn service_changes(&self) -> Fact<'_, RecentChangesResponse<ChangedInstanceRecord>> {
        self.object(paths::SERVICE_CHANGES)
    }

    pub(crate) fn instances(&self, service: &str) -> Fact<'_, [ServiceHealthEntry]> {
        self.list(&format!("{}{service}", paths::INSTANCES))
    }

    /// Returns the tags of the Compose services that have an instance without a scope, by service key.
    pub(crate) fn unscoped_services(&self) -> Fact<'_, BTreeMap<String, Vec<String>>> {
        self.object(paths::UNSCOPED_SERVICES)
    }

    pub(crate) fn sessions(&self) -> Fact<'_, [SessionEntry]> {
        self.list(paths::SESSIONS)
    }

    pub(crate) fn chain(&self, service: &str) -> Fact<'_, DiscoveryChainSummary> {
        self.object(&format!("{}{service}", paths::CHAIN))
    }

    pub(crate) fn traffic(&self) -> Fact<'_, ClusterTrafficResponse> {
        self.object(paths::TRAFFIC)
    }

    pub(crate) fn anomalies(&self) -> Fact<'_, AnomaliesResponse> {
        self.object(paths::ANOMALIES)
    }

    pub(crate) fn mesh_proxies(&self) -> Fact<'_, ClusterProxiesResponse> {
        self.object(paths::MESH_PROXIES)
    }

    pub(crate) fn cluster_findings(&self) -> Fact<'_, ClusterFindingsResponse> {
        self.object(paths::FINDINGS)
    }

    pub(crate) fn node_name(&self) -> Fact<'_, str> {
        Ok(&self.agent()?.config.node_name)
    }

    /// Returns the address of the Raft leader, or an empty string if no leader is known.
    pub(crate) fn leader(&self) -> Fact<'_, str> {
        self.decoded(paths::LEADER, decode::<String>)
            .map(String::as_str)
    }

    /// Returns the agent's service instances, keyed by ID.
    pub(crate) fn local_services(&self) -> Fact<'_, BTreeMap<String, ServiceInstanceEntry>> {
        self.decoded(paths::SERVICES, |json| decode(json).map(qualified))
    }

    /// Returns the agent's health checks, keyed by ID.
    pub(crate) fn local_checks(&self) -> Fact<'_, BTreeMap<String, HealthCheckEntry>> {
        self.decoded(paths::CHECKS, |json| decode(json).map(qualified))
    }

    pub(crate) fn later_local_checks(&self) -> Fact<'_, BTreeMap<String, HealthCheckEntry>> {
        self.decoded(paths::LATER_CHECKS, |json| decode(json).map(qualified))
    }

    pub(crate) fn critical_checks(&self) -> Fact<'_, [HealthCheckEntry]> {
        self.decoded(paths::CRITICAL_CHECKS, |json| decode(json).map(qualified))
            .map(Vec::as_slice)
    }

    pub(crate) fn overview(&self) -> Fact<'_, CatalogOverviewResponse> {
        self.decoded(paths::OVERVIEW, |json| decode_object(json).map(qualified))
    }

    pub(crate) fn later_overview(&self) -> Fact<'_, CatalogOverviewResponse> {
        self.decoded(paths::LATER_OVERVIEW, |json| {
            decode_object(json).map(qualified)
        })
    }

    /// Returns the config entries with all of their settings, for the parser in [`weft_catalog`].
    pub(crate) fn entry_documents(&self) -> Fact<'_, Value> {
        // Decode the entries first, so that a malformed response is not treated as an empty list.
        self.entries()?;
        Ok(self.response(paths::ENTRIES)?.json())
    }

    fn object<T: DeserializeOwned + Default + Any + Send + Sync>(&self, path: &str) -> Fact<'_, T> {
        self.decoded(path, decode_object)
    }

    fn list<T: DeserializeOwned + Any + Send + Sync>(&self, path: &str) -> Fact<'_, [T]> {
        self.decoded(path, decode).map(Vec::as_slice)
    }

    fn decoded<T: Any + Send + Sync>(
        &self,
        path: &str,
        decode: fn(&Value) -> Result<T, String>,
    ) -> Fact<'_, T> {
        self.response(path)?.decoded(decode).map_err(|error| {
            let error = format!("cannot read {path}: {error}");
            self.missing.lock().decode_error = Some(error.clone());
            CheckVerdict::Skipped(error)
        })
    }
}

fn decode<T: DeserializeOwned + Default>(json: &Value) -> Result<T, String> {
    weft_api::decode(json).map_err(|error| error.to_string())
}

/// Decodes a response that must be a JSON object. Without this test, `null` and `[]` would decode to a struct with only
/// default values, and the checks would pass.
fn decode_object<T: DeserializeOwned + Default>(json: &Value) -> Result<T, String> {
    if json.is_object() {
        decode(json)
    } else {
        Err("the response is not a JSON object".to_owned())
    }
}

fn qualified<T: QualifyNames>(mut response: T) -> T {
    response.qualify_names();
    response
}
