//! Parses a check definition from JSON or HCL and validates the combination of fields.
//!
//! Error messages match Consul's where an equivalent exists. Whether this agent may run the check is decided elsewhere.
//!
//! See Consul's "Health check configuration reference", and "Register Check" in the Consul HTTP API docs.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use weft_base::platform::PlatformFeature;

use super::OVERLAY_KEY_PREFIX;
use super::check::{
    AliasCheck, CheckDefinition, CheckKind, CheckSchedule, DEREGISTER_AFTER_MIN, DockerCheck,
    GrpcCheck, H2PingCheck, HttpCheck, INTERVAL_MIN, OUTPUT_MAX_LIMIT, OsServiceCheck, ScriptCheck,
    TargetTls, TcpCheck, UdpCheck,
};
use super::fields::{ObjectReader, UnknownKeys};
use super::http_expectation::HttpExpectation;
use super::service::DefinitionError;
use super::status::CheckStatus;
use super::threshold::CheckThresholds;

/// Maximum total length of a script's arguments; Linux has this limit for a single argument.
const ARGS_MAX_BYTES: usize = 131_072;
/// Maximum length of the name of a systemd unit or a container.
const NAME_MAX_BYTES: usize = 255;

/// All fields that a check may have, before the combination is validated.
struct RawCheck {
    check: CheckDefinition,
    ttl: Duration,
    schedule: CheckSchedule,
    tls: TargetTls,
    http: String,
    tcp: String,
    udp: String,
    grpc: String,
    h2ping: String,
    os_service: String,
    args: Vec<String>,
    script: String,
    docker: String,
    shell: String,
    alias_node: String,
    alias_service: String,
    failures_before_warning: Option<u32>,
    method: String,
    header: BTreeMap<String, Vec<String>>,
    body: String,
    tcp_use_tls: bool,
    grpc_use_tls: bool,
    h2ping_use_tls: bool,
    disable_redirects: bool,
    expectation: HttpExpectation,
}

/// Parses one check at `path`, without requiring a name or an id.
pub fn parse_check(
    path: &str,
    value: &Value,
    unknown: UnknownKeys,
) -> Result<CheckDefinition, DefinitionError> {
    let mut fields = ObjectReader::open(path, value, unknown)?;
    // Ignore these fields. In a standalone check, `Definition` may duplicate the top-level parameters, and only the
    // top-level values are used.
    fields.take(&["Definition", "EnterpriseMeta", "Namespace", "Partition"]);
    let raw = read(&mut fields)?;
    fields.finish()?;
    validate_check(raw)
}

/// Parses the remaining fields as a polled check. Returns `None` if they select no polled type.
pub(super) fn parse_polled(
    mut fields: ObjectReader<'_>,
) -> Result<Option<CheckDefinition>, DefinitionError> {
    let raw = read(&mut fields)?;
    fields.finish()?;
    if raw.polled().is_empty() && raw.script.is_empty() {
        return Ok(None);
    }
    validate_check(raw).map(Some)
}

fn read(fields: &mut ObjectReader<'_>) -> Result<RawCheck, DefinitionError> {
    Ok(RawCheck {
        check: read_common(fields)?,
        ttl: fields.duration(&["TTL"])?,
        schedule: CheckSchedule {
            interval: fields.duration(&["Interval"])?,
            timeout: fields.duration(&["Timeout"])?,
        },
        tls: TargetTls {
            server_name: fields.text(&["TLSServerName"])?,
            skip_verify: fields.flag(&["TLSSkipVerify"])?,
        },
        http: fields.text(&["HTTP"])?,
        tcp: fields.text(&["TCP"])?,
        udp: fields.text(&["UDP"])?,
        grpc: fields.text(&["GRPC"])?,
        h2ping: fields.text(&["H2PING"])?,
        os_service: fields.text(&["OSService"])?,
        args: fields.texts(&["Args", "ScriptArgs"])?,
        script: fields.text(&["Script"])?,
        docker: fields.text(&["DockerContainerID"])?,
        shell: fields.text(&["Shell"])?,
        alias_node: fields.text(&["AliasNode"])?,
        alias_service: fields.text(&["AliasService"])?,
        failures_before_warning: count(fields, "FailuresBeforeWarning")?,
        method: fields.text(&["Method"])?,
        header: fields.header_map(&["Header"])?,
        body: fields.text(&["Body"])?,
        tcp_use_tls: fields.flag(&["TCPUseTLS"])?,
        grpc_use_tls: fields.flag(&["GRPCUseTLS"])?,
        h2ping_use_tls: fields.flag_or_absent(&["H2PingUseTLS"])?.unwrap_or(true),
        disable_redirects: fields.flag(&["DisableRedirects"])?,
        expectation: HttpExpectation::read(fields)?,
    })
}

