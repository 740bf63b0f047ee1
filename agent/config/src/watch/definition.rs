//! Parses the entries of `watches` in the agent's configuration.
//!
//! The caller decides whether a handler may run commands.

use std::time::Duration;

use serde_json::Value;
use weft_base::platform::DEFAULT_SHELL;

use super::plan::{WatchParameters, WatchPlan};
use crate::definition::{
    CheckSchedule, DefinitionError, HttpCheck, HttpExpectation, ObjectReader, TargetTls,
    UnknownKeys,
};

/// Default timeout of HTTP handlers.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// A watch: the data to watch, and the handler to call when it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchDefinition {
    pub plan: WatchPlan,
    /// ACL token for reading the data; if empty, the agent's own token is used.
    pub token: String,
    /// Datacenter to query. If empty, the agent's datacenter is used.
    pub datacenter: String,
    /// Whether to allow stale reads, which any server may serve.
    pub stale: bool,
    pub handler: WatchHandler,
}

/// The handler that is invoked when the watched data changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchHandler {
    /// A command. It receives the data on stdin and the index in `CONSUL_INDEX`.
    Script(Vec<String>),
    /// An HTTP request with the data as its body. Only the fields of [`HttpCheck`] that describe the request are
    /// used.
    Http(Box<HttpCheck>),
}

impl WatchDefinition {
    /// Parses one entry of `watches`.
    ///
    /// Returns an error if settings are missing, contradictory or unknown.
    pub fn parse(value: &Value) -> Result<Self, DefinitionError> {
        let mut fields = ObjectReader::open("", value, UnknownKeys::Refuse)?;
        let parameters = read_parameters(&mut fields)?;
        let plan = WatchPlan::new(parameters).map_err(|error| invalid(error.to_string()))?;
        let definition = Self {
            plan,
            token: fields.text(&["token"])?,
            datacenter: fields.text(&["datacenter"])?,
            stale: fields.flag(&["stale"])?,
            handler: handler(&mut fields)?,
        };
        fields.finish()?;
        Ok(definition)
    }

    /// Returns `true` if the handler runs a command on this host.
    #[must_use]
    pub const fn runs_commands(&self) -> bool {
        matches!(self.handler, WatchHandler::Script(_))
    }
}

fn invalid(message: impl Into<String>) -> DefinitionError {
    DefinitionError::Invalid {
        reason: "watch.invalid",
        message: message.into(),
    }
}

fn read_parameters(fields: &mut ObjectReader<'_>) -> Result<WatchParameters, DefinitionError> {
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    Ok(WatchParameters {
        kind: fields.text(&["type"])?,
        key: given(fields.text(&["key"])?),
        prefix: given(fields.text(&["prefix"])?),
        service: given(fields.text(&["service"])?),
        tags: fields.texts(&["tag"])?,
        passing_only: fields.flag_or_absent(&["passingonly"])?,
        state: given(fields.text(&["state"])?),
        name: given(fields.text(&["name"])?),
        filter: given(fields.text(&["filter"])?),
    })
}

fn handler(fields: &mut ObjectReader<'_>) -> Result<WatchHandler, DefinitionError> {
    let kind = fields.text(&["handler_type"])?;
    let line = fields.text(&["handler"])?;
    let args = fields.texts(&["args"])?;
    let http = fields.take(&["http_handler_config"]);
    match (kind.as_str(), http) {
        ("" | "script", None) => script(&line, args),
        ("http", Some(http)) if line.is_empty() && args.is_empty() => self::http(http),
        ("http", None) => Err(invalid(
            "a watch with handler_type http needs http_handler_config",
        )),
        ("http", Some(_)) => Err(invalid(
            "a watch with handler_type http takes neither handler nor args",
        )),
        ("" | "script", Some(_)) => {
            Err(invalid("http_handler_config needs handler_type = \"http\""))
        }
        (other, _) => Err(invalid(format!(
            "handler_type {other:?} is neither script nor http"
        ))),
    }
}

