//! Diagnostic checks for certificates and their expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_api::mesh::ca::MeshRootEntry;
use weft_base::ShellCommand;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::local_test::{LocalTest, LocalTestOutput};
use super::text::rounded_duration;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, fail_if_marked};

/// Minimum remaining validity of the active root certificate in days.
const ROOT_MIN_DAYS: u64 = 60;
/// Number of days before a non-renewable Vault token expires at which to warn.
const TOKEN_MIN_DAYS: u64 = 7;
/// Minimum remaining validity of the agent's own certificate in seconds.
const AGENT_MIN_SECONDS: f64 = 86_400.0;
/// A certificate file is reported when its remaining validity is less than both 1/`FILE_MIN_PART` of its lifetime and
/// `FILE_MIN_DAYS`.
const FILE_MIN_PART: i64 = 10;
const FILE_MIN_DAYS: i64 = 30;
/// Number of days before the cluster CA (used by servers and agents) expires at which to warn.
const CLUSTER_CA_MIN_DAYS: i64 = 90;
const SECONDS_PER_DAY: i64 = 86_400;

const CERTIFICATE_EXPIRES: &str = "weft_tls_certificate_expires_seconds";
const CA_EXPIRES: &str = "weft_tls_ca_expires_seconds";

/// Checks for the mesh's root certificate, which all services share.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "ca.root",
        condition: "the mesh has a root certificate",
        hint: "the first leader creates the root certificate; if it is still missing later, run weft ca rotate -force",
        evaluate: root,
    },
    DiagnosticCheck {
        id: "ca.provider",
        condition: "the mesh's CA can sign certificates",
        hint: "weft ca status shows the reason; calls keep working until the certificates of their proxies expire",
        evaluate: provider,
    },
    DiagnosticCheck {
        id: "ca.root_ends",
        condition: "the root certificate is valid for at least two months",
        hint: "run weft ca drill, then weft ca rotate; connections are not interrupted. During a migration from Consul this is refused: finish the migration first",
        evaluate: root_expiry,
    },
    DiagnosticCheck {
        id: "acme.certificates",
        condition: "the gateways' certificates from certificate authorities are issued and renewed",
        hint: "weft acme list shows the reason; after you fix the cause, run weft acme renew",
        evaluate: acme,
    },
    DiagnosticCheck {
        id: "ca.clock",
        condition: "the root certificate is already valid",
        hint: "the clock of this machine is behind: run chrony or systemd-timesyncd",
        evaluate: clock,
    },
];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "ca.leaves",
        condition: "the certificates of the agent's services are renewed in time",
        hint: "find the reason with weft ca status and weft monitor (ca.csr.* and leaf.*)",
        evaluate: leaves,
    },
    DiagnosticCheck {
        id: "ca.agent",
        condition: "the agent's own certificate is renewed in time",
        hint: "find the reason with weft monitor (join.renewal); if the servers refuse, use weft join-token create",
        evaluate: agent,
    },
    DiagnosticCheck {
        id: "ca.server_renewal",
        condition: "the server can renew its own certificate",
        hint: "run weft tls ca signer once, on the machine that has the CA's key; finalize any upgrade first",
        evaluate: server_renewal,
    },
    DiagnosticCheck {
        id: "ca.replacement",
        condition: "no replacement of the cluster CA is in progress",
        hint: "weft tls ca status names the next step",
        evaluate: replacement,
    },
    DiagnosticCheck {
        id: "ca.cluster",
        condition: "the CA of servers and agents is valid for at least three months",
        hint: "run weft tls ca create and weft tls ca replace in a new directory; connections are not interrupted. During a migration from Consul this is refused: finish the migration first",
        evaluate: cluster_ca,
    },
    DiagnosticCheck {
        id: "ca.files",
        condition: "the certificates in the agent's configuration are replaced in time",
        hint: "create a new certificate with weft tls cert create or weft tls ca create, and load it with weft reload",
        evaluate: files,
    },
    DiagnosticCheck {
        id: "ca.gateways",
        condition: "the certificates that the agent's gateways serve are replaced in time",
        hint: "put a new certificate into the config entry or file that contains the old certificate",
        evaluate: gateways,
    },
];