/// Reads the fields that are common to all check types.
fn read_common(fields: &mut ObjectReader<'_>) -> Result<CheckDefinition, DefinitionError> {
    let deregister = fields.duration(&["DeregisterCriticalServiceAfter"])?;
    Ok(CheckDefinition {
        id: fields.text(&["CheckID", "ID"])?,
        name: fields.text(&["Name"])?,
        notes: fields.text(&["Notes"])?,
        service_id: fields.text(&["ServiceID"])?,
        token: fields.text(&["Token"])?,
        status: status(&fields.text(&["Status"])?)?,
        kind: CheckKind::Maintenance,
        thresholds: CheckThresholds {
            success_before_passing: count(fields, "SuccessBeforePassing")?.unwrap_or(0),
            failures_before_warning: None,
            failures_before_critical: count(fields, "FailuresBeforeCritical")?.unwrap_or(0),
        },
        output_max_size: output_max_size(fields)?,
        deregister_critical_service_after: (!deregister.is_zero())
            .then(|| deregister.max(DEREGISTER_AFTER_MIN)),
    })
}

impl RawCheck {
    /// Returns the names of the polled check types for which parameters are set.
    fn polled(&self) -> Vec<&'static str> {
        // As in Consul, a container ID without `args` does not select a check type. It only specifies where the command
        // runs.
        let script = !self.args.is_empty();
        [
            (script && self.docker.is_empty(), "args"),
            (script && !self.docker.is_empty(), "docker_container_id"),
            (!self.http.is_empty(), "http"),
            (!self.tcp.is_empty(), "tcp"),
            (!self.udp.is_empty(), "udp"),
            (!self.grpc.is_empty(), "grpc"),
            (!self.h2ping.is_empty(), "h2ping"),
            (!self.os_service.is_empty(), "os_service"),
        ]
        .into_iter()
        .filter(|(is_given, _)| *is_given)
        .map(|(_, name)| name)
        .collect()
    }

    fn is_alias(&self) -> bool {
        !self.alias_node.is_empty() || !self.alias_service.is_empty()
    }
}

fn validate_check(mut raw: RawCheck) -> Result<CheckDefinition, DefinitionError> {
    if !raw.script.is_empty() {
        return Err(DefinitionError::invalid(
            "check.script.legacy",
            "script is no longer supported, because a shell interpreted its value; specify the program and its arguments as a list instead: args = [\"/bin/sh\", \"-c\", \"...\"]",
        ));
    }
    let polled = raw.polled();
    validate_times(&raw, !polled.is_empty())?;
    if polled.len() > 1 {
        return Err(DefinitionError::invalid(
            "check.type.several",
            format!(
                "a check may have only one of args, docker_container_id, http, tcp, udp, grpc, h2ping, os_service; this one has {}",
                polled.join(" and ")
            ),
        ));
    }
    if raw.check.id.starts_with(OVERLAY_KEY_PREFIX) {
        let message = format!("IDs that begin with {OVERLAY_KEY_PREFIX} are reserved");
        return Err(DefinitionError::invalid("check.id.reserved", message));
    }
    validate_expectation(&raw)?;
    let thresholds = validate_thresholds(&raw)?;
    raw.schedule.interval = raw.schedule.interval.max(INTERVAL_MIN);
    let common = CheckDefinition {
        thresholds,
        ..raw.check.clone()
    };
    Ok(CheckDefinition {
        kind: kind(raw, polled.first().copied())?,
        ..common
    })
}

