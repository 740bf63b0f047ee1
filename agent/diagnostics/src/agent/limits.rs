//! Checks the usage of all limits that the agent reports in the `weft_limit_used` metric.

use weft_cluster::CapacityLimit;

use crate::diagnostic_check::DiagnosticCheck;
use crate::facts::{AgentCheck, CheckFacts};
use crate::text::rounded_size;
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_no_problems};

/// Usage of a limit, in percent, that triggers a warning.
pub(super) const USED_MAX_PERCENT: f64 = 80.0;

pub(crate) const CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "agent.limits",
    condition: "less than 80 % of each limit is in use; the leader also reports cluster-wide limits",
    hint: "raise the limit, or remove what is no longer needed; see \"Limits\" in the guide",
    evaluate: nearly_reached,
}];

fn nearly_reached(facts: &CheckFacts) -> CheckResult {
    // Skip the check on older agents that do not export this metric.
    facts.metric("weft_limit_used")?;
    let problems = facts.gauges("weft_limit_used")?.filter_map(|gauge| {
        let used = gauge.value?;
        let max = facts
            .metric_with_labels("weft_limit_max", |other| other.labels == gauge.labels)
            .ok()?;
        let name = gauge.label("limit")?;
        let subject = gauge.label("subject").unwrap_or_default();
        (max > 0.0 && used * 100.0 >= max * USED_MAX_PERCENT)
            .then(|| problem(name, subject, used, max))
    });
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

fn problem(name: &str, subject: &str, used: f64, max: f64) -> CheckProblem {
    // A newer agent may report limits that this version does not recognize.
    let limit = CapacityLimit::ALL
        .iter()
        .copied()
        .find(|limit| limit.name() == name);
    let amount = |value: f64| {
        if name.ends_with("_bytes") {
            rounded_size(value)
        } else {
            value.to_string()
        }
    };
    let what = limit.map(description);
    let what = format!("{} {subject}", what.unwrap_or(name));
    let percent = (used * 100.0 / max).floor();
    let text = format!(
        "{percent} % of the limit on {} is in use: {} of {}",
        what.trim_end(),
        amount(used),
        amount(max)
    );
    CheckProblem::new(text).with_remedy(limit.map_or("", remedy))
}

/// Returns a human-readable description of the limited resource. The caller appends the name of the peer or proxy.
const fn description(limit: CapacityLimit) -> &'static str {
    match limit {
        CapacityLimit::AclTokens => "ACL tokens",
        CapacityLimit::AclPolicies => "ACL policies",
        CapacityLimit::AclRoles => "ACL roles",
        CapacityLimit::JoinTokens => "open join tokens",
        CapacityLimit::RevokedMachines => "revoked machines",
        CapacityLimit::MachineRecords => "records of machines",
        CapacityLimit::ConfigEntries => "config entries",
        CapacityLimit::PreparedQueries => "prepared queries",
        CapacityLimit::Namespaces => "namespaces",
        CapacityLimit::Peerings => "peerings",
        CapacityLimit::ImportedServices => "services imported from the peer",
        CapacityLimit::ImportedInstances => "instances imported from the peer",
        CapacityLimit::ImportedBytes => "the size of the import from the peer",
        CapacityLimit::Members => "live members of the gossip pool",
        CapacityLimit::Views => "the agent's views",
        CapacityLimit::ViewBytes => "the size of the agent's views",
        CapacityLimit::ServerAgents => "agents whose views the server updates",
        CapacityLimit::ServerViews => "views that the server updates",
        CapacityLimit::AddressConnections => "connections from one address to the server",
        CapacityLimit::LeavesPerMinute => "leaf certificates signed in a minute",
        CapacityLimit::GatewayConnections => "connections through the mesh gateway",
        CapacityLimit::ServerNames => "services called through the mesh gateway",
        CapacityLimit::VirtualAddresses => "addresses called through the proxy",
    }
}

const fn remedy(limit: CapacityLimit) -> &'static str {
    match limit {
        CapacityLimit::AclTokens => {
            "find unused tokens with weft acl token list and delete them; shorten MaxTokenTTL of the auth methods"
        }
        CapacityLimit::AclPolicies => {
            "see weft acl policy list; node and service identities need no policy"
        }
        CapacityLimit::AclRoles => "find unused roles with weft acl role list and delete them",
        CapacityLimit::JoinTokens => {
            "see weft join-token list, and revoke unused tokens; a group of machines needs only one"
        }
        CapacityLimit::RevokedMachines => {
            "see weft revoke -list; undo the revocation of machines whose certificates expired more than 90 days ago, and revoke only machines that are lost or stolen"
        }
        CapacityLimit::MachineRecords => {
            "a machine's record is kept for 120 days if its name was reused or its token was changed: give machines unique names, and set their services in the join token"
        }
        CapacityLimit::ConfigEntries => {
            "delete the entries of services that no longer exist; move common settings to proxy-defaults"
        }
        CapacityLimit::PreparedQueries => {
            "delete unused queries, which /v1/query lists; one template can replace a query for each service"
        }
        CapacityLimit::Namespaces => {
            "find unused namespaces with weft namespace list and delete them"
        }
        CapacityLimit::Peerings => "find unused peerings with weft peering list and delete them",
        CapacityLimit::ImportedServices
        | CapacityLimit::ImportedInstances
        | CapacityLimit::ImportedBytes => {
            "export fewer services in the other cluster; weft services imported-services lists them"
        }
        CapacityLimit::Members => "split the fleet into several datacenters",
        CapacityLimit::Views => {
            "raise views.max on this agent, and above 8192 also views.server_per_agent on the servers"
        }
        CapacityLimit::ViewBytes => {
            "raise views.max_bytes on this agent; weft views lists the views"
        }
        CapacityLimit::ServerAgents => {
            "raise views.server_agents on the servers, or add read replicas"
        }
        CapacityLimit::ServerViews => "raise views.server_max on the servers",
        CapacityLimit::AddressConnections => {
            "many agents share an address, as behind NAT: raise limits.rpc_max_conns_per_client on the servers, then run weft reload"
        }
        CapacityLimit::LeavesPerMinute => "raise CSRMaxPerSecond with weft connect ca set-config",
        CapacityLimit::GatewayConnections => "run more instances of the mesh gateway",
        CapacityLimit::ServerNames => {
            "restrict the gateway's port to other clusters; a service stops counting after 10 minutes without a call"
        }
        CapacityLimit::VirtualAddresses => {
            "declare the services that must stay reachable as upstreams of the proxy"
        }
    }
}