/// Builds a script handler from either `line` (the `handler` key), which is run by a shell, or `args`, which is a
/// program and its arguments.
fn script(line: &str, args: Vec<String>) -> Result<WatchHandler, DefinitionError> {
    match (line, args) {
        ("", args) if args.is_empty() => Err(invalid("a watch needs args, the command it runs")),
        ("", args) => Ok(WatchHandler::Script(args)),
        (line, args) if args.is_empty() => {
            let [shell, option] = DEFAULT_SHELL;
            Ok(WatchHandler::Script(
                [shell, option, line].map(str::to_owned).to_vec(),
            ))
        }
        _ => Err(invalid("a watch takes handler or args, not both")),
    }
}

fn http(value: &Value) -> Result<WatchHandler, DefinitionError> {
    let mut fields = ObjectReader::open("http_handler_config", value, UnknownKeys::Refuse)?;
    let url = fields.text(&["path"])?;
    let target = url.parse::<http::Uri>().ok();
    let scheme = target.as_ref().and_then(http::Uri::scheme_str);
    if !matches!(scheme, Some("http" | "https")) {
        return Err(invalid(format!(
            "http_handler_config.path {url:?} is not an http:// or https:// URL"
        )));
    }
    let method = fields.text(&["method"])?;
    let timeout = Some(fields.duration(&["timeout"])?).filter(|timeout| !timeout.is_zero());
    let request = HttpCheck {
        url,
        method: if method.is_empty() {
            "POST".into()
        } else {
            method
        },
        header: fields.header_map(&["header"])?,
        body: String::new(),
        schedule: CheckSchedule {
            interval: Duration::ZERO,
            timeout: timeout.unwrap_or(HTTP_TIMEOUT),
        },
        tls: TargetTls {
            server_name: String::new(),
            skip_verify: fields.flag(&["tls_skip_verify"])?,
        },
        disable_redirects: false,
        expectation: HttpExpectation::default(),
    };
    fields.finish()?;
    Ok(WatchHandler::Http(Box::new(request)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_script_and_http_handlers() {
        let watch = WatchDefinition::parse(&json!({
            "type": "key", "key": "a", "args": ["/bin/x", "-y"], "token": "t", "datacenter": "dc1", "stale": true
        }));
        let watch = watch.unwrap();
        assert_eq!(
            watch.handler,
            WatchHandler::Script(vec!["/bin/x".into(), "-y".into()])
        );
        assert_eq!(
            (watch.token.as_str(), watch.datacenter.as_str(), watch.stale),
            ("t", "dc1", true)
        );
        assert!(watch.runs_commands());

        let line = WatchDefinition::parse(&json!({"type": "nodes", "handler": "x | y"})).unwrap();
        assert_eq!(
            line.handler,
            WatchHandler::Script(
                [DEFAULT_SHELL[0], DEFAULT_SHELL[1], "x | y"]
                    .map(str::to_owned)
                    .to_vec()
            )
        );

        let http = WatchDefinition::parse(&json!({
            "type": "service", "service": "web", "tag": "a", "passingonly": true, "handler_type": "http",
            "http_handler_config": [{"path": "http://h/x", "timeout": "2s", "header": {"A": ["b"]}}]
        }));
        let WatchHandler::Http(request) = http.unwrap().handler else {
            panic!("a request")
        };
        assert_eq!(
            (request.method.as_str(), request.schedule.timeout),
            ("POST", Duration::from_secs(2))
        );
        assert_eq!(request.header["A"], ["b"]);
    }

    #[test]
    fn invalid_watch_definitions_are_rejected() {
        for (value, expected) in [
            (json!({}), "needs a type"),
            (json!({"type": "nodes"}), "needs args"),
            (
                json!({"type": "nodes", "args": ["a"], "handler": "b"}),
                "not both",
            ),
            (
                json!({"type": "nodes", "args": ["a"], "handler_type": "tcp"}),
                "neither script nor http",
            ),
            (
                json!({"type": "nodes", "handler_type": "http"}),
                "needs http_handler_config",
            ),
            (
                json!({"type": "nodes", "args": ["a"], "http_handler_config": {}}),
                "handler_type = ",
            ),
            (
                json!({"type": "nodes", "handler_type": "http", "http_handler_config": {"path": "ftp://x"}}),
                "is not an http://",
            ),
            (
                json!({"type": "nodes", "args": ["a"], "kee": "b"}),
                "did you mean key",
            ),
        ] {
            let error = WatchDefinition::parse(&value).unwrap_err().to_string();
            assert!(error.contains(expected), "{value}: {error}");
        }
    }
}
