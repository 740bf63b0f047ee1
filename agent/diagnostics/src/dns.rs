//! Checks of DNS.

use serde_json::Value;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, SELF};
use super::local_test::LocalTest;
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::facts::OWN_TOKENS;

/// Queries that failed, below which nothing is reported.
const FAILURES_MIN: f64 = 50.0;
/// Maximum share of queries that fail, in percent.
const FAILURES_MAX_PERCENT: f64 = 5.0;

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "dns.answers",
        condition: "the agent answers DNS queries",
        hint: "check ports.dns and client_addr; weft monitor shows errors",
        evaluate: answers,
    },
    DiagnosticCheck {
        id: "dns.recursors",
        condition: "the recursors answer",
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
        condition: "DNS clients have few TCP connections",
        hint: "find the client that opens so many; see \"Limits\" in the guide",
        evaluate: |facts| {
            let name = "weft_dns_refused_connections_total";
            facts.warn_about_events(name, "reason", |reason, count| {
                Some(format!(
                    "{count} DNS connections were refused since the agent started ({reason})"
                ))
            })
        },
    },
];

/// Checks of what not every machine needs.
pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "dns.resolver",
    condition: "this machine's resolver forwards to the agent",
    hint: "configure systemd-resolved, dnsmasq or unbound as in \"Resolve names by DNS\" in the guide",
    evaluate: resolver,
}];

/// Address of the agent's DNS server, and the name of its own node there.
fn own_server(facts: &CheckFacts) -> Result<(String, String), CheckVerdict> {
    let config = &facts.response(SELF)?["DebugConfig"];
    let (node, domain) = (
        field_text(config, "NodeName"),
        field_text(config, "DNSDomain"),
    );
    let listeners = config["DNSAddrs"].as_array().into_iter().flatten();
    let mut datagrams = listeners.filter_map(|at| at.as_str()?.strip_prefix("udp://"));
    let server = datagrams.next();
    let server = server.ok_or_else(|| CheckVerdict::skipped("the agent has no DNS"))?;
    Ok((server.to_owned(), format!("{node}.node.{domain}")))
}

fn answers(facts: &CheckFacts) -> CheckResult {
    let (server, name) = own_server(facts)?;
    let tokens = facts.rows(OWN_TOKENS).unwrap_or_default();
    if let Some(token) = tokens.into_iter().find(|token| token["Use"] == "dns") {
        if token["State"] == "gone" {
            return Err(CheckVerdict::skipped("its token does not exist"));
        }
        if token["State"] == "insufficient" {
            let node = field_text(&facts.response(SELF)?["Config"], "NodeName");
            let fault = "may read no service or no node, so every name gets NXDOMAIN: acl.tokens.dns is not set, or lacks rules";
            return Ok(CheckVerdict::Failed(vec![crate::own_tokens::problem(
                token, &node, fault,
            )]));
        }
    }
    let Err(why) = facts.test(LocalTest::DnsQuery { server, name })? else {
        return Ok(CheckVerdict::passed());
    };
    let autonomy = facts.metric("weft_autonomy_seconds");
    Ok(match autonomy.is_ok_and(|seconds| seconds > 0.0) {
        // This agent's own name may never have been requested.
        true => CheckVerdict::warning(format!(
            "{why}; without a server, only names that were requested before are answered"
        )),
        false => CheckVerdict::failed(format!("the agent's DNS fails: {why}")),
    })
}

fn recursors(facts: &CheckFacts) -> CheckResult {
    let recursors = facts.response(SELF)?["DebugConfig"]["DNSRecursors"].as_array();
    let recursors = recursors.into_iter().flatten().filter_map(Value::as_str);
    let tests = recursors.map(|at| (at, LocalTest::DnsServer(at.to_owned())));
    let results = facts.test_all(tests)?;
    if results.is_empty() {
        return Err(CheckVerdict::skipped("the agent has no recursors"));
    }
    let silent = results.into_iter().filter_map(|(at, result)| {
        let why = result.as_ref().err()?;
        Some(format!("the recursor {at} does not answer: {why}"))
    });
    pass_if_empty(silent.collect(), CheckVerdict::Warning)
}

fn failures(facts: &CheckFacts) -> CheckResult {
    let responses = facts.events_by("weft_dns_queries_total", "rcode")?;
    let failed = responses.get("servfail").copied().unwrap_or_default();
    let total: f64 = responses.values().sum();
    let percent = failed * 100.0 / total.max(1.0);
    Ok(
        if failed >= FAILURES_MIN && percent > FAILURES_MAX_PERCENT {
            CheckVerdict::warning(format!(
                "{percent:.0} % of the DNS queries failed since the agent started"
            ))
        } else {
            CheckVerdict::passed()
        },
    )
}

fn resolver(facts: &CheckFacts) -> CheckResult {
    // Containers get their answers from the proxy.
    crate::containers::skip_on_single_host(facts)?;
    let (_, name) = own_server(facts)?;
    let name = name.trim_end_matches('.').to_owned();
    Ok(match facts.test(LocalTest::Resolve(name))? {
        Ok(_) => CheckVerdict::passed(),
        Err(why) => CheckVerdict::warning(format!(
            "this machine's resolver does not know the agent's names: {why}"
        )),
    })
}
