//! The validated settings of a sidecar, which come only from environment variables.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_base::address::HttpAddress;
use weft_config::definition::{INTERVAL_MIN, service_parse};
use weft_config::runtime::{LogConfig, MinimumLogLevel};
use weft_discovery::AwsLoginOptions;
use weft_identity::Secret;
use weft_identity::cluster_ca::certificates;
use weft_identity::tls::TlsSettings;
use weft_proto::service_name::{ServiceName, parse_namespace};
use weft_server::sidecar_protocol::LEASE_RANGE;

use super::variables::SidecarVariables;

const SERVER_PORT: u16 = 8_300;
const PROXY_PORT: u16 = 21_000;
const STATUS_PORT: u16 = 21_001;
const DNS_PORT: u16 = 8_600;
const PORT_FORM: &str = "a port from 1 to 65535";
const NAME_FORM: &str = "a name of letters, digits, hyphens and underscores";

/// The settings of a sidecar.
pub(super) struct SidecarSettings {
    pub(super) servers: Vec<ServerHost>,
    pub(super) datacenter: String,
    pub(super) domain: String,
    /// `None` if the servers are on loopback and are reached without TLS.
    pub(super) tls: Option<TlsSettings>,
    pub(super) credential: SidecarCredential,
    pub(super) service: ServiceSettings,
    /// Address at which other proxies reach this sidecar. If `None`, the address is detected.
    pub(super) address: Option<IpAddr>,
    /// Containers of the ECS task that must be healthy. If empty, all containers with a health check must be healthy.
    pub(super) ecs_containers: Vec<String>,
    pub(super) dns: Option<SocketAddr>,
    pub(super) recursors: Vec<SocketAddr>,
    pub(super) status: Option<SocketAddr>,
    pub(super) lease: Duration,
    pub(super) start_timeout: Duration,
    pub(super) drain_delay: Duration,
    pub(super) drain_timeout: Duration,
    pub(super) log: LogConfig,
}

/// The host name or IP address of one or more servers, with their port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServerHost {
    pub(super) host: String,
    pub(super) port: u16,
}

/// The source of the sidecar's ACL token.
pub(super) enum SidecarCredential {
    /// A token, or the empty secret of the anonymous token.
    Token(Secret<String>),
    TokenFile(PathBuf),
    Login {
        auth_method: String,
        bearer: BearerSource,
    },
}

/// The source of the bearer token for a login.
pub(super) enum BearerSource {
    Text(Secret<String>),
    File(PathBuf),
    Aws(Box<AwsLoginOptions>),
}

/// The service that the sidecar registers.
pub(super) struct ServiceSettings {
    pub(super) name: String,
    pub(super) namespace: String,
    /// The application's port, or `None` if the application only makes calls.
    pub(super) port: Option<u16>,
    pub(super) proxy_port: u16,
    pub(super) tags: Vec<String>,
    pub(super) meta: BTreeMap<String, String>,
    pub(super) upstreams: Vec<SidecarUpstream>,
    pub(super) check: ApplicationCheck,
    pub(super) check_interval: Duration,
}

/// A service that the application calls at a local port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SidecarUpstream {
    /// Name of the service, optionally with its namespace.
    pub(super) name: String,
    pub(super) port: u16,
}

/// The health check of the application.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ApplicationCheck {
    None,
    Tcp,
    /// An HTTP request for this path.
    Http(String),
}

