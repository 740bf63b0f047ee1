//! Sends the proxies' trace spans to collectors.
//!
//! This module reads the tracing settings of a proxy ([`plan`]). `collector` queues spans and retries requests,
//! `protocol` builds the requests and interprets the responses, and `otlp`, `grpc` and `zipkin` implement the
//! encodings.

mod collector;
mod grpc;
mod otlp;
mod protocol;
mod zipkin;

use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue, Uri};
use serde_json::Value;
use weft_proto::v1;
use weft_proxy::filter::headers::may_change;
use weft_proxy::observe::trace::{SpanEncoding, SpanExport, TracePlan};

pub(crate) use self::collector::TraceCollector;
pub(crate) use self::otlp::QueuedSpans;
use super::sampling::sampled_share;
use crate::problem::ProxyProblem;

const ZIPKIN_PATH: &str = "/api/v2/spans";

/// Returns a proxy's tracing settings from `proxy-defaults` and its registration, or `None` if no collector is
/// configured.
pub(crate) fn plan(service: &v1::Service, problems: &mut Vec<ProxyProblem>) -> Option<TracePlan> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    let config = &proxy["Config"];
    for name in ["tracing_endpoint", "tracing_protocol", "tracing_ca"] {
        if !matches!(config[name], Value::Null | Value::String(_)) {
            problems.push(ProxyProblem::unusable_setting(format!(
                "{name} must be a string, and is ignored"
            )));
        }
    }
    let endpoint = config["tracing_endpoint"]
        .as_str()
        .filter(|text| !text.is_empty())?;
    let export = export(endpoint, config)
        .map_err(|why| problems.push(ProxyProblem::new("proxy.tracing", why)))
        .ok()?;
    if endpoint
        .split('/')
        .nth(2)
        .is_some_and(|authority| authority.contains('@'))
    {
        problems.push(ProxyProblem::unusable_setting("the user and password in tracing_endpoint are not sent: set Authorization in tracing_headers"));
    }
    let instance = proxy["DestinationServiceID"]
        .as_str()
        .filter(|id| !id.is_empty());
    Some(TracePlan {
        endpoint: endpoint.to_owned(),
        share: sampled_share(config, "tracing_percent", problems),
        export: SpanExport {
            instance: instance.unwrap_or(&service.id).to_owned(),
            version: service.meta.get("version").cloned().unwrap_or_default(),
            ..export
        }
        .into(),
    })
}

fn export(endpoint: &str, config: &Value) -> Result<SpanExport, String> {
    let encoding = match config["tracing_protocol"].as_str().unwrap_or_default() {
        "" if endpoint.ends_with(ZIPKIN_PATH) => SpanEncoding::Zipkin,
        "" | "http/json" => SpanEncoding::OtlpJson,
        "http/protobuf" => SpanEncoding::OtlpProtobuf,
        "grpc" => SpanEncoding::OtlpGrpc,
        "zipkin" => SpanEncoding::Zipkin,
        other => {
            return Err(format!(
                "tracing_protocol {other:?} is not supported: use grpc, http/protobuf, http/json or zipkin"
            ));
        }
    };
    collector_url(endpoint, encoding).map_err(|why| format!("tracing_endpoint: {why}"))?;
    let authorities = config["tracing_ca"].as_str().unwrap_or_default();
    if !authorities.is_empty() {
        weft_outbound::parse_roots(authorities)
            .map_err(|why| format!("tracing_ca must be the text of certificates in PEM: {why}"))?;
    }
    let headers = headers(&config["tracing_headers"])?;
    if encoding == SpanEncoding::OtlpGrpc
        && let Some(name) = headers.keys().find(|name| grpc::is_reserved_header(name))
    {
        return Err(format!(
            "tracing_headers: the header {name:?} is reserved by gRPC"
        ));
    }
    Ok(SpanExport {
        encoding: encoding.into(),
        headers,
        authorities: authorities.to_owned(),
        ..SpanExport::default()
    })
}

fn headers(written: &Value) -> Result<BTreeMap<String, String>, String> {
    // Consul's tools convert an HCL block into a list containing a single object.
    let object = written
        .get(0)
        .filter(|_| written.get(1).is_none())
        .unwrap_or(written);
    let headers: Option<BTreeMap<String, String>> = serde_json::from_value(object.clone())
        .map_err(|_| "tracing_headers must be an object with a string value for each name")?;
    let headers = headers.unwrap_or_default();
    for (name, value) in &headers {
        if !may_change(name)
            || HeaderName::try_from(name).is_err()
            || HeaderValue::try_from(value).is_err()
        {
            return Err(format!(
                "tracing_headers: the header {name:?} cannot be sent"
            ));
        }
    }
    Ok(headers)
}

