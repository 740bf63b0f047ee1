//! Resolves the agent's address and credentials. The order of precedence is flags, `WEFT_*`, `CONSUL_*`, then defaults.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use weft_base::address::{AddressError, AddressScheme, HttpAddress};
use weft_base::{BOOLEAN_VALUES, excerpt, parse_bool};

use super::tls::{self, AgentTlsConnector, TlsFiles};
use crate::failure::CliFailure;
use crate::output::{FormatArgs, OutputFormat};

const ADDRESS_FORMS: &str = "write HOST:PORT, http://HOST:PORT/PATH, https://HOST:PORT/PATH or unix:///PATH; port and path are optional";

/// Flags of every command that calls an agent.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Agent")]
pub struct ClientArgs {
    /// Address of the agent: host:port, http://…, https://… or unix:///path [env: WEFT_HTTP_ADDR, CONSUL_HTTP_ADDR]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http_addr: Option<String>,
    /// ACL token [env: WEFT_HTTP_TOKEN, CONSUL_HTTP_TOKEN]
    #[arg(long)]
    pub(crate) token: Option<String>,
    /// File with the ACL token; - reads standard input [env: WEFT_HTTP_TOKEN_FILE, CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// PEM file of the CAs that verify the agent's certificate [env: WEFT_CACERT, CONSUL_CACERT]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Directory of CA files [env: WEFT_CAPATH, CONSUL_CAPATH]
    #[arg(long, value_name = "DIR")]
    pub(crate) ca_path: Option<PathBuf>,
    /// PEM file of the client certificate [env: WEFT_CLIENT_CERT, CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "FILE")]
    pub(crate) client_cert: Option<PathBuf>,
    /// PEM file of the client certificate's key [env: WEFT_CLIENT_KEY, CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "FILE")]
    pub(crate) client_key: Option<PathBuf>,
    /// Expected name in the agent's certificate [env: WEFT_TLS_SERVER_NAME, CONSUL_TLS_SERVER_NAME]
    #[arg(long, value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
    /// Datacenter to query; default: the agent's own
    #[arg(long, value_name = "NAME")]
    pub(crate) datacenter: Option<String>,
    /// Allow any server to answer, not only the leader
    #[arg(long)]
    pub(crate) stale: bool,
    /// Namespace of the services that are named without one; * lists all [env: WEFT_NAMESPACE, CONSUL_NAMESPACE]
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Accepted for scripts; only "default" exists
    #[arg(long, hide = true)]
    pub(crate) partition: Option<String>,
    #[command(flatten)]
    pub format: FormatArgs,
    /// Send no token, wherever one is set. Logins need none, and theirs may have expired.
    #[arg(skip)]
    pub(crate) without_token: bool,
}

/// Address of the agent.
#[derive(Clone)]
pub(crate) enum AgentAddress {
    Tcp {
        host: String,
        port: u16,
        tls: Option<Arc<AgentTlsConnector>>,
        /// Path prefix under which a reverse proxy serves the API. Empty for a direct connection.
        path_prefix: String,
    },
    Unix(PathBuf),
}

impl AgentAddress {
    pub(crate) fn path_prefix(&self) -> &str {
        match self {
            Self::Tcp { path_prefix, .. } => path_prefix,
            Self::Unix(_) => "",
        }
    }

    pub(crate) fn host(&self) -> String {
        match self {
            Self::Tcp { host, port, .. } if host.contains(':') => format!("[{host}]:{port}"),
            Self::Tcp { host, port, .. } => format!("{host}:{port}"),
            Self::Unix(_) => "localhost".into(),
        }
    }
}

impl fmt::Display for AgentAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { tls: None, .. } => {
                write!(f, "http://{}{}", self.host(), self.path_prefix())
            }
            Self::Tcp { .. } => write!(f, "https://{}{}", self.host(), self.path_prefix()),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// Resolved settings of the client.