impl SidecarSettings {
    /// Reads the settings. On failure, returns a message for each invalid or unknown variable.
    pub(super) fn read(
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Vec<String>> {
        let mut variables = SidecarVariables::new(environment);
        let settings = Self::from_variables(&mut variables);
        settings.check_ports(&mut variables);
        let problems = variables.finish();
        if problems.is_empty() {
            Ok(settings)
        } else {
            Err(problems)
        }
    }

    fn from_variables(variables: &mut SidecarVariables) -> Self {
        variables.require("SERVERS", "the addresses of the servers");
        let servers = variables.list("SERVERS", "HOST or HOST:PORT", ServerHost::parse);
        let datacenter = variables.parsed("DATACENTER", NAME_FORM, name);
        let datacenter = datacenter.map_or_else(|| "dc1".to_owned(), |dc| dc.to_ascii_lowercase());
        let domain = variables.parsed("DOMAIN", "a DNS domain", |text| {
            let domain = text.trim_matches('.').to_ascii_lowercase();
            let is_valid = domain.split('.').all(|label| name(label).is_some());
            is_valid.then_some(domain)
        });
        let domain = domain.unwrap_or_else(|| "consul".to_owned());
        let tls = tls(variables, &servers).map(|tls| TlsSettings {
            datacenter: datacenter.clone(),
            domain: domain.clone(),
            ..tls
        });
        let lease = variables.parsed("LEASE", "a duration from 6s to 1h", |text| {
            duration(text).filter(|lease| LEASE_RANGE.contains(lease))
        });
        let mut seconds = |name, default| {
            let given = variables.parsed(name, "a duration of at most 1h, such as 10s", duration);
            given.unwrap_or(Duration::from_secs(default))
        };
        Self {
            start_timeout: seconds("START_TIMEOUT", 60),
            drain_delay: seconds("DRAIN_DELAY", 2),
            drain_timeout: seconds("DRAIN_TIMEOUT", 20),
            lease: lease.unwrap_or(Duration::from_secs(30)),
            servers,
            datacenter,
            domain,
            tls,
            credential: SidecarCredential::read(variables),
            service: ServiceSettings::read(variables),
            address: variables.parsed("ADDRESS", "the IP address of this container", |text| {
                text.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified())
            }),
            ecs_containers: variables.list("ECS_CONTAINERS", NAME_FORM, name),
            dns: listen_address(variables, "DNS_ADDRESS", DNS_PORT),
            recursors: variables.list("DNS_RECURSORS", "IP or IP:PORT", |text| {
                let bare = || text.parse().ok().map(|ip| SocketAddr::new(ip, 53));
                text.parse().ok().or_else(bare)
            }),
            status: status_address(variables),
            log: log(variables),
        }
    }

    /// Reports ports that are used twice. An upstream at the application's port would forward inbound requests to that
    /// upstream with this service's identity.
    fn check_ports(&self, variables: &mut SidecarVariables) {
        let service = &self.service;
        let upstreams = service.upstreams.iter();
        let upstreams = upstreams.map(|upstream| ("UPSTREAMS", Some(upstream.port)));
        let own = [
            ("PROXY_PORT", service.port.map(|_| service.proxy_port)),
            ("DNS_ADDRESS", self.dns.map(|at| at.port())),
            ("STATUS_ADDRESS", self.status.map(|at| at.port())),
            ("PORT", service.port),
        ];
        let mut users = BTreeMap::new();
        for (name, port) in own.into_iter().chain(upstreams) {
            if let Some(port) = port
                && let Some(other) = users.insert(port, name)
            {
                let text = format!("uses port {port}, which WEFT_SIDECAR_{other} already uses");
                variables.problem(name, text);
            }
        }
    }
}