/// Parses the collector URL, filling in the protocol's default port and path if they are missing.
fn collector_url(endpoint: &str, encoding: SpanEncoding) -> Result<Uri, &'static str> {
    let uri: Uri = endpoint.parse().map_err(|_| "not a URL")?;
    let (usual_port, usual_path) = match encoding {
        SpanEncoding::Zipkin => (9411, ZIPKIN_PATH),
        SpanEncoding::OtlpJson | SpanEncoding::OtlpProtobuf => (4318, "/v1/traces"),
        SpanEncoding::OtlpGrpc => (grpc::DEFAULT_PORT, grpc::EXPORT_PATH),
    };
    let (scheme, port) = match uri.scheme_str() {
        Some("http") => ("http", uri.port_u16().or(Some(usual_port))),
        Some("https") => ("https", uri.port_u16()),
        Some("grpc" | "grpcs") => {
            return Err(
                "it must begin with http:// or https://; for gRPC, set tracing_protocol to grpc",
            );
        }
        _ => return Err("it must begin with http:// or https://"),
    };
    let host = uri.host().ok_or("the URL has no host")?;
    // `Uri` treats an invalid port as a missing port.
    let written_port = uri
        .authority()
        .and_then(|authority| authority.as_str().rsplit_once(host)?.1.strip_prefix(':'));
    if uri.port().is_none() && written_port.is_some_and(|port| !port.is_empty()) {
        return Err("the port must be a number up to 65535");
    }
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let path = match uri.path() {
        "" | "/" => usual_path,
        path => path,
    };
    if encoding == SpanEncoding::OtlpGrpc && (path != usual_path || uri.query().is_some()) {
        return Err(
            "with tracing_protocol grpc, the URL has no path or query, for example http://collector:4317",
        );
    }
    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    format!("{scheme}://{host}{port}{path}{query}")
        .parse()
        .map_err(|_| "the URL has an invalid path")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn collector_url_is_parsed_with_protocol_defaults() {
        for (endpoint, encoding, expected) in [
            (
                "http://[::1]:80/spans?a=1",
                SpanEncoding::OtlpJson,
                "http://[::1]:80/spans?a=1",
            ),
            (
                "http://collector",
                SpanEncoding::OtlpJson,
                "http://collector:4318/v1/traces",
            ),
            (
                "https://collector",
                SpanEncoding::OtlpProtobuf,
                "https://collector/v1/traces",
            ),
            (
                "http://zipkin/",
                SpanEncoding::Zipkin,
                "http://zipkin:9411/api/v2/spans",
            ),
        ] {
            assert_eq!(collector_url(endpoint, encoding).unwrap(), expected);
        }
        for odd in ["ftp://collector", "collector:4318", "", "/v1/traces"] {
            assert!(collector_url(odd, SpanEncoding::OtlpJson).is_err(), "{odd}");
        }
    }

    #[test]
    fn grpc_endpoint_requires_scheme_and_rejects_path() {
        for (endpoint, origin) in [
            ("http://collector", "http://collector:4317"),
            ("http://user:password@[::1]:9000/", "http://[::1]:9000"),
            ("https://collector", "https://collector"),
        ] {
            let url = collector_url(endpoint, SpanEncoding::OtlpGrpc).unwrap();
            assert_eq!(url.to_string(), format!("{origin}{}", grpc::EXPORT_PATH));
        }
        for (endpoint, expected) in [
            ("collector:4317", "http://"),
            ("grpc://collector", "tracing_protocol"),
            ("http://collector/v1/traces", "no path"),
            ("http://collector?key=1", "no path or query"),
            ("http://collector:99999", "port"),
        ] {
            let error = collector_url(endpoint, SpanEncoding::OtlpGrpc).unwrap_err();
            assert!(error.contains(expected), "{endpoint}: {error}");
        }
    }

    #[test]
    fn grpc_is_selected_by_protocol_setting_not_by_port() {
        let encoding =
            |config| export("http://collector:4317", &config).map(|export| export.encoding());
        assert_eq!(encoding(json!({})), Ok(SpanEncoding::OtlpJson));
        assert_eq!(
            encoding(json!({"tracing_protocol": "grpc"})),
            Ok(SpanEncoding::OtlpGrpc)
        );
        let reserved =
            json!({"tracing_protocol": "grpc", "tracing_headers": {"Grpc-Encoding": "gzip"}});
        assert!(encoding(reserved).unwrap_err().contains("reserved"));
    }

    #[test]
    fn setting_with_wrong_type_is_reported() {
        let config = json!({"tracing_endpoint": "http://collector", "tracing_protocol": ["grpc"]});
        let service = v1::Service {
            proxy_json: json!({"Config": config}).to_string(),
            ..v1::Service::default()
        };
        let mut problems = Vec::new();
        assert!(plan(&service, &mut problems).is_some());
        assert_eq!(problems.len(), 1);
        assert!(
            problems[0]
                .detail
                .starts_with("tracing_protocol must be a string")
        );
    }

    #[test]
    fn invalid_setting_error_does_not_leak_secret() {
        for (name, value) in [
            ("tracing_protocol", json!("thrift")),
            ("tracing_ca", json!("ca.pem")),
            ("tracing_headers", json!("key=secret")),
            ("tracing_headers", json!({"key": "secret\n"})),
            ("tracing_headers", json!({"Content-Length": "1"})),
        ] {
            let why = export("http://collector", &json!({name: value})).unwrap_err();
            assert!(why.starts_with(name) && !why.contains("secret"), "{why}");
        }
        assert_eq!(headers(&json!([{"key": "a"}])).unwrap()["key"], "a");
    }
}
