//! Formats access log lines using Envoy's command operators.
//!
//! Computes the value of each operator and redacts sensitive headers. The caller decides which requests are logged.

use std::time::Duration;

use serde_json::Value as Json;
use weft_base::saturating_millis;

use super::logged_value::{HIDDEN, LoggedAddress, LoggedValue, ValuePlace};
use super::repeated_text::{RepeatedTexts, TextBlocks};
use super::{AccessRecord, LogFormatPlan, LoggedRequest};
use crate::http::grpc::GrpcStatus;

/// Request headers that are redacted.
const SECRET_FIELDS: [&str; 5] = [
    "authorization",
    "cookie",
    "proxy-authorization",
    "x-consul-token",
    "x-vault-token",
];
/// Header that contains the client's original path if a route has rewritten the path.
const ORIGINAL_PATH: &str = "x-envoy-original-path";

/// The default JSON format: Consul's fields in Consul's order, followed by weft-specific fields.
const DEFAULT_FIELDS: [(&str, &str); 31] = [
    ("start_time", "START_TIME"),
    ("route_name", "ROUTE_NAME"),
    ("method", "REQ(:METHOD)"),
    ("path", "REQ(X-ENVOY-ORIGINAL-PATH?:PATH)"),
    ("protocol", "PROTOCOL"),
    ("response_code", "RESPONSE_CODE"),
    ("response_flags", "RESPONSE_FLAGS"),
    ("response_code_details", "RESPONSE_CODE_DETAILS"),
    (
        "connection_termination_details",
        "CONNECTION_TERMINATION_DETAILS",
    ),
    ("bytes_received", "BYTES_RECEIVED"),
    ("bytes_sent", "BYTES_SENT"),
    ("duration", "DURATION"),
    (
        "upstream_service_time",
        "RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)",
    ),
    ("x_forwarded_for", "REQ(X-FORWARDED-FOR)"),
    ("user_agent", "REQ(USER-AGENT)"),
    ("request_id", "REQ(X-REQUEST-ID)"),
    ("authority", "REQ(:AUTHORITY)"),
    ("upstream_host", "UPSTREAM_HOST"),
    ("upstream_cluster", "UPSTREAM_CLUSTER"),
    ("upstream_local_address", "UPSTREAM_LOCAL_ADDRESS"),
    ("downstream_local_address", "DOWNSTREAM_LOCAL_ADDRESS"),
    ("downstream_remote_address", "DOWNSTREAM_REMOTE_ADDRESS"),
    ("requested_server_name", "REQUESTED_SERVER_NAME"),
    (
        "upstream_transport_failure_reason",
        "UPSTREAM_TRANSPORT_FAILURE_REASON",
    ),
    ("attempts", "UPSTREAM_REQUEST_ATTEMPT_COUNT"),
    ("direction", "WEFT(DIRECTION)"),
    ("source", "WEFT(SOURCE)"),
    ("destination", "WEFT(DESTINATION)"),
    ("reason", "WEFT(REASON)"),
    ("detail", "WEFT(DETAIL)"),
    ("grpc_status", "GRPC_STATUS(SNAKE_STRING)"),
];

/// A parsed access log format.
#[derive(Debug, PartialEq, Eq)]
pub struct AccessLogFormat {
    sections: Vec<FormatSection>,
    /// Cache of the rendered [`FormatSection::repeated`] parts, with one string per section.
    repeated: RepeatedTexts,
}

/// A section of a format: a run of cacheable parts, followed by one value that changes with every line.
#[derive(Debug, Default, PartialEq, Eq)]
struct FormatSection {
    /// Literal text and values that are identical for all successful requests between two services.
    repeated: Vec<FormatPart>,
    /// The per-line value that ends this section, or `None` for the last section.
    value: Option<(LogOperator, ValuePlace)>,
}

#[derive(Debug, PartialEq, Eq)]
enum FormatPart {
    Text(String),
    Value(LogOperator, ValuePlace),
}