fn kind(raw: RawCheck, polled: Option<&str>) -> Result<CheckKind, DefinitionError> {
    let pace = raw.schedule;
    let tls = raw.tls;
    Ok(match polled {
        Some("http") => {
            validate_url(&raw.http)?;
            validate_http_request(&raw.method, &raw.header)?;
            CheckKind::Http(HttpCheck {
                url: raw.http,
                method: raw.method,
                header: raw.header,
                body: raw.body,
                schedule: pace,
                tls,
                disable_redirects: raw.disable_redirects,
                expectation: raw.expectation,
            })
        }
        Some("tcp") => CheckKind::Tcp(TcpCheck {
            address: raw.tcp,
            schedule: pace,
            use_tls: raw.tcp_use_tls,
            tls,
        }),
        Some("udp") => CheckKind::Udp(UdpCheck {
            address: raw.udp,
            schedule: pace,
        }),
        Some("grpc") => {
            validate_grpc_target(&raw.grpc)?;
            CheckKind::Grpc(GrpcCheck {
                target: raw.grpc,
                schedule: pace,
                use_tls: raw.grpc_use_tls,
                tls,
            })
        }
        Some("h2ping") => CheckKind::H2Ping(H2PingCheck {
            address: raw.h2ping,
            schedule: pace,
            use_tls: raw.h2ping_use_tls,
            tls,
        }),
        Some("os_service") => {
            // Windows has services such as `MSSQL$SQLEXPRESS` and `Apache Tomcat (x64)`.
            let punctuation = if PlatformFeature::WindowsServices.is_supported() {
                "-_.@:$#+() "
            } else {
                "-_.@:\\"
            };
            validate_name("os_service", &raw.os_service, punctuation)?;
            CheckKind::OsService(OsServiceCheck {
                unit: raw.os_service,
                schedule: pace,
            })
        }
        Some("args") => {
            validate_args(&raw.args)?;
            CheckKind::Script(ScriptCheck {
                args: raw.args,
                schedule: pace,
            })
        }
        Some(_) => {
            validate_args(&raw.args)?;
            validate_name("docker_container_id", &raw.docker, "-_.")?;
            CheckKind::Docker(DockerCheck {
                container: raw.docker,
                args: raw.args,
                shell: raw.shell,
                schedule: pace,
            })
        }
        None if !raw.alias_node.is_empty() || !raw.alias_service.is_empty() => {
            CheckKind::Alias(AliasCheck {
                node: raw.alias_node,
                service_id: raw.alias_service,
            })
        }
        None => CheckKind::Ttl { ttl: raw.ttl },
    })
}

/// Validates `Interval` and `TTL` using Consul's rules and error messages.
fn validate_times(raw: &RawCheck, polled: bool) -> Result<(), DefinitionError> {
    let refuse = |message: &str| Err(DefinitionError::invalid("check.times", message));
    let has_ttl = !raw.ttl.is_zero();
    if !raw.schedule.interval.is_zero() && has_ttl {
        return refuse("Interval and TTL cannot both be specified");
    }
    if polled && raw.schedule.interval.is_zero() {
        return refuse(
            "Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks",
        );
    }
    if polled && raw.is_alias() {
        return refuse("Interval cannot be set for Alias checks");
    }
    if raw.is_alias() && has_ttl {
        return refuse("TTL must be not be set for Alias checks");
    }
    if !polled && !raw.is_alias() && !has_ttl {
        return refuse("TTL must be > 0 for TTL checks");
    }
    Ok(())
}

/// Rejects conditions on a response that the check would never receive.
fn validate_expectation(raw: &RawCheck) -> Result<(), DefinitionError> {
    if raw.http.is_empty()
        && let Some((name, _)) = raw.expectation.fields().next()
    {
        let message = format!("{name} applies only to HTTP checks: remove it, or set HTTP");
        return Err(DefinitionError::invalid("check.http.only", message));
    }
    if raw.expectation.needs_body() && raw.method == "HEAD" {
        return Err(DefinitionError::invalid(
            "check.http.body",
            "ExpectBody and RejectBody need a body, which a response to HEAD does not have: use another Method",
        ));
    }
    Ok(())
}

/// Accepts `host:port` and `host:port/service`.
fn validate_grpc_target(target: &str) -> Result<(), DefinitionError> {
    let address = target.split('/').next().unwrap_or_default();
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(()),
        _ => Err(DefinitionError::invalid(
            "check.grpc.target",
            format!(
                "invalid GRPC check target {target:?}: it must be host:port or host:port/service"
            ),
        )),
    }
}

/// Validates a name that becomes part of a command line or URL path. Accepts only letters, digits and the characters in
/// `also`, and rejects a leading `-` or `.`.
fn validate_name(field: &str, name: &str, also: &str) -> Result<(), DefinitionError> {
    let fine = name.len() <= NAME_MAX_BYTES
        && !name.starts_with(['-', '.'])
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || also.contains(c));
    if fine {
        return Ok(());
    }
    Err(DefinitionError::invalid(
        "check.name.invalid",
        format!(
            "invalid {field} {name:?}: it may have letters, digits and {also}, must not begin with - or a dot, and has at most {NAME_MAX_BYTES} bytes"
        ),
    ))
}

