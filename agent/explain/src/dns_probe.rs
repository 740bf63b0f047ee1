//! Compares an agent's answer to a DNS query with the records expected from the catalog.

use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::dns_subject::DnsSubject;
use crate::explanation::{ExplainStep, StepVerdict};
use crate::facts::ClusterFacts;
use crate::remedy::on_node;
use crate::step_kind::{ANSWER, PROBE};

/// Updates the catalog-based steps with the probe result. Returns `true` if the agent answered with records.
pub(crate) fn compare(
    cluster: &ClusterFacts<'_>,
    subject: &DnsSubject,
    steps: &mut Vec<ExplainStep>,
) -> bool {
    let Some((node, result)) = cluster
        .probes()
        .find_map(|(node, result)| Some((node, result.dns.as_ref()?)))
    else {
        return false;
    };
    let node = cluster.node_name(node);
    let is_expected = steps.iter().all(|step| step.verdict != StepVerdict::Failed);
    let is_answered = result.answers > 0;
    let observation = format!("the agent on {node} answers {}", result.response_code);
    let step = match (is_answered, is_expected) {
        _ if !result.error.is_empty() => PROBE
            .failed(format!(
                "the DNS port of the agent on {node} does not respond: {}",
                result.error
            ))
            .because("dns.no_answer")
            .with_remedy(format!(
                "check ports.dns, client_addr and the firewall of {node}"
            )),
        (true, true) => PROBE.ok(format!("{observation}, with records")),
        (true, false) if steps.iter().any(|step| step.reason == "dns.foreign_name") => {
            *steps = vec![ANSWER.ok("a recursor of the agent answers the name")];
            PROBE.ok(format!("{observation}, with records"))
        }
        (true, false) => {
            steps.iter_mut().for_each(|step| step.is_partial = true);
            PROBE
                .failed(format!(
                    "{observation} with records that the catalog does not have: its copy is \
                     outdated"
                ))
                .because("dns.outdated")
                .with_remedy(on_node("weft check -only=views -only=servers", &node))
                .partly(true)
                .observed()
        }
        (false, false) => PROBE.ok(format!("{observation}, as expected")),
        (false, true) => {
            for step in steps.iter_mut().filter(|step| step.kind == ANSWER.id) {
                *step = ANSWER.skipped("the catalog has records for the name");
            }
            missing_answer(&observation, &node, subject, result)
        }
    };
    steps.push(step);
    is_answered
}

/// Builds the failed step for records that exist in the catalog but are missing from the agent's answer.
fn missing_answer(
    observation: &str,
    node: &str,
    subject: &DnsSubject,
    result: &v1::DnsProbeResult,
) -> ExplainStep {
    let why = match (result.is_token_gone, result.has_token) {
        (true, _) => "its DNS token no longer exists",
        _ if result.reads_service && result.reads_all_nodes => {
            let text = format!("{observation} without records, although its token may read them");
            return PROBE
                .failed(text)
                .because("dns.outdated")
                .with_remedy(on_node("weft check -only=views -only=servers", node));
        }
        (false, false) => {
            "it has no DNS token (acl.tokens.dns), and the anonymous token may not read the records"
        }
        (false, true) if result.reads_service => "its DNS token may not read the nodes",
        (false, true) => "its DNS token may not read the service",
    };
    PROBE
        .failed(format!("{observation}, because {why}"))
        .because("dns.token")
        .with_remedy(on_node(token_command(subject), node))
}

/// Returns the command that gives an agent a DNS token with read permission on `subject`.
fn token_command(subject: &DnsSubject) -> String {
    const CREATE: &str = "weft acl token create -templated-policy=builtin/dns";
    const INSTALL: &str = "sed -n 's/^SecretID: *//p' | weft acl set-agent-token dns -";
    // The `builtin/dns` templated policy covers only the default namespace.
    const POLICY: &str = r#"weft acl policy create -name dns-in-all-namespaces -rules 'namespace_prefix "" { service_prefix "" { policy = "read" } }'"#;
    match subject {
        DnsSubject::Service(key) if !ServiceName::parse(key).is_in_default() => {
            format!("{POLICY}; {CREATE} -policy-name=dns-in-all-namespaces | {INSTALL}")
        }
        _ => format!("{CREATE} | {INSTALL}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_token_command_adds_namespace_rule_for_namespaced_service() {
        let command = |key: &str| token_command(&DnsSubject::Service(key.to_owned()));
        assert!(command("shop/db").contains("namespace_prefix"));
        assert!(!command("db").contains("namespace_prefix"));
    }
}
