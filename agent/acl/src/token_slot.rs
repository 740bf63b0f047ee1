//! The slots of `acl.tokens`: the purposes for which an agent uses a token.

/// The purpose for which the agent uses a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSlot {
    /// Used for requests that carry no token.
    Default,
    /// Used for the agent's internal requests, such as node registration. Falls back to the default token.
    Agent,
    /// Grants access to this agent when the servers are unreachable.
    AgentRecovery,
    /// Used to register services and checks from configuration files. Falls back to the default token.
    ConfigFileServiceRegistration,
    /// Used for replication from the primary datacenter.
    Replication,
    /// Used for DNS queries. Falls back to the default token.
    Dns,
}

impl TokenSlot {
    /// All slots, in the order of their discriminants.
    pub(crate) const ALL: [Self; 6] = [
        Self::Default,
        Self::Agent,
        Self::AgentRecovery,
        Self::ConfigFileServiceRegistration,
        Self::Replication,
        Self::Dns,
    ];

    /// Parses the `NAME` in `/v1/agent/token/NAME`. Also accepts Consul's legacy names.
    #[must_use]
    pub fn from_path(name: &str) -> Option<Self> {
        Some(match name {
            "default" | "acl_token" => Self::Default,
            "agent" | "acl_agent_token" => Self::Agent,
            "agent_recovery" | "agent_master" | "acl_agent_master_token" => Self::AgentRecovery,
            "config_file_service_registration" => Self::ConfigFileServiceRegistration,
            "replication" | "acl_replication_token" => Self::Replication,
            "dns" | "dns_token" => Self::Dns,
            _ => return None,
        })
    }

    /// Returns the key of this slot in `acl.tokens` and in the tokens file.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Agent => "agent",
            Self::AgentRecovery => "agent_recovery",
            Self::ConfigFileServiceRegistration => "config_file_service_registration",
            Self::Replication => "replication",
            Self::Dns => "dns",
        }
    }

    pub(crate) const fn falls_back_to_default(self) -> bool {
        matches!(
            self,
            Self::Agent | Self::ConfigFileServiceRegistration | Self::Dns
        )
    }
}
