//! `weft run`: a program as a service of the mesh, for as long as it runs.
//!
//! Owns: the order of registration, start, drain and deregistration. Never: runs a proxy; the agent does.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use weft_config::stderr::note;
use weft_proto::service_name::{ServiceName, key_in};

use super::child::{ChildCommand, ChildInput, ChildProcess, ForwardedSignals};
use super::client::{AgentHttpClient, AgentResponse, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::field_text;

const READY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a registration that the agent has lost is noticed.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const PORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the agent while the program stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Run a program as a service in the mesh
///
/// It registers the service with a sidecar proxy, waits until that is ready, and starts the program. At SIGTERM or SIGINT, callers
/// first go to other instances; then the program gets the signal. Other signals are passed on at once. When the program has
/// ended, the service is deregistered, and the exit code is the program's.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft run -service web -port 8080 -upstream db:5432 -- ./server\n  weft run -service api -port 9000 -check /health -meta version=v2 -- ./api"
)]
pub struct RunArgs {
    /// Name of the service, or NAMESPACE/NAME. Upstreams without a namespace are in its own
    #[arg(long, value_name = "NAME")]
    service: String,
    /// Port of the program on 127.0.0.1
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// A service that the program calls at 127.0.0.1:PORT; may be repeated. Default port: that of the service if it is known
    /// and free, else any. The program finds it in WEFT_UPSTREAM_NAME_ADDR and WEFT_UPSTREAM_NAME_PORT
    #[arg(long, value_name = "NAME[:PORT]")]
    upstream: Vec<String>,
    /// HTTP path that shows whether the program is healthy; default: whether its port accepts connections
    #[arg(long, value_name = "PATH")]
    check: Option<String>,
    /// Id of the instance; default: the name and the port
    #[arg(long)]
    id: Option<String>,
    /// Tag of the instance; may be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Time between the last new calls and the stop signal for the program
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = weft_proto::duration::parse)]
    drain: Duration,
    /// Longest wait for the agent and the proxy at the start
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
    /// The program and its arguments
    #[arg(required = true, last = true, value_name = "PROGRAM")]
    program: Vec<String>,
}

pub fn run(args: RunArgs) -> CliResult {
    super::with_client(&args.client, |client| supervise(client, &args))
}

async fn supervise(client: AgentHttpClient, args: &RunArgs) -> CliResult {
    let mut signals = ForwardedSignals::listen();
    let name = ServiceName::parse_in(client.namespace(), &args.service);
    let client = client.in_namespace(name.namespace());
    let upstreams = upstreams(&client, &args.upstream).await?;
    // The registration may then belong to that program, and must stay.
    if is_in_use(args.port) {
        return Err(CliFailure::new(
            CliExit::Conflict,
            format!("another program listens at 127.0.0.1:{}", args.port),
        )
        .hint("stop it, or use another -port"));
    }
    if let Some((name, port)) = upstreams.iter().find(|(_, port)| *port == args.port) {
        return Err(CliFailure::usage(format!(
            "{port} is the port of the program, and of its upstream {name}"
        )));
    }
    let service = RunningService::new(client, args, &upstreams)?;
    let mut progress = String::new();
    let started = tokio::select! {
        started = tokio::time::timeout(args.timeout, service.start(&upstreams, &mut progress)) => started,
        signal = signals.stop_requested() => Ok(Err(CliFailure::new(CliExit::Negative, format!("stopped by {signal} before the program ran")))),
    };
    let late = |_| {
        CliFailure::new(
            CliExit::Timeout,
            format!("the program was not started: {progress}"),
        )
        .hint("weft proxy status and weft check show the cause")
    };
    let ended = match started.map_err(late).flatten() {
        Ok(()) => run_program(&service, args, &upstreams, &mut signals).await,
        Err(failure) => Err(failure),
    };
    // Fails if the registration was refused, too.
    if service.change("deregister", &[]).await.is_err() && ended.is_ok() {
        note!(
            "warning: {} could not be deregistered; the agent does that once its check has failed for a minute",
            service.id
        );
    }
    match ended? {
        0 => Ok(()),
        code => Err(CliFailure::exit_with(code)),
    }
}

