//! `weft explain -at`: shows the faults in the traffic of an earlier time.

use serde_json::Value;
use weft_api::mesh::anomalies::{AnomaliesResponse, AnomalyEntry};
use weft_base::terminal::printable_line;

use crate::client::{AgentHttpClient, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::inventory::in_listed_namespaces;
use crate::local_time::LocalClock;
use crate::output::{self, OutputFormat, abbreviated_list, note};
use crate::{catalog_names, evidence, observation};

const ANOMALIES_PATH: &str = "/v1/internal/ui/anomalies";
/// Maximum number of calls that a note names.
const CALLS_MAX: usize = 5;

/// The part of the mesh that the user asks about. A field that is `None` matches every service.
#[derive(Default)]
pub(super) struct PastQuestion {
    /// A service at either end of a call.
    pub(super) service: Option<String>,
    pub(super) source: Option<String>,
    pub(super) destination: Option<String>,
}

impl PastQuestion {
    fn concerns(&self, source: &str, destination: &str) -> bool {
        let is = |wanted: &Option<String>, name: &str| {
            wanted
                .as_ref()
                .is_none_or(|wanted| wanted.eq_ignore_ascii_case(name))
        };
        // An anomaly of a whole gateway has no destination.
        (is(&self.service, source) || is(&self.service, destination))
            && is(&self.source, source)
            && (destination.is_empty() || is(&self.destination, destination))
    }

    fn names(&self) -> Vec<&str> {
        [&self.service, &self.source, &self.destination]
            .into_iter()
            .filter_map(Option::as_deref)
            .collect()
    }
}

pub(super) async fn explain(
    client: &AgentHttpClient,
    at: &str,
    question: &PastQuestion,
) -> CliResult {
    let clock = LocalClock::system();
    let at_millis = clock
        .parse(at)
        .map_err(|why| CliFailure::usage(format!("-at: {why}")))?;
    let names = question.names();
    let listing = names.first().map_or_else(
        || in_listed_namespaces(client),
        |key| client.in_namespace_of(key),
    );
    let mut response =
        observation::read(&listing, ANOMALIES_PATH, &[("at", &at_millis.to_string())]).await?;
    if decode::<AnomaliesResponse>(&response)?
        .not_enough_data
        .is_none()
    {
        return Err(CliFailure::new(
            CliExit::Unknown,
            "the server has an older version, which keeps no traffic history",
        )
        .hint("upgrade the servers and agents"));
    }
    keep_relevant(&mut response, question)?;
    let found: AnomaliesResponse = decode(&response)?;
    let time = format!("{} {}", clock.format(at_millis), clock.zone());
    match client.format() {
        OutputFormat::Json => output::json(&response)?,
        OutputFormat::Table => output::lines(
            lines(&found.anomalies, &time)
                .iter()
                .map(|line| printable_line(line)),
        )?,
    }
    let quiet = found
        .not_enough_data
        .iter()
        .flatten()
        .filter(|call| question.concerns(&call.source, &call.destination));
    let quiet =
        Vec::from_iter(quiet.map(|call| format!("{} to {}", call.source, call.destination)));
    if !quiet.is_empty() {
        note!(
            "note: not enough data to compare the calls from {}",
            abbreviated_list(&quiet, CALLS_MAX)
        );
    }
    observation::note_missing(&response);
    if !found.anomalies.is_empty() {
        return Err(CliFailure::exit_with(CliExit::Negative as u8));
    }
    catalog_names::warn_if_unknown(client, &names).await;
    if observation::is_complete(&response) {
        Ok(())
    } else {
        Err(CliFailure::exit_with(CliExit::Unknown as u8))
    }
}

/// Removes the faults of which no anomaly concerns `question`, and renumbers the references to causes.
fn keep_relevant(response: &mut Value, question: &PastQuestion) -> CliResult {
    let anomalies = decode::<AnomaliesResponse>(response)?.anomalies;
    let cause_of = |index: usize| anomalies[index].caused_by.unwrap_or(index);
    let concerned = (0..anomalies.len()).filter(|index| {
        question.concerns(&anomalies[*index].source, &anomalies[*index].destination)
    });
    let causes = Vec::from_iter(concerned.map(cause_of));
    let kept =
        Vec::from_iter((0..anomalies.len()).filter(|index| causes.contains(&cause_of(*index))));
    let rows = kept.iter().map(|index| {
        let mut row = response["Anomalies"][*index].clone();
        row["CausedBy"] = anomalies[*index]
            .caused_by
            .and_then(|cause| kept.iter().position(|other| *other == cause))
            .into();
        row
    });
    response["Anomalies"] = rows.collect();
    Ok(())
}

fn lines(anomalies: &[AnomalyEntry], time: &str) -> Vec<String> {
    if anomalies.is_empty() {
        return vec![format!(
            "The traffic within five minutes of {time} shows no fault."
        )];
    }
    let mut lines = vec![format!(
        "Faults in the traffic within five minutes of {time}:"
    )];
    for (index, cause) in anomalies
        .iter()
        .enumerate()
        .filter(|(_, anomaly)| anomaly.caused_by.is_none())
    {
        let consequences = Vec::from_iter(
            anomalies
                .iter()
                .filter(|anomaly| anomaly.caused_by == Some(index)),
        );
        let is_outage = cause.outage || consequences.iter().any(|anomaly| anomaly.outage);
        lines.push(String::new());
        lines.push(format!(
            "{}  {} ({})",
            if is_outage { "FAIL" } else { "WARN" },
            cause.detail,
            cause.id
        ));
        let mut details = Vec::from_iter(cause.evidence.iter().flat_map(evidence::lines));
        details.extend(consequences.first().map(|_| "As a result:".to_owned()));
        details.extend(
            consequences
                .iter()
                .map(|anomaly| format!("- {} ({})", anomaly.detail, anomaly.id)),
        );
        lines.extend(details.iter().map(|line| format!("      {line}")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn question_about_affected_service_shows_cause_but_no_other_fault() {
        let mut response = json!({"Anomalies": [
            {"ID": "calls.slow", "Source": "job", "Destination": "mail", "Detail": "mail is slow"},
            {"ID": "calls.connections", "Source": "web", "Destination": "db", "Detail": "db closes connections"},
            {"ID": "calls.failing", "Source": "edge", "Destination": "web", "Detail": "requests fail", "Outage": true, "CausedBy": 1},
        ]});
        let question = PastQuestion {
            service: Some("edge".to_owned()),
            ..PastQuestion::default()
        };
        keep_relevant(&mut response, &question).unwrap();
        let found: AnomaliesResponse = decode(&response).unwrap();
        let expected = [
            "FAIL  db closes connections (calls.connections)",
            "      As a result:",
            "      - requests fail (calls.failing)",
        ];
        assert_eq!(lines(&found.anomalies, "03:10:00 UTC")[2..], expected);
    }
}
