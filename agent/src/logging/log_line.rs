//! Formats log events as Consul-style text lines, or as JSON with Consul's `@level` and `@message` keys. Filtering and
//! output are handled elsewhere.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;
use weft_base::terminal::printable_line;
use weft_proto::clock::Clock;
use weft_proxy::process::{FIELDS, packed_fields};

/// Formats events as text lines like Consul's, or as JSON.
#[derive(Clone)]
pub(crate) struct LogLineFormat {
    pub(crate) json: bool,
    pub(crate) clock: Arc<dyn Clock>,
}

impl<S, N> FormatEvent<S, N> for LogLineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = LogFields::default();
        event.record(&mut fields);
        let time = weft_proto::clock::rfc3339(self.clock.wall());
        let level = *event.metadata().level();
        let module = module(event.metadata().target());
        let line = if self.json {
            json_line(&time, level, module, &fields)
        } else {
            text_line(&time, level, module, &fields)
        };
        writer.write_str(&line)
    }
}

pub(crate) fn text_line(time: &str, level: Level, module: &str, fields: &LogFields) -> String {
    let mut line = format!(
        "{time} {:<7} {module}: {}",
        bracketed(level),
        fields.message
    );
    for (index, (name, value)) in fields.rest.iter().enumerate() {
        let colon = if index == 0 { ":" } else { "" };
        // Writing to a String cannot fail.
        let _ = write!(line, "{colon} {name}={}", quoted(value));
    }
    printable_line(&line) + "\n"
}

pub(crate) fn json_line(time: &str, level: Level, module: &str, fields: &LogFields) -> String {
    let mut object = serde_json::Map::new();
    object.insert("@level".into(), level_name(level).into());
    object.insert("@message".into(), fields.message.as_str().into());
    object.insert("@module".into(), module.into());
    object.insert("@timestamp".into(), time.into());
    for (name, value) in &fields.rest {
        object.insert(name.to_string(), value.as_str().into());
    }
    printable_line(&serde_json::Value::Object(object).to_string()) + "\n"
}

pub(crate) fn module(target: &str) -> &str {
    if target.starts_with("weft_client::views") {
        return "agent";
    }
    let krate = target.split("::").next().unwrap_or(target);
    // Users filter logs by these names, so the names must not change when code moves to another crate.
    match krate.strip_prefix("weft_").unwrap_or(krate) {
        "agent" => "weft",
        "config" | "dns" | "http" | "local" | "mesh" => "agent",
        name => name,
    }
}

fn bracketed(level: Level) -> &'static str {
    match level {
        Level::ERROR => "[ERROR]",
        Level::WARN => "[WARN]",
        Level::INFO => "[INFO]",
        Level::DEBUG => "[DEBUG]",
        Level::TRACE => "[TRACE]",
    }
}

pub(crate) fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG => "debug",
        Level::TRACE => "trace",
    }
}

/// Quotes values with spaces, so that a value can never start a new line.
fn quoted(value: &str) -> String {
    let plain = !value.is_empty()
        && !value.contains(|c: char| c.is_whitespace() || c.is_control() || c == '"' || c == '=');
    if plain {
        value.to_owned()
    } else {
        format!("{value:?}")
    }
}

/// An event's message and its other fields, in order.
#[derive(Default)]
pub(crate) struct LogFields {
    message: String,
    rest: Vec<(Cow<'static, str>, String)>,
}

impl Visit for LogFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.rest.push((field.name().into(), format!("{value:?}")));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else if field.name() == FIELDS {
            let fields = packed_fields(value);
            self.rest
                .extend(fields.map(|(name, value)| (name.to_owned().into(), value.to_owned())));
        } else {
            self.rest.push((field.name().into(), value.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_escapes_newlines_and_quotes_whitespace() {
        assert_eq!(quoted("plain"), "plain");
        assert_eq!(quoted("two words"), "\"two words\"");
        assert_eq!(quoted("a\nb"), "\"a\\nb\"");
        assert_eq!(quoted(""), "\"\"");
    }

    #[test]
    fn json_line_uses_consul_keys() {
        let fields = LogFields {
            message: "became leader".into(),
            rest: vec![("raft.term".into(), "3".into())],
        };
        let line = json_line("2026-01-01T00:00:00Z", Level::INFO, "server", &fields);
        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["@level"], "info");
        assert_eq!(value["@message"], "became leader");
        assert_eq!(value["@module"], "server");
        assert_eq!(value["raft.term"], "3");
    }

    #[test]
    fn module_name_omits_crate_prefix() {
        assert_eq!(module("weft_server::leader::sessions"), "server");
        assert_eq!(module("weft_agent::membership"), "weft");
        assert_eq!(module("weft_mesh::reconciler"), "agent");
        assert_eq!(module("weft_client::views::session"), "agent");
        assert_eq!(module("weft_client::pool"), "client");
    }
}
