//! Diagnostic checks for the agent's DNS server.

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, CheckScope};
use super::local_test::LocalTest;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

/// Minimum number of failed queries that triggers a warning.
const FAILURES_MIN: u64 = 10;
/// Percentage of failed queries above which a warning is reported.
const FAILURES_MAX_PERCENT: u64 = 5;

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "dns.answers",
        condition: "the agent answers DNS queries",
        hint: "check ports.dns and client_addr; weft monitor shows errors",
        evaluate: answers,
    },
    DiagnosticCheck {
        id: "dns.recursors",
        condition: "the recursors respond",
        hint: "correct recursors in the configuration, or open port 53 to them for UDP and TCP",
        evaluate: recursors,
    },
    DiagnosticCheck {
        id: "dns.failures",
        condition: "the agent answers most DNS queries",
        hint: "weft monitor -log-level=debug shows the reason of each failure (dns.*)",
        evaluate: failures,
    },
    DiagnosticCheck {
        id: "dns.connections",
        condition: "DNS clients stay within the limit of TCP connections",
        hint: "find the client with ss -tnp; see \"Limits\" in the guide",
        evaluate: |facts| {
            let events = facts.events("weft_dns_refused_connections_total")?;
            events.warn_by("reason", "the agent refused", "DNS connection")
        },
    },
    DiagnosticCheck {
        id: "dns.resolver",
        condition: "the machine's resolver still forwards to the agent",
        hint: "check /etc/resolv.conf, and the forwarding rule of systemd-resolved, dnsmasq or unbound; see \"Resolve names by DNS\" in the guide. If you removed the rule on purpose, restart the agent",
        evaluate: resolver,
    },
];

/// Returns the address of the agent's DNS server and the DNS name of the agent's node.
fn local_dns_server(facts: &CheckFacts) -> Result<(String, String), CheckVerdict> {
    let config = &facts.agent()?.debug_config;
    let node = &config.node_name;
    let domain = &config.dns_domain;
    let mut datagrams = config
        .dns_addresses
        .iter()
        .filter_map(|at| at.strip_prefix("udp://"));
    let server = datagrams.next();
    let server = server.ok_or_else(|| CheckVerdict::skipped("the agent has no DNS"))?;
    Ok((server.to_owned(), format!("{node}.node.{domain}")))
}

fn answers(facts: &CheckFacts) -> CheckResult {
    let (server, name) = local_dns_server(facts)?;
    let tokens = facts.own_tokens().unwrap_or_default();
    if let Some(token) = tokens.iter().find(|token| token.usage == "dns") {
        if token.state == "gone" {
            return Err(CheckVerdict::skipped("its token does not exist"));
        }
        if token.state == "insufficient" {
            let node = facts.node_name()?;
            let fault = "cannot read services or nodes, so every name gets NXDOMAIN: acl.tokens.dns is not set, or lacks rules";
            return Ok(CheckVerdict::Failed(vec![crate::own_tokens::problem(
                token, node, fault,
            )]));
        }
    }
    let Err(why) = facts.test(LocalTest::DnsQuery { server, name })? else {
        return Ok(CheckVerdict::passed());
    };
    let autonomy = facts.metric("weft_autonomy_seconds");
    Ok(if autonomy.is_ok_and(|seconds| seconds > 0.0) {
        // The agent cannot reach a server and its node name may never have been cached, so only warn.
        CheckVerdict::warning(format!(
            "{why}; without a server, only names that were requested before are answered"
        ))
    } else {
        CheckVerdict::failed(format!("the agent's DNS fails: {why}"))
    })
}

fn recursors(facts: &CheckFacts) -> CheckResult {
    let recursors = facts.agent()?.debug_config.dns_recursors.iter();
    let tests = recursors.map(|at| (at, LocalTest::DnsServer(at.clone())));
    let results = facts.test_all(tests)?;
    if results.is_empty() {
        return Err(CheckVerdict::skipped("the agent has no recursors"));
    }
    let silent = results.into_iter().filter_map(|(at, result)| {
        let why = result.as_ref().err()?;
        Some(format!("the recursor {at} does not respond: {why}"))
    });
    pass_if_empty(silent.collect(), CheckVerdict::Warning)
}

fn failures(facts: &CheckFacts) -> CheckResult {
    let queries = || facts.events("weft_dns_queries_total");
    let failed = queries()?.with("rcode", |code| code == "servfail");
    let percent = failed.percent_of(&queries()?);
    failed.only_if(|failed| {
        failed.is_sustained() && failed.count() >= FAILURES_MIN && percent > FAILURES_MAX_PERCENT
    })?;
    Ok(CheckVerdict::warning(format!(
        "{percent} % of the DNS queries failed in the last minute"
    )))
}

/// Warns if the system resolver has stopped forwarding to the agent. Forwarding is optional, so a resolver that never
/// forwarded is not reported.
fn resolver(facts: &CheckFacts) -> CheckResult {
    // Containers resolve names through the proxy rather than the system resolver.
    crate::containers::skip_on_single_host(facts)?;
    let has_forwarded = facts
        .history()
        .is_ok_and(|history| history.resolver_has_forwarded);
    let not_set_up =
        || CheckVerdict::skipped("forwarding to the agent is not set up on this machine");
    if !has_forwarded && facts.scope != CheckScope::Command {
        return Err(not_set_up());
    }
    let (_, name) = local_dns_server(facts)?;
    let name = name.trim_end_matches('.');
    match facts.test(LocalTest::Resolve(name.to_owned()))? {
        Ok(_) => Ok(CheckVerdict::passed()),
        Err(_) if !has_forwarded => Err(not_set_up()),
        Err(_) if !answers(facts)?.problems().is_empty() => Err(CheckVerdict::skipped(
            "the agent does not answer DNS queries",
        )),
        Err(why) => Ok(CheckVerdict::warning(format!(
            "the machine's resolver no longer forwards to the agent, so programs cannot resolve names such as {name}: {why}"
        ))),
    }
}
