//! The `-wait` flag of commands that change config entries and intentions.
//!
//! The servers wait for the proxies to apply the change. This module reports the result, and exits with code 7 if any
//! proxy is not up to date.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_base::terminal::printable_line;

use super::client::{AgentResponse, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat};

/// Maximum number of proxies to list in the output.
const LISTED_MAX: usize = 20;

/// The `-wait` flag.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ProxyWaitArgs {
    /// Wait until all affected proxies use the change, at most this long (up to 5m); exit code 7 on timeout
    #[arg(long, value_name = "DURATION")]
    wait: Option<String>,
}

/// The response to a write.
#[derive(Debug)]
pub(crate) struct WriteOutcome {
    /// The response body that the write would return without `-wait`.
    pub(crate) result: String,
    /// Rollout status of the proxies, or `None` if `-wait` was not given.
    pub(crate) proxies: Option<ProxyRollout>,
}

/// Rollout status of a change across the affected proxies.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ProxyRollout {
    #[serde(skip)]
    after_millis: f64,
    concerned: u64,
    current: u64,
    behind: Vec<ProxyRolloutDetail>,
    /// Gateways that are up to date, but cannot serve a listener.
    problems: Vec<ProxyRolloutDetail>,
}

/// A proxy that is not up to date or has a problem.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct ProxyRolloutDetail {
    node: String,
    #[serde(rename = "ID")]
    id: String,
    why: String,
    /// Remaining response fields, preserved for JSON and YAML output.
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

/// The response to a write request that has the `wait-for-proxies` parameter.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ProxyWaitResponse {
    /// The response body that the write would return without `wait-for-proxies`.
    result: Value,
    after_millis: f64,
    proxies: Option<ProxyRollout>,
}

impl ProxyWaitArgs {
    pub(crate) const fn new(wait: Option<String>) -> Self {
        Self { wait }
    }

    /// Returns the `wait-for-proxies` query parameter if `-wait` was given.
    pub(crate) fn query(&self) -> Option<(&'static str, &str)> {
        let wait = self.wait.as_deref()?;
        Some(("wait-for-proxies", wait))
    }

    /// Splits a successful response into the write result and the proxy rollout status.
    pub(crate) fn outcome(&self, response: &AgentResponse) -> Result<WriteOutcome, CliFailure> {
        if self.wait.is_none() {
            return Ok(WriteOutcome {
                result: response.text(),
                proxies: None,
            });
        }
        WriteOutcome::read(&response.json()?)
    }
}

impl WriteOutcome {
    fn read(body: &Value) -> Result<Self, CliFailure> {
        let response = match body {
            Value::Object(_) => decode(body)?,
            // A write that lost a compare-and-set race changed nothing, so there is no rollout status.
            Value::Bool(false) => ProxyWaitResponse {
                result: body.clone(),
                ..ProxyWaitResponse::default()
            },
            _ => ProxyWaitResponse::default(),
        };
        if response.result.is_null() && response.proxies.is_none() {
            let text = "the change was written, but the servers cannot wait for proxies";
            return Err(CliFailure::new(CliExit::Negative, text).hint("upgrade the servers"));
        }
        Ok(Self {
            result: response.result.to_string(),
            proxies: response.proxies.map(|proxies| ProxyRollout {
                after_millis: response.after_millis,
                ..proxies
            }),
        })
    }
}

/// Prints the result of a change as human-readable text or a JSON object. With `-wait`, also prints how many proxies
/// have applied the change.
pub(crate) fn print_change(
    format: OutputFormat,
    text: String,
    mut object: Value,
    proxies: Option<&ProxyRollout>,
) -> CliResult {
    let Some(proxies) = proxies else {
        return output::print_report(format, text, object);
    };
    object["proxies"] = proxies.json();
    output::print_report(format, format!("{text}\n{}", proxies.text()), object)?;
    proxies.require_complete()
}