#[derive(Debug, PartialEq, Eq)]
enum LogOperator {
    Start,
    /// The first of the listed request attributes that is present, optionally truncated to a maximum length.
    Field(Vec<LoggedRequestPart>, Option<usize>),
    Protocol,
    Status,
    GrpcName,
    GrpcCamelCaseName,
    GrpcCode,
    Flags,
    StatusDetails,
    EndDetails,
    Received,
    Sent,
    Took,
    Waited,
    Upstream,
    Cluster,
    Local,
    Remote,
    TransportFailure,
    Tries,
    Direction,
    Source,
    Destination,
    Reason,
    Detail,
    /// An Envoy operator that is recognized but never has a value in weft.
    Nothing,
}

/// A request attribute that the `REQ` operator can refer to.
#[derive(Debug, PartialEq, Eq)]
enum LoggedRequestPart {
    Method,
    Target,
    OriginalPath,
    Header(String),
    /// A header that is redacted.
    SecretHeader(String),
}

impl AccessLogFormat {
    /// Parses a format. Also returns any unknown operators, which are logged as having no value.
    #[must_use]
    pub fn new(plan: &LogFormatPlan) -> (Self, Vec<String>) {
        let mut unknown = Vec::new();
        let mut parts = Vec::new();
        match plan {
            LogFormatPlan::Default => {
                let mut between = '{';
                for (name, operator) in DEFAULT_FIELDS {
                    text(&mut parts, &format!("{between}\"{name}\":"));
                    add_operator(&mut parts, operator, ValuePlace::Json, &mut unknown);
                    between = ',';
                }
                text(&mut parts, "}");
            }
            LogFormatPlan::Json(form) => match serde_json::from_str::<Json>(form) {
                Ok(json) => value(&json, &mut parts, &mut unknown),
                Err(why) => {
                    unknown.push(format!("JSONFormat: {why}"));
                    return (Self::new(&LogFormatPlan::Default).0, unknown);
                }
            },
            LogFormatPlan::Text(form) => {
                for piece in pieces(form) {
                    match piece {
                        Ok(message) => text(&mut parts, message),
                        Err(operator) => {
                            add_operator(&mut parts, operator, ValuePlace::Line, &mut unknown);
                        }
                    }
                }
            }
        }
        if !matches!(parts.last(), Some(FormatPart::Text(text)) if text.ends_with('\n')) {
            text(&mut parts, "\n");
        }
        let format = Self {
            sections: sections_of(parts),
            repeated: RepeatedTexts::default(),
        };
        (format, unknown)
    }

    /// Formats `record` and appends it to `line`.
    pub fn write(
        &self,
        record: &AccessRecord<'_>,
        request: Option<&LoggedRequest<'_>>,
        line: &mut Vec<u8>,
    ) {
        let texts = self.repeated.get(record, request.is_some(), || {
            let text = |section: &FormatSection| {
                let mut text = Vec::new();
                section.write_repeated(record, request, &mut text);
                TextBlocks::new(&text)
            };
            self.sections.iter().map(text).collect()
        });
        for (at, section) in self.sections.iter().enumerate() {
            match texts.get(at) {
                Some(text) => text.write_to(line),
                None => section.write_repeated(record, request, line),
            }
            if let Some((what, place)) = &section.value {
                what.write(record, request, *place, line);
            }
        }
    }
}

impl FormatSection {
    #[cold]
    fn write_repeated(
        &self,
        record: &AccessRecord<'_>,
        request: Option<&LoggedRequest<'_>>,
        line: &mut Vec<u8>,
    ) {
        for part in &self.repeated {
            match part {
                FormatPart::Text(text) => line.extend_from_slice(text.as_bytes()),
                FormatPart::Value(what, place) => what.write(record, request, *place, line),
            }
        }
    }
}

fn sections_of(parts: Vec<FormatPart>) -> Vec<FormatSection> {
    let mut sections = Vec::new();
    let mut section = FormatSection::default();
    for part in parts {
        match part {
            FormatPart::Value(what, place) if !what.is_repeated() => {
                section.value = Some((what, place));
                sections.push(std::mem::take(&mut section));
            }
            part => section.repeated.push(part),
        }
    }
    sections.push(section);
    sections
}