fn active_root(facts: &CheckFacts) -> Result<Option<&MeshRootEntry>, CheckVerdict> {
    Ok(facts.mesh_roots()?.roots.iter().find(|root| root.active))
}

/// Returns the active root certificate, or skips the check if there is no such certificate.
fn require_active_root(facts: &CheckFacts) -> Result<&MeshRootEntry, CheckVerdict> {
    active_root(facts)?.ok_or_else(|| CheckVerdict::skipped("there is no root certificate"))
}

fn root(facts: &CheckFacts) -> CheckResult {
    Ok(match active_root(facts)? {
        Some(_) => CheckVerdict::Passed(facts.mesh_roots()?.trust_domain.clone()),
        None => CheckVerdict::failed("the mesh has no root certificate"),
    })
}

fn root_expiry(facts: &CheckFacts) -> CheckResult {
    let ends = &require_active_root(facts)?.not_after;
    Ok(if *ends < facts.in_days(0) {
        CheckVerdict::failed(format!("the root certificate expired {ends}"))
    } else if *ends < facts.in_days(ROOT_MIN_DAYS) {
        CheckVerdict::warning(format!("the root certificate expires {ends}"))
    } else {
        CheckVerdict::Passed(format!("until {ends}"))
    })
}

fn provider(facts: &CheckFacts) -> CheckResult {
    let status = facts.ca_provider()?;
    let set_config = "give the CA a new token or an auth method with weft connect ca set-config";
    let reason = &status.reason;
    if !reason.is_empty() {
        let remedy = match reason.as_str() {
            "vault.sealed" => "vault operator unseal".to_owned(),
            "vault.unreachable" => {
                "check that Vault is running and that the servers can reach it".to_owned()
            }
            "vault.token" => set_config.to_owned(),
            "vault.denied" => "add the path to the token's policy: vault policy write".to_owned(),
            reason => format!("weft explain {reason}"),
        };
        let problem = CheckProblem::new(format!("{} ({reason})", status.problem));
        return Ok(CheckVerdict::Failed(vec![problem.with_remedy(remedy)]));
    }
    Ok(match status.token_expires.as_deref() {
        Some(ends) if *ends < *facts.in_days(TOKEN_MIN_DAYS) => {
            let problem = CheckProblem::new(format!(
                "the token for Vault cannot be renewed, and expires {ends}"
            ));
            CheckVerdict::Warning(vec![problem.with_remedy(set_config.to_owned())])
        }
        _ => CheckVerdict::Passed(status.provider.clone()),
    })
}

/// Reports failed conditions of ACME certificates. A certificate that is not issued or has expired is a failure rather
/// than a warning, because it cannot be served.
fn acme(facts: &CheckFacts) -> CheckResult {
    let entries = facts.entries()?.iter();
    let entries: Vec<_> = entries
        .filter(|entry| entry.kind == "acme-certificate")
        .collect();
    if entries.is_empty() {
        return Err(CheckVerdict::skipped("there is no acme-certificate"));
    }
    let mut problems = Vec::new();
    for entry in entries {
        let conditions = entry.status.conditions.iter();
        for condition in conditions.filter(|condition| condition.status == "False") {
            let name = &entry.name;
            let problem = CheckProblem::new(format!("{name}: {}", condition.message))
                .with_remedy(format!(
                    "fix the cause, then run {}",
                    ShellCommand::new("weft acme renew").arg(name)
                ))
                .about("entry", &format!("acme-certificate/{name}"));
            problems.push((condition.condition_type == "Issued", problem));
        }
    }
    fail_if_marked(problems)
}

fn clock(facts: &CheckFacts) -> CheckResult {
    let begins = &require_active_root(facts)?.not_before;
    Ok(if *begins > facts.in_days(0) {
        CheckVerdict::failed(format!("the root certificate is not valid before {begins}"))
    } else {
        CheckVerdict::passed()
    })
}

