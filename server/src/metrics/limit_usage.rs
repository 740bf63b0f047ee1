//! Usage of the server's capacity limits, computed when the metrics are scraped.

use weft_catalog::config_entry::CONFIG_ENTRIES_MAX;
use weft_catalog::machine::MACHINE_RECORDS_MAX;
use weft_catalog::prepared_query::QUERIES_MAX;
use weft_catalog::{
    ACL_POLICIES_MAX, ACL_ROLES_MAX, ACL_TOKENS_MAX, CatalogState, JOIN_TOKENS_MAX, NAMESPACES_MAX,
    PEERINGS_MAX, REVOKED_NODES_MAX, ReadTrace,
};
use weft_cluster::{CapacityLimit, LimitUsage};

/// Returns the usage of each capacity limit of the replicated state.
pub(crate) fn of_state(state: &CatalogState) -> Vec<LimitUsage> {
    let counts = state.counts();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    vec![
        CapacityLimit::AclTokens.usage(counts.acl_tokens, ACL_TOKENS_MAX),
        CapacityLimit::AclPolicies.usage(counts.acl_policies, ACL_POLICIES_MAX),
        CapacityLimit::AclRoles.usage(counts.acl_roles, ACL_ROLES_MAX),
        CapacityLimit::JoinTokens.usage(state.open_join_tokens(), JOIN_TOKENS_MAX),
        CapacityLimit::RevokedMachines.usage(reader.revoked_nodes().rows.len(), REVOKED_NODES_MAX),
        CapacityLimit::MachineRecords.usage(state.machine_records(), MACHINE_RECORDS_MAX),
        CapacityLimit::ConfigEntries.usage(counts.config_entries, CONFIG_ENTRIES_MAX),
        CapacityLimit::PreparedQueries.usage(counts.prepared_queries, QUERIES_MAX),
        CapacityLimit::Namespaces.usage(counts.namespaces, NAMESPACES_MAX),
        CapacityLimit::Peerings.usage(counts.peerings, PEERINGS_MAX),
    ]
}
