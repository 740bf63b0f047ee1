//! Names of the capacity limits reported by the `weft_limit_*` metrics and `weft check`.
//!
//! Each component enforces its own limits, and reports the maximum and the current usage when metrics are scraped.

/// A capacity limit for which usage is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CapacityLimit {
    AclTokens,
    AclPolicies,
    AclRoles,
    JoinTokens,
    RevokedMachines,
    MachineRecords,
    ConfigEntries,
    PreparedQueries,
    Namespaces,
    Peerings,
    ImportedServices,
    ImportedInstances,
    ImportedBytes,
    Members,
    Views,
    ViewBytes,
    ServerAgents,
    ServerViews,
    AddressConnections,
    LeavesPerMinute,
    GatewayConnections,
    ServerNames,
    VirtualAddresses,
}

impl CapacityLimit {
    pub const ALL: &[Self] = &[
        Self::AclTokens,
        Self::AclPolicies,
        Self::AclRoles,
        Self::JoinTokens,
        Self::RevokedMachines,
        Self::MachineRecords,
        Self::ConfigEntries,
        Self::PreparedQueries,
        Self::Namespaces,
        Self::Peerings,
        Self::ImportedServices,
        Self::ImportedInstances,
        Self::ImportedBytes,
        Self::Members,
        Self::Views,
        Self::ViewBytes,
        Self::ServerAgents,
        Self::ServerViews,
        Self::AddressConnections,
        Self::LeavesPerMinute,
        Self::GatewayConnections,
        Self::ServerNames,
        Self::VirtualAddresses,
    ];

    /// Returns the value for the `limit` metric label.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AclTokens => "acl_tokens",
            Self::AclPolicies => "acl_policies",
            Self::AclRoles => "acl_roles",
            Self::JoinTokens => "join_tokens",
            Self::RevokedMachines => "revoked_machines",
            Self::MachineRecords => "machine_records",
            Self::ConfigEntries => "config_entries",
            Self::PreparedQueries => "prepared_queries",
            Self::Namespaces => "namespaces",
            Self::Peerings => "peerings",
            Self::ImportedServices => "imported_services",
            Self::ImportedInstances => "imported_instances",
            Self::ImportedBytes => "imported_bytes",
            Self::Members => "members",
            Self::Views => "views",
            Self::ViewBytes => "view_bytes",
            Self::ServerAgents => "server_agents",
            Self::ServerViews => "server_views",
            Self::AddressConnections => "address_connections",
            Self::LeavesPerMinute => "leaves_per_minute",
            Self::GatewayConnections => "gateway_connections",
            Self::ServerNames => "server_names",
            Self::VirtualAddresses => "virtual_addresses",
        }
    }

    #[must_use]
    pub const fn usage(self, used: usize, max: usize) -> LimitUsage {
        LimitUsage {
            limit: self,
            subject: String::new(),
            used,
            max,
        }
    }
}

/// Current usage of a capacity limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitUsage {
    pub limit: CapacityLimit,
    /// Name of the peer or proxy for per-peer and per-proxy limits. Empty for other limits.
    pub subject: String,
    pub used: usize,
    pub max: usize,
}

impl LimitUsage {
    /// Sets the peer or proxy that this usage applies to.
    #[must_use]
    pub fn of(self, subject: &str) -> Self {
        Self {
            subject: subject.to_owned(),
            ..self
        }
    }
}
