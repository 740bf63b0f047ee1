//! `weft acme list|renew`, a weft extension.

use bytes::Bytes;
use http::Method;
use weft_api::mesh::acme::AcmeCertificateStatusEntry;

use super::absent_objects::{optional_get, spelling_hint, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::CliResult;
use super::output::{self, OutputFormat, row};

const LIST_PATH: &str = "/v1/acme/certificates";

/// Manage the gateways' certificates from public certificate authorities
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft acme list\n  weft acme renew shop")]
pub struct AcmeArgs {
    #[command(subcommand)]
    what: AcmeSubcommand,
}

#[derive(clap::Subcommand)]
enum AcmeSubcommand {
    /// List the certificates with their expiry, and the errors that prevent issuance or renewal
    #[command(after_help = "Examples:\n  weft acme list\n  weft acme list -o json")]
    List(AcmeListArgs),
    /// Renew a certificate now, or retry a failed order immediately
    #[command(after_help = "Examples:\n  weft acme renew shop\n  weft acme renew -o json shop")]
    Renew(AcmeRenewArgs),
}

#[derive(clap::Args)]
struct AcmeListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct AcmeRenewArgs {
    /// Name of the acme-certificate entry
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: AcmeArgs) -> CliResult {
    match args.what {
        AcmeSubcommand::List(args) => super::with_client(&args.client, list),
        AcmeSubcommand::Renew(args) => {
            super::with_client(&args.client, |client| renew(client, &args.name))
        }
    }
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get(LIST_PATH, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let certificates: Vec<AcmeCertificateStatusEntry> = decode(&answer)?;
    output::table(&rows(&certificates, output::is_wide()))?;
    let problems: Vec<String> = certificates.iter().filter_map(problem).collect();
    if !problems.is_empty() {
        output::line("")?;
    }
    output::lines(problems)
}

fn rows(certificates: &[AcmeCertificateStatusEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Name", "Hostnames", "State", "Valid until", "Renewal"]);
    if is_wide {
        header.extend(row(["Failures", "Directory"]));
    }
    let mut rows = vec![header];
    for certificate in certificates {
        let mut cells = row([
            &certificate.name,
            &certificate.hostnames.join(" "),
            &certificate.state,
            &certificate.valid_before,
            &certificate.renewal_at,
        ]);
        if is_wide {
            cells.extend([
                certificate.failures.to_string(),
                certificate.directory.clone(),
            ]);
        }
        rows.push(cells);
    }
    rows
}

/// Describes why the certificate was not issued or renewed.
fn problem(certificate: &AcmeCertificateStatusEntry) -> Option<String> {
    if certificate.reason.is_empty() {
        return None;
    }
    let mut text = format!(
        "{}: {} ({})",
        certificate.name, certificate.message, certificate.reason
    );
    if !certificate.next_attempt.is_empty() {
        text.push_str("; next attempt ");
        text.push_str(&certificate.next_attempt);
    }
    Some(text)
}

async fn renew(client: AgentHttpClient, name: &str) -> CliResult {
    let path = format!("/v1/acme/renew/{}", super::require_path_segment(name)?);
    let response = client.send(Method::PUT, &path, &[], Bytes::new()).await?;
    if !response.status.is_success() {
        let known: Vec<AcmeCertificateStatusEntry> = optional_get(&client, LIST_PATH, &[])
            .await
            .unwrap_or_default();
        let hint = spelling_hint(name, known.iter().map(|entry| entry.name.as_str()));
        return Err(with_hint(response.failure_of_status(), hint));
    }
    output::print_result(
        client.format(),
        format!("Ordering {name}: weft acme list shows the result"),
        serde_json::json!({"ordered": name}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_certificates_and_their_problems() {
        let response = serde_json::json!([
            {"Name": "shop", "Hostnames": ["a.example", "b.example"], "Directory": "https://ca.example", "State": "valid",
                "ValidBefore": "T2", "RenewalAt": "T1", "Reason": "", "Message": "", "Failures": 0, "NextAttempt": null},
            {"Name": "blog", "State": "pending", "ValidBefore": null, "Reason": "acme.dns", "Message": "no address",
                "Failures": 2, "NextAttempt": "T3"},
        ]);
        let certificates: Vec<AcmeCertificateStatusEntry> = decode(&response).unwrap();
        assert_eq!(
            rows(&certificates, false)[1].join("|"),
            "shop|a.example b.example|valid|T2|T1"
        );
        assert_eq!(
            rows(&certificates, true)[1][5..],
            ["0", "https://ca.example"]
        );
        let problems: Vec<String> = certificates.iter().filter_map(problem).collect();
        assert_eq!(problems, ["blog: no address (acme.dns); next attempt T3"]);
    }
}
