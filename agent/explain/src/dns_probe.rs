//! Compares what an agent has answered to a DNS query with what the catalog has.

use weft_proto::v1;

use crate::explanation::{ExplainStep, StepVerdict};
use crate::facts::ClusterFacts;
use crate::remedy::on_node;
use crate::step_kind::{ANSWER, PROBE};

/// Corrects the steps of the catalog by the probe. Returns whether the agent has answered with records.
pub(crate) fn compare(cluster: &ClusterFacts<'_>, steps: &mut Vec<ExplainStep>) -> bool {
    let Some((node, result)) = cluster
        .probes()
        .find_map(|(node, result)| Some((node, result.dns.as_ref()?)))
    else {
        return false;
    };
    let node = cluster.node_name(node);
    let is_expected = steps.iter().all(|step| step.verdict != StepVerdict::Failed);
    let is_answered = result.answers > 0;
    let seen = format!("the agent on {node} answers {}", result.response_code);
    let step = match (is_answered, is_expected) {
        _ if !result.error.is_empty() => PROBE
            .failed(format!(
                "the DNS port of the agent on {node} does not answer: {}",
                result.error
            ))
            .because("dns.no_answer")
            .mended_by(format!(
                "check ports.dns, client_addr and the firewall of {node}"
            )),
        (true, true) => PROBE.ok(format!("{seen}, with records")),
        (true, false) if steps.iter().any(|step| step.reason == "dns.foreign_name") => {
            *steps = vec![ANSWER.ok("a recursor of the agent answers the name")];
            PROBE.ok(format!("{seen}, with records"))
        }
        (true, false) => {
            steps.iter_mut().for_each(|step| step.is_partial = true);
            PROBE
                .failed(format!(
                    "{seen} with records that the catalog does not have: its copy is outdated"
                ))
                .because("dns.outdated")
                .mended_by(on_node("weft check -only=views -only=servers", &node))
                .partly(true)
                .observed()
        }
        (false, false) => PROBE.ok(format!("{seen}, as expected")),
        (false, true) => {
            for step in steps.iter_mut().filter(|step| step.kind == ANSWER.id) {
                *step = ANSWER.skipped("the catalog has records for the name");
            }
            missing_answer(&seen, &node, result)
        }
    };
    steps.push(step);
    is_answered
}

/// The catalog has records that the agent does not return.
fn missing_answer(seen: &str, node: &str, result: &v1::DnsProbeResult) -> ExplainStep {
    let why = match (result.is_token_gone, result.has_token) {
        (true, _) => "its token for DNS does not exist any more",
        _ if result.reads_service && result.reads_all_nodes => {
            let text = format!("{seen} without records, although its token may read them");
            return PROBE
                .failed(text)
                .because("dns.outdated")
                .mended_by(on_node("weft check -only=views -only=servers", node));
        }
        (false, false) => {
            "it has no token for DNS (acl.tokens.dns), and the anonymous token may not read the records"
        }
        (false, true) if result.reads_service => "its token for DNS may not read the nodes",
        (false, true) => "its token for DNS may not read the service",
    };
    let command = "weft acl token create -templated-policy=builtin/dns | sed -n 's/^SecretID: *//p' | weft acl set-agent-token dns -";
    PROBE
        .failed(format!("{seen}, because {why}"))
        .because("dns.token")
        .mended_by(on_node(command, node))
}
