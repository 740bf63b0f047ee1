//! Diagnostic checks for the tokens that the agent uses, including the tokens that registered its services.

use std::time::Duration;

use weft_api::agent::own_tokens::OwnTokenEntry;
use weft_base::ShellCommand;

use crate::diagnostic_check::DiagnosticCheck;
use crate::facts::{AgentCheck, CheckFacts};
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict, fail_if_marked};

/// Tokens in use are reported if they expire within this period.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(24);

pub(crate) const CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "acl.own_tokens",
    condition: "the tokens of the agent and its services exist, have the required permissions, and do not expire within a day",
    hint: "create another token, and set it with weft acl set-agent-token",
    evaluate: own_tokens,
}];

fn own_tokens(facts: &CheckFacts) -> CheckResult {
    let tokens = facts.own_tokens();
    let node = facts.node_name();
    let tokens = tokens?;
    let node = node?;
    if tokens.is_empty() {
        return Err(CheckVerdict::skipped("ACLs are not enabled"));
    }
    let soon = facts.time_after(EXPIRY_WARNING_PERIOD);
    fail_if_marked(tokens.iter().filter_map(|token| {
        let expires = token
            .expiration_time
            .as_deref()
            .filter(|end| *end < soon.as_str());
        let (is_failure, fault) = match (token.state.as_str(), expires) {
            ("gone", _) => (true, "no longer exists".to_owned()),
            // Insufficient permissions of the `dns` token are reported by the `dns.answers` check.
            ("insufficient", _) if token.usage != "dns" => {
                (true, "lacks the required permission".to_owned())
            }
            (_, Some(end)) => (false, format!("expires {end}")),
            _ => return None,
        };
        Some((is_failure, problem(token, node, &fault)))
    }))
}

/// Builds the problem for one of the agent's tokens. The remedy is a command that replaces the token.
pub(crate) fn problem(token: &OwnTokenEntry, node: &str, fault: &str) -> CheckProblem {
    let usage = &token.usage;
    let service = &token.service;
    let replace = |grants: &str| {
        format!(
            "weft acl token create {grants} | sed -n 's/^SecretID: *//p' | weft acl set-agent-token {usage} -"
        )
    };
    let (subject, remedy) = match usage.as_str() {
        "service" => {
            let text = format!("the token that registered {service} {fault}");
            let remedy = ShellCommand::new("weft acl token create")
                .flag("for-service", service)
                .comment("then register the service with this token");
            return CheckProblem::new(text)
                .with_remedy(remedy)
                .about("service", service);
        }
        "agent" => (
            "the token that this agent uses to register its node".to_owned(),
            replace(
                ShellCommand::new("")
                    .flag("for-node", node)
                    .to_string()
                    .trim_start(),
            ),
        ),
        "dns" => (
            "the token that this agent uses for DNS queries".to_owned(),
            replace("-templated-policy=builtin/dns"),
        ),
        other => (
            format!("this agent's token acl.tokens.{other}"),
            String::new(),
        ),
    };
    CheckProblem::new(format!("{subject} {fault}"))
        .with_remedy(remedy)
        .about("node", node)
}