async fn run_program(
    service: &RunningService,
    args: &RunArgs,
    upstreams: &[(String, u16)],
    signals: &mut ForwardedSignals,
) -> Result<u8, CliFailure> {
    let variables = variables(upstreams);
    let variables: Vec<_> = variables
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    let mut child = ChildProcess::start(ChildCommand {
        arguments: &args.program,
        shell: false,
        input: ChildInput::Inherited,
        env: &variables,
    })?;
    tokio::select! {
        () = child.run_until_stop(signals) => {}
        () = service.keep_registered() => {}
    }
    let draining = async {
        if service
            .change(
                "maintenance",
                &[("enable", "true"), ("reason", "weft run stops it")],
            )
            .await
            .is_ok()
        {
            tokio::time::sleep(args.drain).await;
        }
    };
    tokio::select! {
    biased;
    code = child.exit_code() => return code,
    () = draining => {} }
    Ok(child.run(signals).await?.0)
}

/// The names of the upstreams with their local ports.
async fn upstreams(
    client: &AgentHttpClient,
    flags: &[String],
) -> Result<Vec<(String, u16)>, CliFailure> {
    // Open until all are chosen, so that no two get the same.
    let mut reserved = Vec::new();
    let mut upstreams = Vec::new();
    for flag in flags {
        if let Some((name, port)) = flag.split_once(':') {
            let port = port
                .parse()
                .ok()
                .filter(|port| *port != 0 && !name.is_empty());
            upstreams.push((
                name.to_owned(),
                port.ok_or_else(|| {
                    CliFailure::usage(format!("-upstream {flag:?} is not NAME or NAME:PORT"))
                })?,
            ));
            continue;
        }
        let key = client.key(super::require_path_segment(flag)?);
        let instances = client
            .without_namespace()
            .get(&format!("/v1/catalog/service/{key}"), &[])
            .await
            .unwrap_or_default();
        let own = instances[0]["ServicePort"]
            .as_u64()
            .and_then(|port| u16::try_from(port).ok())
            .unwrap_or_default();
        let bind = |port| {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                .and_then(|listener| Ok((listener.local_addr()?.port(), listener)))
        };
        let (port, listener) = bind(own).or_else(|_| bind(0)).map_err(|why| {
            CliFailure::new(CliExit::Internal, format!("no port for {flag}: {why}"))
        })?;
        note!(
            "{flag} is at 127.0.0.1:{port}{}",
            if port == own {
                String::new()
            } else {
                format!("; -upstream {flag}:PORT chooses the port")
            }
        );
        reserved.push(listener);
        upstreams.push((flag.clone(), port));
    }
    Ok(upstreams)
}

fn is_in_use(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .is_err_and(|why| why.kind() == std::io::ErrorKind::AddrInUse)
}

