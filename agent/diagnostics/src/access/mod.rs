//! Diagnostic checks for access control: tokens, permissions and the audit log.

pub(crate) mod namespaces;

use std::net::SocketAddr;
use std::time::Duration;

use weft_api::agent::agent_self::EffectiveAgentSettings;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY};

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

/// Tokens that expire within this period are reported.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(1);
/// Minimum number of denied requests per minute that triggers a warning. Occasional denials are normal.
const REFUSED_MIN: u64 = 10;

/// Checks for cluster-wide tokens and ACL settings.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "acl.default_policy",
        condition: "requests without a permission are denied",
        hint: "weft acl report lists the requests that need a permission; then set acl.default_policy = \"deny\"",
        evaluate: default_policy,
    },
    DiagnosticCheck {
        id: "acl.anonymous",
        condition: "the anonymous token has no management permissions",
        hint: "remove the policy global-management from the anonymous token: weft acl token update -accessor-id=anonymous",
        evaluate: anonymous,
    },
    DiagnosticCheck {
        id: "acl.expiring_tokens",
        condition: "no token expires within an hour",
        hint: "create a new token for the program that uses it: weft acl token create",
        evaluate: expiring_tokens,
    },
    DiagnosticCheck {
        id: "acl.login_keys",
        condition: "auth methods fetch their issuers' keys over TLS",
        hint: "an attacker who forges the response can log in: enable TLS at the issuer, or put its keys into JWTValidationPubKeys",
        evaluate: login_keys,
    },
];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "acl.open_api",
        condition: "programs on other machines need a token or a certificate",
        hint: "enable ACLs (see \"Turn on ACLs\" in the guide), or set tls.https.verify_incoming",
        evaluate: open_api,
    },
    DiagnosticCheck {
        id: "acl.unknown_tokens",
        condition: "the agent's clients use valid tokens",
        hint: "find the client in the log (acl.*): its token was deleted, has expired, or belongs to another cluster",
        evaluate: |facts| {
            let name = "weft_acl_resolve_refused_total";
            refusals(facts, name, "because of invalid tokens, the agent refused")
        },
    },
    DiagnosticCheck {
        id: "acl.denied",
        condition: "the agent's clients have the permissions that they need",
        hint: "find the client in the log, and its missing permission with weft acl why",
        evaluate: |facts| {
            let name = "weft_acl_denied_total";
            refusals(
                facts,
                name,
                "because of missing permissions, the agent denied",
            )
        },
    },
    DiagnosticCheck {
        id: "acl.audit_log",
        condition: "the audit log is complete",
        hint: "the disk of the audit log is full or too slow; see \"When the disk is full\" in the guide's page about the audit log",
        evaluate: audit_log,
    },
];

/// Returns the agent's effective settings, or skips the check if ACLs are disabled.
fn require_acls(facts: &CheckFacts) -> Result<&EffectiveAgentSettings, CheckVerdict> {
    let config = &facts.agent()?.debug_config;
    if config.acls_enabled {
        Ok(config)
    } else {
        Err(CheckVerdict::skipped("ACLs are not enabled"))
    }
}

fn default_policy(facts: &CheckFacts) -> CheckResult {
    let policy = &require_acls(facts)?.acl_resolver.default_policy;
    Ok(if policy == "allow" {
        CheckVerdict::warning("the default ACL policy allows every request that no rule denies")
    } else {
        CheckVerdict::passed()
    })
}

fn anonymous(facts: &CheckFacts) -> CheckResult {
    require_acls(facts)?;
    let tokens = facts.acl_tokens()?.iter();
    let mut anonymous = tokens.filter(|token| token.accessor_id == ANONYMOUS_ACCESSOR);
    let manages = anonymous.any(|token| {
        let mut policies = token.grants.policies.iter();
        policies.any(|policy| policy.id == MANAGEMENT_POLICY)
    });
    Ok(if manages {
        CheckVerdict::warning("requests without a token have full access")
    } else {
        CheckVerdict::passed()
    })
}

fn login_keys(facts: &CheckFacts) -> CheckResult {
    require_acls(facts)?;
    let methods = facts
        .auth_methods()?
        .iter()
        .filter(|method| method.method_type == "jwt");
    // Collect before using `?`, so that all auth methods are requested concurrently.
    let methods: Vec<_> = methods
        .map(|method| facts.auth_method(&method.name))
        .collect();
    let mut open = Vec::new();
    for method in methods {
        let method = method?;
        let url = &method.config.key_set_url;
        let is_local = ["127.", "localhost", "[::1]"]
            .iter()
            .any(|host| url.starts_with(&format!("http://{host}")));
        if url.starts_with("http://") && !is_local {
            open.push(format!("{} gets its keys from {url}", method.name));
        }
    }
    pass_if_empty(open, CheckVerdict::Warning)
}

/// Warns about tokens that expire soon. Login tokens are ignored, because they are expected to expire and their owners
/// log in again.
fn expiring_tokens(facts: &CheckFacts) -> CheckResult {
    require_acls(facts)?;
    let soon = facts.time_after(EXPIRY_WARNING_PERIOD);
    let tokens = facts.acl_tokens()?.iter();
    let own = tokens.filter(|token| token.auth_method.is_empty());
    let ending = own.filter_map(|token| {
        let end = Some(&token.expiration_time).filter(|end| !end.is_empty() && **end < soon)?;
        let accessor = &token.accessor_id;
        Some(match token.description.as_str() {
            "" => format!("the token {accessor} expires {end}"),
            name => format!("the token {accessor} ({name}) expires {end}"),
        })
    });
    pass_if_empty(ending.collect(), CheckVerdict::Warning)
}

/// Warns about non-loopback HTTPS listeners that accept unauthenticated clients. Plaintext listeners are covered by the
/// `agent.exposed` check.
fn open_api(facts: &CheckFacts) -> CheckResult {
    let config = &facts.agent()?.debug_config;
    let is_protected = config.acls_enabled || config.tls.https.verify_incoming;
    let open = config.https_addresses.iter().filter_map(|listener| {
        let address = listener.strip_prefix("tcp://")?;
        let ip = address.parse::<SocketAddr>().ok()?.ip().to_canonical();
        (!is_protected && !ip.is_loopback())
            .then(|| format!("every program that reaches {address} has full access to the API"))
    });
    pass_if_empty(open.collect(), CheckVerdict::Warning)
}

/// Warns if the counter `name` shows a sustained rate of denied requests.
fn refusals(facts: &CheckFacts, name: &str, start: &str) -> CheckResult {
    require_acls(facts)?;
    let refused = facts
        .events(name)?
        .only_if(|refused| refused.is_sustained() && refused.count() >= REFUSED_MIN)?;
    Ok(refused.warn(start, "request"))
}

fn audit_log(facts: &CheckFacts) -> CheckResult {
    let name = "weft_audit_dropped_total";
    Ok(facts
        .events_if_counted(name)?
        .warn("the audit log lost", "event"))
}