fn validate_args(args: &[String]) -> Result<(), DefinitionError> {
    let refuse = |why: String| Err(DefinitionError::invalid("check.args", why));
    if args.first().is_none_or(String::is_empty) {
        return refuse("args must begin with a program".to_owned());
    }
    if args.iter().any(|arg| arg.contains('\0')) {
        return refuse("args must not contain NUL".to_owned());
    }
    let size: usize = args.iter().map(|arg| arg.len() + 1).sum();
    if size > ARGS_MAX_BYTES {
        return refuse(format!(
            "args are {size} bytes, more than the limit of {ARGS_MAX_BYTES}"
        ));
    }
    Ok(())
}

fn validate_thresholds(raw: &RawCheck) -> Result<CheckThresholds, DefinitionError> {
    let critical = raw.check.thresholds.failures_before_critical;
    if raw
        .failures_before_warning
        .is_some_and(|warning| warning > critical)
    {
        return Err(DefinitionError::invalid(
            "check.thresholds",
            "FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
        ));
    }
    let failures_before_warning = raw.failures_before_warning.filter(|warning| *warning > 0);
    Ok(CheckThresholds {
        failures_before_warning,
        ..raw.check.thresholds
    })
}

fn validate_url(url: &str) -> Result<(), DefinitionError> {
    let refuse = |why: &str| {
        Err(DefinitionError::invalid(
            "check.http.url",
            format!("invalid HTTP check URL {url:?}: {why}"),
        ))
    };
    let Ok(uri) = weft_base::url::with_host(url).parse::<http::Uri>() else {
        return refuse("it does not parse as a URL");
    };
    match (uri.scheme_str(), uri.host()) {
        (Some("http" | "https"), Some(host)) if !host.is_empty() => Ok(()),
        (Some("http" | "https"), _) => refuse("it has no host"),
        _ => refuse("it must begin with http:// or https://"),
    }
}

fn validate_http_request(
    method: &str,
    header: &BTreeMap<String, Vec<String>>,
) -> Result<(), DefinitionError> {
    if !method.is_empty() && http::Method::from_bytes(method.as_bytes()).is_err() {
        let message = format!("invalid HTTP check method {method:?}");
        return Err(DefinitionError::invalid("check.http.method", message));
    }
    for (name, values) in header {
        let fine = http::HeaderName::from_bytes(name.as_bytes()).is_ok()
            && values
                .iter()
                .all(|value| http::HeaderValue::from_str(value).is_ok());
        if !fine {
            let message = format!("invalid HTTP check header {name:?}");
            return Err(DefinitionError::invalid("check.http.header", message));
        }
    }
    Ok(())
}

fn status(word: &str) -> Result<Option<CheckStatus>, DefinitionError> {
    if word.is_empty() {
        return Ok(None);
    }
    match CheckStatus::parse(word) {
        Some(status) => Ok(Some(status)),
        None => Err(DefinitionError::invalid(
            "check.status",
            "Status for checks must 'passing', 'warning', 'critical'",
        )),
    }
}

fn count(
    fields: &mut ObjectReader<'_>,
    name: &'static str,
) -> Result<Option<u32>, DefinitionError> {
    let Some(number) = fields.integer(&[name])? else {
        return Ok(None);
    };
    match u32::try_from(number) {
        Ok(number) => Ok(Some(number)),
        Err(_) => Err(DefinitionError::invalid(
            "check.thresholds",
            format!("{name} must be between 0 and {}", u32::MAX),
        )),
    }
}

fn output_max_size(fields: &mut ObjectReader<'_>) -> Result<Option<usize>, DefinitionError> {
    match fields.integer(&["OutputMaxSize"])? {
        None | Some(0) => Ok(None),
        Some(size) => match usize::try_from(size) {
            Ok(size) if size <= OUTPUT_MAX_LIMIT => Ok(Some(size)),
            Ok(_) => Err(DefinitionError::invalid(
                "check.output_max_size",
                format!("OutputMaxSize must not exceed {OUTPUT_MAX_LIMIT}"),
            )),
            Err(_) => Err(DefinitionError::invalid(
                "check.output_max_size",
                "MaxOutputMaxSize must be positive",
            )),
        },
    }
}