fn remaining_validity(seconds: f64, min: f64) -> CheckVerdict {
    let hours = (seconds / 3_600.0).floor();
    if seconds <= 0.0 {
        CheckVerdict::failed("a certificate has expired")
    } else if seconds < min {
        CheckVerdict::warning(format!(
            "a certificate expires in {}",
            rounded_duration(Duration::from_secs(seconds as u64))
        ))
    } else {
        CheckVerdict::Passed(format!("{hours} h left"))
    }
}

fn leaves(facts: &CheckFacts) -> CheckResult {
    if facts.metric("weft_agent_leaves")? == 0.0 {
        return Err(CheckVerdict::skipped(
            "no service of the agent has a certificate",
        ));
    }
    let seconds = facts.metric("weft_agent_leaf_expires_seconds")?;
    let is_failing = facts.metric("weft_agent_leaves_not_renewed")? > 0.0;
    Ok(match (is_failing, seconds > 0.0) {
        // Only warn, because renewal starts while at least half of the lifetime remains, which leaves time to fix the
        // problem.
        (true, true) => CheckVerdict::warning(format!(
            "the last renewal of a certificate failed; the next certificate expires in {}",
            rounded_duration(Duration::from_secs(seconds as u64))
        )),
        (true, false) | (false, true) => remaining_validity(seconds, 0.0),
        // The certificate of a deregistered service is expected to expire without being renewed.
        (false, false) => CheckVerdict::passed(),
    })
}

fn agent(facts: &CheckFacts) -> CheckResult {
    let ends = facts.metric("weft_join_certificate_expires_seconds")?;
    if ends == 0.0 {
        return Err(CheckVerdict::skipped("the agent did not join with a token"));
    }
    let now = facts.now.get() as f64 / 1_000.0;
    Ok(remaining_validity(ends - now, AGENT_MIN_SECONDS))
}

/// Returns the value of a metric for one TLS interface.
fn interface_metric(
    facts: &CheckFacts,
    metric: &str,
    interface: &str,
) -> Result<i64, CheckVerdict> {
    Ok(
        facts.metric_with_labels(metric, |gauge| gauge.label("interface") == Some(interface))?
            as i64,
    )
}

fn server_renewal(facts: &CheckFacts) -> CheckResult {
    // Do not warn if the certificate is valid for as long as its CA, as in Helm chart installations. Renewal could not
    // extend its validity.
    let [own, ca] = [CERTIFICATE_EXPIRES, CA_EXPIRES]
        .map(|metric| interface_metric(facts, metric, "internal_rpc").ok());
    let ends_with_ca = own.zip(ca).is_some_and(|(own, ca)| own >= ca);
    Ok(match facts.metric("weft_tls_server_can_renew")? {
        0.0 if !ends_with_ca => CheckVerdict::warning(
            "this server has no signer, so it cannot renew its certificate before it expires",
        ),
        _ => CheckVerdict::passed(),
    })
}

fn replacement(facts: &CheckFacts) -> CheckResult {
    Ok(match facts.metric("weft_tls_replaced_cas")? {
        0.0 => CheckVerdict::passed(),
        _ => CheckVerdict::warning("a replaced CA is still trusted"),
    })
}

fn cluster_ca(facts: &CheckFacts) -> CheckResult {
    let end = interface_metric(facts, CA_EXPIRES, "internal_rpc")?;
    let ends = rfc3339(UnixMillis(end.unsigned_abs() * 1_000));
    Ok(match end - (facts.now.get() / 1_000).cast_signed() {
        ..0 => CheckVerdict::failed(format!("the CA of servers and agents expired {ends}")),
        left if left < CLUSTER_CA_MIN_DAYS * SECONDS_PER_DAY => {
            CheckVerdict::warning(format!("the CA of servers and agents expires {ends}"))
        }
        _ => CheckVerdict::Passed(format!("until {ends}")),
    })
}