/// Fails if the program would call another one at the port of an upstream. The proxy of a predecessor needs a moment to go.
async fn require_free(upstreams: &[(String, u16)]) -> CliResult {
    for (name, port) in upstreams {
        let freed = async {
            while is_in_use(*port) {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        };
        tokio::time::timeout(PORT_TIMEOUT, freed)
            .await
            .map_err(|_| {
                CliFailure::new(
                    CliExit::Conflict,
                    format!("127.0.0.1:{port}, for the upstream {name}, is in use"),
                )
                .hint("each upstream on a machine needs a port of its own")
            })?;
    }
    Ok(())
}

fn variables(upstreams: &[(String, u16)]) -> Vec<(String, String)> {
    let variables = upstreams.iter().flat_map(|(name, port)| {
        let name = name
            .to_ascii_uppercase()
            .replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        [
            (
                format!("WEFT_UPSTREAM_{name}_ADDR"),
                format!("127.0.0.1:{port}"),
            ),
            (format!("WEFT_UPSTREAM_{name}_PORT"), port.to_string()),
        ]
    });
    variables.collect()
}

/// The registration of the program.
struct RunningService {
    client: AgentHttpClient,
    id: String,
    registration: Bytes,
}

impl RunningService {
    fn new(
        client: AgentHttpClient,
        args: &RunArgs,
        upstreams: &[(String, u16)],
    ) -> Result<Self, CliFailure> {
        let name = super::require_path_segment(ServiceName::parse(&args.service).name())?;
        let port = args.port;
        let id = args.id.clone().unwrap_or_else(|| format!("{name}-{port}"));
        let meta = args.meta.iter().map(|pair| {
            pair.split_once('=')
                .map(|(key, value)| (key.to_owned(), Value::from(value)))
        });
        let meta: Map<_, _> = meta
            .collect::<Option<_>>()
            .ok_or_else(|| CliFailure::usage("-meta needs the form key=value"))?;
        let upstreams: Vec<_> = upstreams
            .iter()
            .map(|(name, port)| json!({"DestinationName": name, "LocalBindPort": port}))
            .collect();
        let mut registration = json!({
            "ID": id, "Name": name, "Port": port, "Tags": args.tag, "Meta": meta,
            "Connect": {"SidecarService": {"Proxy": {"Upstreams": upstreams}}},
        });
        // The last setting ends the registration if this process is killed.
        registration["Check"] = json!({"Name": "weft run", "Interval": "1s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "1m"});
        match &args.check {
            Some(path) => {
                registration["Check"]["HTTP"] =
                    format!("http://127.0.0.1:{port}/{}", path.trim_start_matches('/')).into()
            }
            None => registration["Check"]["TCP"] = format!("127.0.0.1:{port}").into(),
        }
        Ok(Self {
            id: key_in(client.namespace(), &id),
            client,
            registration: registration.to_string().into(),
        })
    }

    /// Registers the service, and waits until its proxy listens. `progress`: what it waits for.
    async fn start(&self, upstreams: &[(String, u16)], progress: &mut String) -> CliResult {
        let mut wait = async |text: String| {
            if progress.is_empty() && text.starts_with("no agent") {
                note!("waiting: {text}");
            }
            *progress = text;
            tokio::time::sleep(READY_INTERVAL).await;
        };
        let predecessor = format!("/v1/agent/service/deregister/{}", self.id);
        loop {
            // One that was killed has left its ports, and perhaps its maintenance.
            if self
                .client
                .send(Method::PUT, &predecessor, &[], Bytes::new())
                .await
                .is_ok_and(|answer| !answer.status.is_server_error())
            {
                require_free(upstreams).await?;
            }
            match self.register().await {
                Ok(answer) if answer.status.is_success() => break,
                Ok(answer) if answer.status == StatusCode::FORBIDDEN => {
                    return Err(answer.failure_of_status().hint("name the service in the machine's join token, or pass a token with -token-file"));
                }
                Ok(answer) if answer.status.is_client_error() => {
                    return Err(answer.failure_of_status());
                }
                // At boot, the agent or its servers may come later.
                Ok(answer) => wait(format!("no agent has registered it: {}", answer.text())).await,
                Err(failure) => wait(format!("no agent has registered it: {failure}")).await,
            }
        }
        loop {
            let health = self
                .health(&format!("{}-sidecar-proxy", self.id))
                .await
                .and_then(|answer| answer.json())
                .unwrap_or_default();
            match health["Checks"]
                .as_array()
                .into_iter()
                .flatten()
                .find(|check| check["Type"] == "tcp")
            {
                Some(check) if check["Status"] == "passing" => return Ok(()),
                check => {
                    wait(format!(
                        "its proxy is not ready. {}",
                        check
                            .map(|check| field_text(check, "Output"))
                            .unwrap_or_default()
                    ))
                    .await
                }
            }
        }
    }

    async fn register(&self) -> Result<AgentResponse, CliFailure> {
        self.client
            .send(
                Method::PUT,
                "/v1/agent/service/register",
                &[],
                self.registration.clone(),
            )
            .await
    }

    async fn health(&self, id: &str) -> Result<AgentResponse, CliFailure> {
        self.client
            .send(
                Method::GET,
                &format!("/v1/agent/health/service/id/{id}"),
                &[],
                Bytes::new(),
            )
            .await
    }

    /// Registers the service again if the agent has dropped it. Never returns.
    async fn keep_registered(&self) {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            if self
                .health(&self.id)
                .await
                .is_ok_and(|answer| answer.status == StatusCode::NOT_FOUND)
            {
                // If that fails, the next round tries again.
                let _ = self.register().await;
            }
        }
    }

    async fn change(&self, verb: &str, query: &[(&str, &str)]) -> CliResult {
        let path = format!("/v1/agent/service/{verb}/{}", self.id);
        let answer = tokio::time::timeout(STOP_TIMEOUT, self.client.put(&path, query, "")).await;
        answer
            .map_err(|_| CliFailure::new(CliExit::Timeout, "the agent does not respond"))?
            .map(drop)
    }
}