/// Appends literal text, merging it into the last part if that part is also text.
fn text(parts: &mut Vec<FormatPart>, more: &str) {
    match parts.last_mut() {
        Some(FormatPart::Text(text)) => text.push_str(more),
        _ => parts.push(FormatPart::Text(more.to_owned())),
    }
}

fn value(json: &Json, parts: &mut Vec<FormatPart>, unknown: &mut Vec<String>) {
    match json {
        Json::Object(members) => {
            let mut between = '{';
            for (name, member) in members {
                text(parts, &format!("{between}{}:", Json::from(name.as_str())));
                value(member, parts, unknown);
                between = ',';
            }
            text(parts, if members.is_empty() { "{}" } else { "}" });
        }
        Json::String(form) => {
            let found: Vec<_> = pieces(form).collect();
            if let [Err(operator)] = found[..] {
                add_operator(parts, operator, ValuePlace::Json, unknown);
                return;
            }
            text(parts, "\"");
            for piece in found {
                match piece {
                    Ok(message) => {
                        let quoted = Json::from(message).to_string();
                        text(parts, &quoted[1..quoted.len() - 1]);
                    }
                    Err(operator) => {
                        add_operator(parts, operator, ValuePlace::JsonString, unknown);
                    }
                }
            }
            text(parts, "\"");
        }
        other => text(parts, &other.to_string()),
    }
}

/// Splits a format string into literal text (`Ok`) and operators (`Err`).
fn pieces(form: &str) -> impl Iterator<Item = Result<&str, &str>> {
    let mut rest = form;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some(at) = rest.find('%') else {
            return Some(Ok(std::mem::take(&mut rest)));
        };
        if at > 0 {
            let (text, more) = rest.split_at(at);
            rest = more;
            return Some(Ok(text));
        }
        let inner = &rest[1..];
        match inner.find('%') {
            // `%%` is an escaped `%`.
            Some(0) => {
                rest = &inner[1..];
                Some(Ok("%"))
            }
            Some(end) => {
                rest = &inner[end + 1..];
                Some(Err(&inner[..end]))
            }
            None => Some(Ok(std::mem::take(&mut rest))),
        }
    })
}

/// Appends an operator to `parts`. An operator that never has a value is replaced by placeholder text. Unknown
/// operators are also recorded in `unknown`.
fn add_operator(
    parts: &mut Vec<FormatPart>,
    operator: &str,
    place: ValuePlace,
    unknown: &mut Vec<String>,
) {
    match LogOperator::parse(operator) {
        Some(LogOperator::Nothing) => text(parts, place.nothing()),
        Some(known) => parts.push(FormatPart::Value(known, place)),
        None => {
            unknown.push(format!("%{operator}%"));
            text(parts, place.nothing());
        }
    }
}

impl LogOperator {
    fn parse(operator: &str) -> Option<Self> {
        let found = match operator {
            "START_TIME" => Self::Start,
            "PROTOCOL" => Self::Protocol,
            "RESPONSE_CODE" => Self::Status,
            "GRPC_STATUS" | "GRPC_STATUS(CAMEL_STRING)" => Self::GrpcCamelCaseName,
            "GRPC_STATUS(SNAKE_STRING)" => Self::GrpcName,
            "GRPC_STATUS(NUMBER)" | "GRPC_STATUS_NUMBER" => Self::GrpcCode,
            "RESPONSE_FLAGS" => Self::Flags,
            "RESPONSE_CODE_DETAILS" => Self::StatusDetails,
            "CONNECTION_TERMINATION_DETAILS" => Self::EndDetails,
            "BYTES_RECEIVED" => Self::Received,
            "BYTES_SENT" => Self::Sent,
            "DURATION" => Self::Took,
            "RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)" => Self::Waited,
            "UPSTREAM_HOST" => Self::Upstream,
            "UPSTREAM_CLUSTER" => Self::Cluster,
            "DOWNSTREAM_LOCAL_ADDRESS" => Self::Local,
            "DOWNSTREAM_REMOTE_ADDRESS" => Self::Remote,
            "UPSTREAM_TRANSPORT_FAILURE_REASON" => Self::TransportFailure,
            "UPSTREAM_REQUEST_ATTEMPT_COUNT" => Self::Tries,
            "WEFT(DIRECTION)" => Self::Direction,
            "WEFT(SOURCE)" => Self::Source,
            "WEFT(DESTINATION)" => Self::Destination,
            "WEFT(REASON)" => Self::Reason,
            "WEFT(DETAIL)" => Self::Detail,
            // These operators have no value, because routes are unnamed and connections to other proxies are shared
            // between requests.
            "ROUTE_NAME" | "UPSTREAM_LOCAL_ADDRESS" | "REQUESTED_SERVER_NAME" => Self::Nothing,
            _ => {
                let (names, rest) = operator.strip_prefix("REQ(")?.split_once(')')?;
                let length = match rest {
                    "" => None,
                    rest => Some(rest.strip_prefix(':')?.parse().ok()?),
                };
                let names = names.split('?').map(LoggedRequestPart::parse);
                Self::Field(names.collect(), length)
            }
        };
        Some(found)
    }