#[derive(Clone)]
pub(crate) struct ClientSettings {
    pub(crate) target: AgentAddress,
    pub(crate) token: Option<String>,
    pub(crate) basic_auth: Option<String>,
    pub(crate) format: OutputFormat,
    pub(super) datacenter: Option<String>,
    pub(super) namespace: Option<String>,
    partition: Option<String>,
    pub(super) stale: bool,
}

type EnvironmentLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

impl ClientSettings {
    pub(crate) fn resolve(
        args: &ClientArgs,
        env: EnvironmentLookup<'_>,
    ) -> Result<Self, CliFailure> {
        let env_value = |name: &str| env_variable(env, name).map(|(_, value)| value);
        let (source, address) = match &args.http_addr {
            Some(address) => (
                "the address on the command line".to_owned(),
                address.clone(),
            ),
            None => env_variable(env, "HTTP_ADDR")
                .unwrap_or_else(|| (String::new(), "127.0.0.1:8500".to_owned())),
        };
        let ssl = env_bool(env, "HTTP_SSL")?.unwrap_or(false);
        let path = |flag: &Option<PathBuf>, name| {
            flag.clone().or_else(|| env_value(name).map(PathBuf::from))
        };
        let files = TlsFiles {
            ca_file: path(&args.ca_file, "CACERT"),
            ca_path: path(&args.ca_path, "CAPATH"),
            cert: path(&args.client_cert, "CLIENT_CERT"),
            key: path(&args.client_key, "CLIENT_KEY"),
            server_name: args
                .tls_server_name
                .clone()
                .or_else(|| env_value("TLS_SERVER_NAME")),
            verify: env_bool(env, "HTTP_SSL_VERIFY")?.unwrap_or(true),
        };

        Ok(Self {
            target: target(&source, &address, ssl, files)?,
            token: token(args, &env_value)?,
            basic_auth: env_value("HTTP_AUTH").map(basic_auth),
            format: args.format.output,
            datacenter: args.datacenter.clone(),
            namespace: args.namespace.clone().or_else(|| env_value("NAMESPACE")),
            partition: args.partition.clone().or_else(|| env_value("PARTITION")),
            stale: args.stale,
        })
    }

    /// Returns the query parameters that are added to every request.
    pub(crate) fn query(&self) -> Vec<(&'static str, String)> {
        let named = [
            ("dc", &self.datacenter),
            ("ns", &self.namespace),
            ("partition", &self.partition),
        ];
        let mut out: Vec<_> = named
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.clone()?)))
            .collect();
        out.retain(|(_, value)| !value.is_empty());
        if self.stale {
            out.push(("stale", String::new()));
        }
        out
    }
}

/// Returns the full name and value of `WEFT_<name>`, falling back to `CONSUL_<name>`. An empty variable is treated as
/// unset.
fn env_variable(env: EnvironmentLookup<'_>, name: &str) -> Option<(String, String)> {
    ["WEFT_", "CONSUL_"].iter().find_map(|prefix| {
        let name = format!("{prefix}{name}");
        let value = env(&name).filter(|text| !text.is_empty())?;
        Some((name, value))
    })
}

/// Reads a boolean environment variable. Invalid values are rejected, because guessing could disable TLS or certificate
/// verification.
fn env_bool(env: EnvironmentLookup<'_>, name: &str) -> Result<Option<bool>, CliFailure> {
    let parse = |(name, value): (String, String)| {
        parse_bool(&value).ok_or_else(|| {
            CliFailure::usage(format!(
                "{name} is {:?}, but must be {BOOLEAN_VALUES}",
                excerpt(&value)
            ))
        })
    };
    env_variable(env, name).map(parse).transpose()
}

/// Builds the `Authorization` header value from `USER` or `USER:PASSWORD`.
fn basic_auth(mut credentials: String) -> String {
    if !credentials.contains(':') {
        credentials.push(':');
    }
    format!("Basic {}", STANDARD.encode(credentials))
}