impl ProxyRollout {
    /// Formats a summary such as `6 of 6 proxies are up to date (0.4 s)`, followed by the proxies that are behind.
    fn text(&self) -> String {
        let seconds = self.after_millis / 1_000.0;
        let mut lines = vec![match self.concerned {
            0 => "No proxies are affected".to_owned(),
            all => format!(
                "{} of {all} proxies are up to date ({seconds:.1} s)",
                self.current
            ),
        }];
        for proxy in self.behind.iter().take(LISTED_MAX) {
            lines.push(format!("  {}", printable_line(&describe(proxy))));
        }
        match self.behind.len().saturating_sub(LISTED_MAX) {
            0 => {}
            more => lines.push(format!("  and {more} more")),
        }
        lines.join("\n")
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.problems
            .iter()
            .take(LISTED_MAX)
            .map(describe)
            .collect()
    }

    /// Returns `true` if a gateway reports a problem with the given certificate config entry. `name` must be lowercase.
    pub(crate) fn has_problem_with(&self, kind: &str, name: &str) -> bool {
        let subject = format!("{kind} {name}:");
        self.problems
            .iter()
            .any(|problem| problem.why.to_ascii_lowercase().starts_with(&subject))
    }

    fn json(&self) -> Value {
        json!({
            "concerned": self.concerned, "current": self.current, "after_millis": self.after_millis,
            "behind": self.behind, "problems": self.problems,
        })
    }

    fn require_complete(&self) -> CliResult {
        if self.behind.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the configuration is stored, but {} of {} proxies have not confirmed it",
            self.behind.len(),
            self.concerned
        );
        Err(CliFailure::new(CliExit::Timeout, message).hint("run weft proxy status on these nodes"))
    }
}

/// Formats a proxy's status as one line. The node name and proxy ID may be redacted if the token lacks permission to
/// read them.
fn describe(proxy: &ProxyRolloutDetail) -> String {
    let place = if proxy.node == "hidden" {
        String::new()
    } else {
        format!(" on {}", proxy.node)
    };
    if proxy.id.is_empty() {
        format!("a proxy{place}: its name and status require service:read")
    } else {
        format!("{}{place}: {}", proxy.id, proxy.why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(behind: &Value) -> ProxyRollout {
        let body = json!({
            "Result": true, "Index": 4711, "AfterMillis": 400,
            "Proxies": {"Concerned": 6, "Current": 6 - behind.as_array().unwrap().len(), "Behind": behind},
        });
        let outcome = WriteOutcome::read(&body).unwrap();
        assert_eq!(outcome.result, "true");
        outcome.proxies.unwrap()
    }

    #[test]
    fn complete_rollout_prints_single_summary_line() {
        let rollout = rollout(&json!([]));
        assert_eq!(rollout.text(), "6 of 6 proxies are up to date (0.4 s)");
        assert!(rollout.require_complete().is_ok());
    }

    #[test]
    fn incomplete_rollout_lists_lagging_proxies_and_exits_with_code_7() {
        let behind = json!([{"Node": "n3", "ID": "db-sidecar-proxy", "Service": "db", "Why": "does not report"}]);
        let rollout = rollout(&behind);
        let expected =
            "5 of 6 proxies are up to date (0.4 s)\n  db-sidecar-proxy on n3: does not report";
        assert_eq!(rollout.text(), expected);
        assert_eq!(rollout.json()["behind"], behind);
        let error = format!("{:?}", rollout.require_complete().unwrap_err());
        assert!(
            error.contains("exit: 7,") && error.contains("1 of 6 proxies"),
            "{error}"
        );
    }

    #[test]
    fn wait_fails_when_server_does_not_report_rollout() {
        assert!(WriteOutcome::read(&json!(true)).is_err());
        assert!(WriteOutcome::read(&json!({})).is_err());
        for lost in [json!(false), json!({"Result": false})] {
            let outcome = WriteOutcome::read(&lost).unwrap();
            assert!(
                outcome.result == "false" && outcome.proxies.is_none(),
                "{lost}"
            );
        }
    }
}