/// Reports certificate and CA files in the agent's configuration that have expired or expire soon. The threshold is a
/// fraction of the lifetime, because automatically renewed certificates are short-lived.
fn files(facts: &CheckFacts) -> CheckResult {
    let tls = &facts.agent()?.debug_config.tls;
    // Map each path to the expiry time of the certificate in use. It can differ from the file, because servers store
    // renewed certificates and new CAs elsewhere.
    let mut paths = BTreeMap::new();
    for (listener, interface) in [
        (&tls.internal_rpc, "internal_rpc"),
        (&tls.https, "https"),
        (&tls.grpc, "grpc"),
    ] {
        for (path, metric) in [
            (&listener.cert_file, CERTIFICATE_EXPIRES),
            (&listener.ca_file, CA_EXPIRES),
        ] {
            let in_use: &mut Option<i64> = paths.entry(path.clone()).or_default();
            *in_use = in_use.or(interface_metric(facts, metric, interface).ok());
        }
    }
    paths.remove("");
    if paths.is_empty() {
        return Err(CheckVerdict::skipped("the agent has no certificate files"));
    }
    let tests = paths
        .into_iter()
        .map(|(path, in_use)| ((path.clone(), in_use), LocalTest::Certificate(path)));
    let now = i64::try_from(facts.now.get() / 1_000).unwrap_or(i64::MAX);
    let mut expired = Vec::new();
    let mut ending = Vec::new();
    for ((path, in_use), validity) in facts.test_all(tests)? {
        // Skip files that this process cannot read, because the agent may still be able to read them.
        let Ok(LocalTestOutput::Validity {
            not_before: begin,
            not_after: end,
        }) = *validity
        else {
            continue;
        };
        let left = in_use.map_or(end, |in_use| in_use.max(end)) - now;
        let time = rounded_duration(Duration::from_secs(left.unsigned_abs()));
        if left < 0 {
            expired.push(format!("{path} expired {time} ago"));
        } else if left < ((end - begin) / FILE_MIN_PART).min(FILE_MIN_DAYS * SECONDS_PER_DAY) {
            ending.push(format!("{path} expires in {time}"));
        }
    }
    if expired.is_empty() {
        pass_if_empty(ending, CheckVerdict::Warning)
    } else {
        expired.append(&mut ending);
        pass_if_empty(expired, CheckVerdict::Failed)
    }
}

/// Reports gateway certificates that have expired or expire soon. The threshold is a fraction of the lifetime, as for
/// certificate files.
fn gateways(facts: &CheckFacts) -> CheckResult {
    let proxies = facts.local_proxies()?.iter();
    let served = proxies.flat_map(|proxy| {
        proxy
            .certificates
            .iter()
            .map(move |certificate| (proxy, certificate))
    });
    let now = facts.now.get();
    fail_if_marked(served.filter_map(|(proxy, certificate)| {
        let begin = certificate.begins_millis;
        let end = certificate.expires_millis;
        let notice = (end.saturating_sub(begin) / FILE_MIN_PART.unsigned_abs())
            .min((FILE_MIN_DAYS * SECONDS_PER_DAY).unsigned_abs() * 1_000);
        let source = &certificate.source;
        let verb = if end < now { "expired" } else { "expires" };
        let text = format!(
            "the gateway {} serves the {source}, which {verb} {}",
            proxy.id,
            rfc3339(UnixMillis(end))
        );
        let remedy = match source.strip_prefix("acme-certificate ") {
            Some(name) => ShellCommand::new("weft acme renew").arg(name).into(),
            None => format!("put a new certificate into the {source}"),
        };
        let problem = CheckProblem::new(text).with_remedy(remedy);
        let problem = if source.contains("File for ") {
            problem.about("entry", &format!("terminating-gateway/{}", proxy.service))
        } else {
            problem.about("entry", &source.replacen(' ', "/", 1))
        };
        (end < now + notice).then_some((end < now, problem))
    }))
}