/// Resolves the ACL token. As in Consul, the order of precedence is `-token-file`, `-token`, the token file environment
/// variable, then the token environment variable.
fn token(
    args: &ClientArgs,
    env_value: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<String>, CliFailure> {
    if args.without_token {
        return Ok(None);
    }
    let flag = args.token.clone().filter(|token| !token.is_empty());
    let file = match (&args.token_file, &flag) {
        (Some(file), _) => Some(file.clone()),
        (None, Some(_)) => None,
        (None, None) => env_value("HTTP_TOKEN_FILE").map(PathBuf::from),
    };
    let token = match file {
        Some(file) => Some(read_token(&file)?),
        None => flag.or_else(|| env_value("HTTP_TOKEN")),
    };
    if token
        .as_ref()
        .is_some_and(|token| token.contains(char::is_control))
    {
        return Err(CliFailure::usage(
            "the ACL token contains a line break or another control character",
        )
        .hint("check -token, -token-file, CONSUL_HTTP_TOKEN and CONSUL_HTTP_TOKEN_FILE"));
    }
    Ok(token.filter(|token| !token.is_empty()))
}

fn read_token(file: &Path) -> Result<String, CliFailure> {
    let text = if file == Path::new("-") {
        weft_config::read_text_from(std::io::stdin().lock())
            .map(|text| text.trim_start_matches('\u{feff}').to_owned())
    } else {
        weft_config::read_value(file)
    };
    let text = text.map_err(|error| {
        CliFailure::usage(format!(
            "cannot read the token file {}: {error}",
            file.display()
        ))
    })?;
    Ok(text.trim().to_owned())
}

/// Parses the agent's address. `source` names the flag or environment variable for error messages.
fn target(
    source: &str,
    address: &str,
    ssl: bool,
    files: TlsFiles,
) -> Result<AgentAddress, CliFailure> {
    let invalid = |why: &dyn fmt::Display| CliFailure::usage(format!("{source} is invalid: {why}"));
    if let Some(path) = address.strip_prefix("unix://") {
        if path.is_empty() {
            return Err(invalid(&"it has no path").hint(ADDRESS_FORMS));
        }
        return Ok(AgentAddress::Unix(path.into()));
    }
    let parsed = HttpAddress::parse(address).map_err(|error| match error {
        AddressError::UserInfo => {
            invalid(&error).hint("set CONSUL_HTTP_AUTH=USER:PASSWORD instead")
        }
        _ => invalid(&error).hint(ADDRESS_FORMS),
    })?;
    // As in Consul, an `http://` scheme does not disable TLS if an environment variable enables it.
    let secure = ssl || parsed.scheme == Some(AddressScheme::Https);
    // An address with a path refers to a reverse proxy, so it defaults to the standard HTTP or HTTPS port.
    let default_port = match (secure, parsed.path.is_empty()) {
        (false, true) => 8500,
        (true, true) => 8501,
        (false, false) => 80,
        (true, false) => 443,
    };
    let host = if parsed.host.is_empty() {
        "127.0.0.1".to_owned()
    } else {
        parsed.host
    };
    let tls = if secure {
        Some(Arc::new(tls::AgentTlsConnector::new(&host, files)?))
    } else {
        None
    };
    Ok(AgentAddress::Tcp {
        host,
        port: parsed.port.unwrap_or(default_port),
        tls,
        path_prefix: parsed.path,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(args: ClientArgs, env: &[(&str, &str)]) -> ClientSettings {
        let lookup = |name: &str| {
            env.iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| (*value).to_owned())
        };
        ClientSettings::resolve(&args, &lookup).unwrap()
    }

    #[test]
    fn precedence_is_flags_then_weft_env_then_consul_env() {
        let env = [
            ("CONSUL_HTTP_ADDR", "c:1"),
            ("WEFT_HTTP_ADDR", "w:2"),
            ("CONSUL_HTTP_TOKEN", "ct"),
        ];
        let settings = resolve(ClientArgs::default(), &env);
        assert_eq!(
            (settings.target.to_string(), settings.token.as_deref()),
            ("http://w:2".into(), Some("ct"))
        );
        let args = ClientArgs {
            http_addr: Some("f:3".into()),
            token: Some("ft".into()),
            ..ClientArgs::default()
        };
        let settings = resolve(args, &env);
        assert_eq!(
            (settings.target.to_string(), settings.token.as_deref()),
            ("http://f:3".into(), Some("ft"))
        );
    }

    #[test]
    fn token_precedence_matches_consul() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, format!("{name}\n")).unwrap();
            path
        };
        let flag_file = file("flag-file");
        let env_file = file("env-file");
        let env = [
            ("WEFT_HTTP_TOKEN", "env"),
            ("CONSUL_HTTP_TOKEN_FILE", env_file.to_str().unwrap()),
        ];
        let args = |token: Option<&str>, token_file: Option<&PathBuf>| ClientArgs {
            token: token.map(str::to_owned),
            token_file: token_file.cloned(),
            ..ClientArgs::default()
        };
        for (args, env, expected) in [
            (
                args(Some("flag"), Some(&flag_file)),
                &env[..],
                Some("flag-file"),
            ),
            (args(Some("flag"), None), &env[..], Some("flag")),
            (args(Some(""), None), &env[..], Some("env-file")),
            (args(None, None), &env[..1], Some("env")),
            (args(None, None), &env[..0], None),
        ] {
            assert_eq!(resolve(args, env).token.as_deref(), expected);
        }
        let login = ClientArgs {
            without_token: true,
            ..ClientArgs::default()
        };
        let missing = [("CONSUL_HTTP_TOKEN_FILE", "/nowhere/token")];
        assert_eq!(resolve(login, &missing).token, None);
    }

    #[test]
    fn parses_supported_address_formats() {
        for (address, expected) in [
            ("127.0.0.9", "http://127.0.0.9:8500"),
            (":9500", "http://127.0.0.1:9500"),
            ("http://h:1/", "http://h:1"),
            ("http://h:1/a/b/", "http://h:1/a/b"),
            ("http://h/staging", "http://h:80/staging"),
            ("[::1]:7", "http://[::1]:7"),
            ("[::1]", "http://[::1]:8500"),
            ("unix:///run/w.sock", "unix:///run/w.sock"),
        ] {
            let args = ClientArgs {
                http_addr: Some(address.into()),
                ..ClientArgs::default()
            };
            assert_eq!(resolve(args, &[]).target.to_string(), expected);
        }
        for bad in [
            "ftp://x", "a:b", "::1", "", "unix://", "h:0", "h?dc=2", "u:p@h",
        ] {
            let args = ClientArgs {
                http_addr: Some(bad.into()),
                ..ClientArgs::default()
            };
            assert!(ClientSettings::resolve(&args, &|_| None).is_err(), "{bad}");
        }
    }

    #[test]
    fn query_includes_datacenter_and_stale_parameters() {
        let args = ClientArgs {
            datacenter: Some("dc2".into()),
            stale: true,
            ..ClientArgs::default()
        };
        assert_eq!(
            resolve(args, &[]).query(),
            [("dc", "dc2".into()), ("stale", String::new())]
        );
    }

    fn error_of(variable: &str, value: &str) -> String {
        let lookup = |name: &str| (name == variable).then(|| value.to_owned());
        let result = ClientSettings::resolve(&ClientArgs::default(), &lookup);
        result.err().unwrap().to_string()
    }

    #[test]
    fn invalid_boolean_error_includes_variable_name() {
        for variable in ["CONSUL_HTTP_SSL", "WEFT_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"] {
            for value in ["yes", "on", "true "] {
                assert_eq!(
                    error_of(variable, value),
                    format!("{variable} is {value:?}, but must be {BOOLEAN_VALUES}")
                );
            }
        }
    }

    #[test]
    fn invalid_address_error_names_variable_and_hides_password() {
        assert_eq!(
            error_of("CONSUL_HTTP_ADDR", "https://me:secret@h"),
            "CONSUL_HTTP_ADDR is invalid: it must not contain a user name or a password"
        );
    }

    #[test]
    fn basic_auth_without_password_includes_trailing_colon() {
        let settings = resolve(ClientArgs::default(), &[("CONSUL_HTTP_AUTH", "me")]);
        assert_eq!(settings.basic_auth.as_deref(), Some("Basic bWU6"));
    }
}