    /// Returns `true` if the operator has the same value for all successful requests with the same status between two
    /// services.
    fn is_repeated(&self) -> bool {
        match self {
            Self::Protocol
            | Self::Status
            | Self::Flags
            | Self::StatusDetails
            | Self::EndDetails
            | Self::Cluster
            | Self::TransportFailure
            | Self::Tries
            | Self::Direction
            | Self::Source
            | Self::Destination
            | Self::Reason
            | Self::Detail
            | Self::Nothing => true,
            Self::Start
            | Self::Field(..)
            | Self::GrpcName
            | Self::GrpcCamelCaseName
            | Self::GrpcCode
            | Self::Received
            | Self::Sent
            | Self::Took
            | Self::Waited
            | Self::Upstream
            | Self::Local
            | Self::Remote => false,
        }
    }

    // Inlining lets each operator jump directly to the formatting code for its value type.
    #[inline(always)]
    fn write(
        &self,
        record: &AccessRecord<'_>,
        request: Option<&LoggedRequest<'_>>,
        place: ValuePlace,
        line: &mut Vec<u8>,
    ) {
        self.value(record, request).write(place, line);
    }

    #[inline(always)]
    fn value<'a, 'q: 'a>(
        &self,
        record: &AccessRecord<'a>,
        request: Option<&LoggedRequest<'q>>,
    ) -> LoggedValue<'a> {
        let text = LoggedValue::text;
        let address = |address: Option<&'a dyn LoggedAddress>| {
            address.map_or(LoggedValue::None, LoggedValue::Address)
        };
        let millis = |time: Duration| LoggedValue::Number(saturating_millis(time));
        let has_response = record.status != 0;
        match self {
            Self::Start => LoggedValue::Time(record.began),
            Self::Field(names, length) => {
                let found = request.and_then(|request| {
                    let mut names = names.iter();
                    names.find_map(|name| name.value(request))
                });
                let found = match found {
                    Some(found) => found,
                    None if names.iter().any(LoggedRequestPart::is_request_id) => {
                        text(record.request_id)
                    }
                    None => LoggedValue::None,
                };
                match (found, length) {
                    (LoggedValue::None, _) => LoggedValue::None,
                    (found, Some(length)) => found.cut(*length),
                    (found, None) => found,
                }
            }
            Self::Protocol => text(record.protocol),
            Self::Status => LoggedValue::Number(u64::from(record.status)),
            Self::GrpcName => text(record.grpc_status.map_or("", GrpcStatus::name)),
            Self::GrpcCamelCaseName => record.grpc_status.map_or(LoggedValue::None, camel_case),
            Self::GrpcCode => record.grpc_status.map_or(LoggedValue::None, |status| {
                LoggedValue::Number(status.code().into())
            }),
            Self::Flags => text(flags(record.reason)),
            Self::StatusDetails if request.is_none() => LoggedValue::None,
            Self::StatusDetails if record.reason.is_empty() => text("via_upstream"),
            Self::StatusDetails => text(record.reason),
            Self::EndDetails if request.is_none() => text(record.reason),
            Self::Received => LoggedValue::Number(record.bytes.0),
            Self::Sent => LoggedValue::Number(record.bytes.1),
            Self::Took => millis(record.took),
            Self::Waited => record
                .waited
                .filter(|_| has_response)
                .map_or(LoggedValue::None, millis),
            Self::Upstream => address(record.upstream),
            Self::Cluster => text(&record.pair.destination),
            Self::Local => address(record.local),
            Self::Remote => address(record.remote),
            Self::TransportFailure if flags(record.reason) == "UF" => text(record.detail),
            Self::Tries => LoggedValue::Number(u64::from(record.tries)),
            Self::Direction => text(record.pair.direction.name()),
            Self::Source => text(&record.pair.source),
            Self::Destination => text(&record.pair.destination),
            Self::Reason => text(record.reason),
            Self::Detail => text(record.detail),
            Self::EndDetails | Self::TransportFailure | Self::Nothing => LoggedValue::None,
        }
    }
}