impl ServerHost {
    fn parse(text: &str) -> Option<Self> {
        if text.parse::<IpAddr>().is_ok() {
            return Some(Self {
                host: text.to_owned(),
                port: SERVER_PORT,
            });
        }
        let address = HttpAddress::parse(text).ok()?;
        let is_bare = address.scheme.is_none() && address.path.is_empty();
        (is_bare && !address.host.is_empty()).then(|| Self {
            host: address.host,
            port: address.port.unwrap_or(SERVER_PORT),
        })
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl SidecarCredential {
    fn read(variables: &mut SidecarVariables) -> Self {
        variables.allow_one_of(&["TOKEN", "TOKEN_FILE", "AUTH_METHOD"]);
        let token = variables.text("TOKEN");
        let token_file = variables.text("TOKEN_FILE");
        let bearer = BearerSource::read(variables);
        match (variables.text("AUTH_METHOD"), bearer) {
            (Some(auth_method), Some(bearer)) => {
                return Self::Login {
                    auth_method,
                    bearer,
                };
            }
            (Some(_), None) => variables.problem(
                "AUTH_METHOD",
                "needs WEFT_SIDECAR_BEARER_TOKEN, WEFT_SIDECAR_BEARER_TOKEN_FILE or \
                 WEFT_SIDECAR_AWS_LOGIN=true",
            ),
            (None, _) => {}
        }
        match token_file {
            Some(path) => Self::TokenFile(path.into()),
            None => Self::Token(Secret::new(token.unwrap_or_default())),
        }
    }
}

impl BearerSource {
    fn read(variables: &mut SidecarVariables) -> Option<Self> {
        let is_aws = variables.flag("AWS_LOGIN");
        let sources = ["BEARER_TOKEN", "BEARER_TOKEN_FILE", "AWS_LOGIN"];
        let sources = if is_aws { &sources } else { &sources[..2] };
        variables.allow_one_of(sources);
        variables.require_for("AUTH_METHOD", sources);
        let aws = AwsLoginOptions {
            include_entity: variables.flag("AWS_INCLUDE_ENTITY"),
            sts_endpoint: variables.text("AWS_STS_ENDPOINT"),
            region: variables.text("AWS_STS_REGION"),
            server_id_header_value: variables.text("AWS_SERVER_ID"),
            credentials: None,
        };
        for name in [
            "AWS_INCLUDE_ENTITY",
            "AWS_STS_ENDPOINT",
            "AWS_STS_REGION",
            "AWS_SERVER_ID",
        ] {
            if variables.is_set(name) && !is_aws {
                variables.problem(name, "has no effect without WEFT_SIDECAR_AWS_LOGIN=true");
            }
        }
        let text = variables.text("BEARER_TOKEN");
        let file = variables.text("BEARER_TOKEN_FILE");
        text.map(|text| Self::Text(Secret::new(text)))
            .or_else(|| file.map(|path| Self::File(path.into())))
            .or_else(|| is_aws.then(|| Self::Aws(Box::new(aws))))
    }
}

impl ServiceSettings {
    fn read(variables: &mut SidecarVariables) -> Self {
        variables.require("SERVICE", "the application's service");
        variables.require_for(
            "PORT",
            &["PROXY_PORT", "CHECK", "CHECK_INTERVAL", "ECS_CONTAINERS"],
        );
        let meta = variables.list("META", "KEY=VALUE", |text| {
            let (key, value) = text.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        });
        if let Err(why) = service_parse::check_meta(&meta.iter().cloned().collect()) {
            variables.problem("META", format!("is invalid: {why}"));
        }
        let meta_count = meta.len();
        let meta = BTreeMap::from_iter(meta);
        if meta.len() < meta_count {
            variables.problem("META", "has a key twice");
        }
        let check = variables.parsed("CHECK", "tcp, none or an HTTP path", |text| match text {
            "tcp" => Some(ApplicationCheck::Tcp),
            "none" => Some(ApplicationCheck::None),
            path => (path.starts_with('/') && path.parse::<http::uri::PathAndQuery>().is_ok())
                .then(|| ApplicationCheck::Http(path.to_owned())),
        });
        let interval = variables.parsed("CHECK_INTERVAL", "a duration from 1s to 1h", |text| {
            duration(text).filter(|interval| *interval >= INTERVAL_MIN)
        });
        let namespace = variables.parsed("NAMESPACE", "the name of a namespace", |text| {
            parse_namespace(text).ok()
        });
        let upstream_form = "SERVICE:PORT or NAMESPACE/SERVICE:PORT";
        let proxy_port = variables.parsed("PROXY_PORT", PORT_FORM, port);
        let service = variables.parsed("SERVICE", NAME_FORM, name);
        Self {
            name: service.unwrap_or_default(),
            namespace: namespace.unwrap_or_default(),
            port: variables.parsed("PORT", PORT_FORM, port),
            proxy_port: proxy_port.unwrap_or(PROXY_PORT),
            tags: variables.list("TAGS", "a tag", |tag| {
                (!tag.is_empty()).then(|| tag.to_owned())
            }),
            meta,
            upstreams: variables.list("UPSTREAMS", upstream_form, SidecarUpstream::parse),
            check: check.unwrap_or(ApplicationCheck::Tcp),
            check_interval: interval.unwrap_or(Duration::from_secs(5)),
        }
    }

    pub(super) fn qualified_name(&self) -> String {
        ServiceName::new(&self.namespace, &self.name).to_string()
    }
}

impl SidecarUpstream {
    fn parse(text: &str) -> Option<Self> {
        let (service, local_port) = text.split_once(':')?;
        let is_valid = match service.split_once('/') {
            Some((namespace, service)) => {
                !namespace.is_empty()
                    && parse_namespace(namespace).is_ok()
                    && name(service).is_some()
            }
            None => name(service).is_some(),
        };
        is_valid.then_some(Self {
            name: service.to_owned(),
            port: port(local_port)?,
        })
    }
}

/// Returns the TLS settings for connections to the servers, without the datacenter and the domain.
fn tls(variables: &mut SidecarVariables, servers: &[ServerHost]) -> Option<TlsSettings> {
    variables.allow_one_of(&["CA_CERT", "CA_FILE"]);
    let (name, text) = match (variables.text("CA_CERT"), variables.text("CA_FILE")) {
        (Some(text), _) => ("CA_CERT", Ok(text)),
        (None, Some(path)) => ("CA_FILE", weft_config::read_text(Path::new(&path))),
        (None, None) => {
            if !servers.iter().all(ServerHost::is_loopback) {
                let text = "or WEFT_SIDECAR_CA_FILE is required, so that the sidecar sends its credential only to the servers";
                variables.problem("CA_CERT", text);
            }
            return None;
        }
    };
    let added_roots = certificates(&text);
    match text {
        Err(cause) => variables.problem(name, format!("cannot be read: {cause}")),
        Ok(_) if added_roots.is_empty() => variables.problem(name, "has no PEM certificate"),
        Ok(_) => {}
    }
    Some(TlsSettings {
        added_roots,
        verify_outgoing: true,
        verify_server_hostname: true,
        ..TlsSettings::default()
    })
}

/// Returns the address of the status port, or `None` if the port is off.
pub(super) fn status_address(variables: &mut SidecarVariables) -> Option<SocketAddr> {
    listen_address(variables, "STATUS_ADDRESS", STATUS_PORT)
}

fn listen_address(
    variables: &mut SidecarVariables,
    name: &'static str,
    default_port: u16,
) -> Option<SocketAddr> {
    let given = variables.parsed(name, "IP:PORT or off", |text| match text {
        "off" => Some(None),
        text => Some(Some(
            text.parse().ok().filter(|at: &SocketAddr| at.port() != 0)?,
        )),
    });
    given.unwrap_or_else(|| Some((Ipv4Addr::LOCALHOST, default_port).into()))
}

fn log(variables: &mut SidecarVariables) -> LogConfig {
    use MinimumLogLevel::{Debug, Error, Info, Trace, Warn};
    let level = variables.parsed("LOG_LEVEL", "trace, debug, info, warn or error", |text| {
        let mut levels = [Trace, Debug, Info, Warn, Error].into_iter();
        levels.find(|level| level.as_str().eq_ignore_ascii_case(text))
    });
    LogConfig {
        level: level.unwrap_or(Info),
        json: variables.flag("LOG_JSON"),
        syslog_facility: None,
        file: None,
        rotate_bytes: None,
        rotate_duration: Duration::MAX,
        rotate_max_files: None,
    }
}

fn name(text: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let starts_well = text.starts_with(|first: char| first.is_ascii_alphanumeric());
    (starts_well && text.len() <= 255 && text.bytes().all(is_plain)).then(|| text.to_owned())
}

fn port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

fn duration(text: &str) -> Option<Duration> {
    let duration = weft_proto::duration::parse(text).ok()?;
    (duration <= Duration::from_hours(1)).then_some(duration)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Reads the required variables, and the variables in `line`, such as `PORT=80 TAGS=a`.
    pub(in crate::agentless) fn read(line: &str) -> Result<SidecarSettings, Vec<String>> {
        let line = format!("SERVERS=127.0.0.1 SERVICE=web {line}");
        SidecarSettings::read(line.split_whitespace().map(|pair| {
            let (name, value) = pair.split_once('=').unwrap();
            (format!("WEFT_SIDECAR_{name}").into(), value.into())
        }))
    }

    #[test]
    fn servers_take_the_default_port() {
        let settings = read("SERVERS=::1,[::1]:1,localhost,127.0.0.2:2").unwrap();
        let servers = settings.servers.iter();
        let servers: Vec<_> = servers.map(|at| (at.host.as_str(), at.port)).collect();
        assert_eq!(
            servers,
            [
                ("::1", 8300),
                ("::1", 1),
                ("localhost", 8300),
                ("127.0.0.2", 2)
            ]
        );
    }

    #[test]
    fn each_problem_names_its_variable() {
        for (line, expected) in [
            ("SERVERS=", "SERVERS is not set"),
            ("SERVERS=https://a", "SERVERS needs HOST or HOST:PORT"),
            (
                "SERVERS=192.0.2.1",
                "CA_CERT or WEFT_SIDECAR_CA_FILE is required",
            ),
            ("CA_CERT=text", "CA_CERT has no PEM certificate"),
            ("CA_FILE=/no/such/file", "CA_FILE cannot be read"),
            ("SERVICE=a/b", "SERVICE needs a name"),
            ("PORT=0", "PORT needs a port"),
            (
                "UPSTREAM=db:1",
                "UPSTREAM is unknown; did you mean WEFT_SIDECAR_UPSTREAMS?",
            ),
            ("UPSTREAMS=db:1,cache", "UPSTREAMS needs SERVICE:PORT"),
            ("UPSTREAMS=db.dc2.dc:1", "UPSTREAMS needs SERVICE:PORT"),
            (
                "PORT=80 UPSTREAMS=db:80",
                "UPSTREAMS uses port 80, which WEFT_SIDECAR_PORT",
            ),
            (
                "CHECK=/health",
                "CHECK has no effect without WEFT_SIDECAR_PORT",
            ),
            (
                "PORT=80 CHECK=health",
                "CHECK needs tcp, none or an HTTP path",
            ),
            ("META=a=1,a=2", "META has a key twice"),
            ("META=a.b=1", "META is invalid"),
            ("LEASE=1s", "LEASE needs a duration from 6s"),
            ("DRAIN_DELAY=-1s", "DRAIN_DELAY needs a duration"),
            ("ADDRESS=0.0.0.0", "ADDRESS needs the IP address"),
            ("TOKEN=s3cret TOKEN_FILE=f", "TOKEN cannot be combined with"),
            (
                "AUTH_METHOD=jwt",
                "AUTH_METHOD needs WEFT_SIDECAR_BEARER_TOKEN",
            ),
            ("BEARER_TOKEN=s3cret", "BEARER_TOKEN has no effect without"),
            (
                "AWS_STS_REGION=eu-west-1",
                "AWS_STS_REGION has no effect without",
            ),
            ("TOKN=s3cret", "TOKN is unknown"),
        ] {
            let problems = read(line).err().unwrap_or_default();
            let [problem] = &problems[..] else {
                panic!("{line}: {problems:?}");
            };
            let start = format!("WEFT_SIDECAR_{expected}");
            assert!(problem.starts_with(&start), "{line}: {problem}");
            assert!(!problem.contains("s3cret"), "{line}: {problem}");
        }
    }

    #[test]
    fn all_problems_are_reported_together() {
        assert_eq!(read("PORT=x LEASE=y Z=1").err().unwrap().len(), 3);
    }
}