impl LoggedRequestPart {
    /// Parses an attribute name as used in Envoy's `REQ` operator.
    fn parse(name: &str) -> Self {
        let name = name.to_ascii_lowercase();
        match name.as_str() {
            ":method" => Self::Method,
            ":path" => Self::Target,
            ":authority" => Self::Header("host".to_owned()),
            ORIGINAL_PATH => Self::OriginalPath,
            secret if SECRET_FIELDS.contains(&secret) => Self::SecretHeader(name),
            _ => Self::Header(name),
        }
    }

    fn is_request_id(&self) -> bool {
        matches!(self, Self::Header(name) if name == "x-request-id")
    }

    /// Returns the attribute's value with secrets redacted, or `None` if the request lacks the attribute.
    fn value<'q>(&self, request: &LoggedRequest<'q>) -> Option<LoggedValue<'q>> {
        let name = match self {
            Self::Method => return Some(LoggedValue::Text(request.method.into())),
            Self::Target => return Some(LoggedValue::Target(request.target.into())),
            Self::OriginalPath => ORIGINAL_PATH,
            Self::Header(name) | Self::SecretHeader(name) => name.as_str(),
        };
        let value = (request.header)(name)?;
        Some(match self {
            Self::OriginalPath => LoggedValue::Target(value),
            Self::SecretHeader(_) => LoggedValue::text(HIDDEN),
            _ => LoggedValue::Text(value),
        })
    }
}

/// Returns Envoy's CamelCase name for a gRPC status, such as `NotFound`.
fn camel_case(status: GrpcStatus) -> LoggedValue<'static> {
    let words = status
        .name()
        .split('_')
        .map(|word| word[..1].to_owned() + &word[1..].to_ascii_lowercase());
    match status {
        GrpcStatus::OK => LoggedValue::text("OK"),
        GrpcStatus::CANCELLED => LoggedValue::text("Canceled"),
        _ => LoggedValue::Text(words.collect::<String>().into_bytes().into()),
    }
}

/// Maps a weft reason ID to Envoy's response flags.
fn flags(reason: &str) -> &'static str {
    match reason {
        "" => "",
        "proxy.no_endpoint" => "UH",
        "proxy.connect"
        | "proxy.connect_timeout"
        | "proxy.connect_waited"
        | "proxy.no_application"
        | "proxy.no_port" => "UF",
        "proxy.limit" | "proxy.pending" => "UO",
        "proxy.timeout" => "UT",
        "proxy.upstream_gone" | "proxy.application_gone" | "proxy.answer_cut" => "UC",
        "proxy.upstream_protocol" | "proxy.application_protocol" | "proxy.wrong_protocol" => "UPE",
        "proxy.client_gone" => "DC",
        "proxy.rate" => "RL",
        "proxy.idle" => "SI",
        "fault.delay" => "DI",
        "fault.abort" => "FI",
        reason if reason.starts_with("http.") => "DPE",
        reason if reason.starts_with("tls.") || reason.starts_with("identity.") => "UF",
        _ => "",
    }
}
