//! `weft connect proxy`: runs a single proxy in its own process.
//!
//! This module parses the flags and applies updates from the agent to the data plane, which authorizes and forwards
//! connections. The current configuration remains in effect while the agent is unreachable.
//!
//! See Consul docs, "Commands: Connect Proxy".

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use weft_catalog::intention::DefaultPolicy;
use weft_cli::child::ForwardedSignals;
use weft_cli::client::{AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::service_names::key_of;
use weft_config::runtime::{LogConfig, MinimumLogLevel};
use weft_mesh::PENDING_DATA_TIMEOUT;
use weft_mesh::standalone::StandaloneProxy;
use weft_mesh::standalone::{StandaloneRecords, compiled_plan};
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::service_name::ServiceName;
use weft_proxy::data_plane::{DataPlane, SnapshotFault};
use weft_proxy::plan::ProxySnapshot;

use super::agent_feed::plan_path;
use super::agent_feed::{AgentFeed, FeedTopic, FeedUpdate};
use super::flags::{DescribedProxy, UpstreamFlag};
use super::proxy_claim::{AgentProxyClaim, ClaimState};
use super::register::ProxyRegistrationKeeper;

/// Time for open connections to finish when the proxy stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay for batching updates that arrive close together.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Delay before failed requests are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Run a service's proxy in its own process, until Ctrl-C
#[derive(clap::Args)]
#[command(
    after_help = "Use -sidecar-for or -proxy-id for a registered proxy; describe an unregistered proxy with\n\
                  -service and its related flags. Works with agents of weft and of Consul.\n\n\
                  Examples:\n  weft connect proxy -sidecar-for web\n  \
                  weft connect proxy -service web -upstream db:8181\n  \
                  weft connect proxy -service web -service-addr 127.0.0.1:8080 -listen :8443 -register"
)]
pub(crate) struct ConnectProxyArgs {
    /// ID of the service instance of a registered sidecar proxy [env: CONNECT_SIDECAR_FOR]
    #[arg(long, value_name = "ID")]
    sidecar_for: Option<String>,
    /// ID of a registered proxy [env: CONNECT_PROXY_ID]
    #[arg(long, value_name = "ID")]
    proxy_id: Option<String>,
    /// Name of the service, for a proxy without a registration
    #[arg(long, value_name = "NAME", conflicts_with_all = ["sidecar_for", "proxy_id"])]
    service: Option<String>,
    /// Address of the service's application
    #[arg(long, value_name = "ADDRESS:PORT", requires = "service")]
    service_addr: Option<String>,
    /// Address on which the proxy accepts connections
    #[arg(long, value_name = "ADDRESS:PORT", requires = "service")]
    listen: Option<String>,
    /// Upstream service and its local port; may be repeated
    #[arg(long, value_name = "NAME:PORT", requires = "service")]
    upstream: Vec<UpstreamFlag>,
    /// Register the proxy with the agent while it runs
    #[arg(long, requires = "listen")]
    register: bool,
    /// Suffix of the proxy's ID, to distinguish several proxies of one service
    #[arg(
        long,
        value_name = "SUFFIX",
        default_value = "",
        hide_default_value = true,
        requires = "service"
    )]
    register_id: String,
    /// Log level: trace, debug, info, warn or err
    #[arg(long, value_name = "LEVEL", default_value = "info", value_parser = level)]
    log_level: MinimumLogLevel,
    /// Log as JSON, one object per line
    #[arg(long)]
    log_json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn level(text: &str) -> Result<MinimumLogLevel, String> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "trace" => MinimumLogLevel::Trace,
        "debug" => MinimumLogLevel::Debug,
        "info" => MinimumLogLevel::Info,
        "warn" => MinimumLogLevel::Warn,
        "err" | "error" => MinimumLogLevel::Error,
        _ => return Err("must be trace, debug, info, warn or err".to_owned()),
    })
}

pub(crate) fn run(args: ConnectProxyArgs) -> CliResult {
    let log = LogConfig {
        syslog_facility: None,
        level: args.log_level,
        json: args.log_json,
        file: None,
        rotate_bytes: None,
        rotate_duration: Duration::MAX,
        rotate_max_files: None,
    };
    let clock = Arc::new(SystemClock::new());
    weft_agent::logging::start(&log, clock.clone())
        .map_err(|error| CliFailure::new(CliExit::Internal, error.to_string()))?;
    weft_cli::with_client(&args.client, |client| run_proxy(client, &args, clock))
}

async fn run_proxy(
    client: AgentHttpClient,
    args: &ConnectProxyArgs,
    clock: Arc<SystemClock>,
) -> CliResult {
    let mut signals = ForwardedSignals::listen();
    let starting = ForegroundProxy::begin(Arc::new(client), args, clock);
    let proxy = signals.defer_during(starting).await?;
    proxy.until_stopped(signals).await
}

/// The running proxy, including its claim and its registration with the agent.
struct ForegroundProxy {
    client: Arc<AgentHttpClient>,
    proxy: StandaloneProxy,
    /// ID of the proxy's registration, or `None` if the proxy is defined by flags.
    id: Option<String>,
    claim: Option<AgentProxyClaim>,
    registered: Option<ProxyRegistrationKeeper>,
    plane: DataPlane,
    applied: Option<(ProxySnapshot, Vec<SnapshotFault>)>,
    problems: Vec<(&'static str, String)>,
    /// Intentions that were received but cannot be applied until the default policy is known.
    pending_intentions: Option<Value>,
    /// The latest plan compiled by the agent, and its problems. If `None`, `proxy` builds the configuration from
    /// Consul's API instead.
    compiled: Option<(ProxySnapshot, Vec<(&'static str, String)>)>,
    records: StandaloneRecords,
    clock: Arc<SystemClock>,
    /// Monotonic time at which the proxy started waiting for its initial data.
    warming_since: Option<Duration>,
}

impl ForegroundProxy {
    async fn begin(
        client: Arc<AgentHttpClient>,
        args: &ConnectProxyArgs,
        clock: Arc<SystemClock>,
    ) -> Result<Self, CliFailure> {
        let id = args.registration(&client).await?;
        let service = client.key(args.service.as_deref().unwrap_or_default());
        let client = Arc::new(client.in_namespace_of(id.as_deref().unwrap_or(&service)));
        let mut registered = None;
        let registration = match &id {
            Some(id) => client.get(&format!("/v1/agent/service/{id}"), &[]).await?,
            None => {
                let described = args.described(&service)?.registration()?;
                if args.register {
                    let one = ProxyRegistrationKeeper::new(&client, &described);
                    one.register().await?;
                    registered = Some(one);
                }
                described
            }
        };
        let mut proxy = StandaloneProxy::new(&registration)
            .map_err(|why| CliFailure::new(CliExit::Negative, why.to_string()))?;
        let hold = id
            .as_ref()
            .map(|id| AgentProxyClaim::new(client.clone(), id));
        let mut compiled = None;
        if let (Some(hold), Some(id)) = (&hold, &id) {
            let standing = hold.claim().await;
            tracing::debug!(?standing, "claimed the proxy at the agent");
            if let ClaimState::Claimed(agent) = standing {
                if let Some(address) = agent.bind {
                    proxy.set_default_bind(address);
                }
                proxy.set_node_locality(&agent.locality);
                compiled = has_plans(&client, id).await.then(Default::default);
            }
        }
        tracing::info!(proxy.id = id.as_deref().unwrap_or_default(), service.name = %proxy.service(), "proxy starts");
        let records = StandaloneRecords::start();
        Ok(Self {
            client,
            proxy,
            id,
            claim: hold,
            registered,
            plane: DataPlane::new(clock.clone(), u64::from(std::process::id()))
                .with_line_queue(records.queue.clone()),
            compiled,
            records,
            clock,
            warming_since: None,
            applied: None,
            problems: Vec::new(),
            pending_intentions: None,
        })
    }

    async fn until_stopped(mut self, mut signals: ForwardedSignals) -> CliResult {
        let (mut feed, mut updates) = AgentFeed::new(self.client.clone());
        let hold = self.claim.take();
        let registered = self.registered.take();
        let kept = async {
            match &hold {
                Some(hold) => hold.renew_until_taken().await,
                None => std::future::pending().await,
            }
        };
        let registration = async {
            match &registered {
                Some(registered) => registered.send_heartbeats().await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(kept, registration);
        let ended = loop {
            feed.set_topics(self.topics());
            self.apply_intentions().await;
            self.apply().await;
            let has_faults = |(_, faults): &(ProxySnapshot, Vec<SnapshotFault>)| !faults.is_empty();
            let again =
                self.pending_intentions.is_some() || self.applied.as_ref().is_none_or(has_faults);
            tokio::select! {
                Some(update) = updates.recv() => {
                    self.apply_update(&feed, update);
                    tokio::time::sleep(BATCH_DELAY).await;
                    while let Ok(update) = updates.try_recv() {
                        self.apply_update(&feed, update);
                    }
                }
                () = tokio::time::sleep(RETRY_INTERVAL), if again => {}
                () = &mut kept => {
                    let text = "another process has taken over this proxy";
                    break Err(CliFailure::new(CliExit::Conflict, text));
                }
                () = &mut registration => {}
                signal = signals.stop_requested() => {
                    tracing::info!(signal, "proxy stops");
                    break Ok(());
                }
            }
        };
        // Close the listeners first, so that the next process can bind the ports while open connections drain.
        self.plane.apply(&ProxySnapshot::default()).await;
        if let Some(registered) = &registered {
            registered.deregister().await;
        }
        if let (Some(hold), true) = (&hold, ended.is_ok()) {
            hold.release().await;
        }
        self.plane.drain(DRAIN_TIMEOUT).await;
        ended
    }

    fn topics(&self) -> Vec<FeedTopic> {
        if let (Some(id), Some(_)) = (&self.id, &self.compiled) {
            return vec![FeedTopic::Plan(id.clone())];
        }
        let service = self.proxy.service().to_owned();
        let mut topics = vec![
            FeedTopic::Roots,
            FeedTopic::Leaf(service.clone()),
            FeedTopic::Intentions(self.proxy.intentions_name()),
            FeedTopic::Application(service, self.proxy.application_filter()),
        ];
        topics.extend(self.id.clone().map(FeedTopic::Registration));
        for upstream in self.proxy.upstreams() {
            topics.extend([
                FeedTopic::Chain(upstream.clone()),
                FeedTopic::Endpoints(upstream),
            ]);
        }
        let by_port = self.proxy.upstreams_by_port().into_iter();
        topics.extend(by_port.map(FeedTopic::Instances));
        topics
    }

    fn apply_update(&mut self, feed: &AgentFeed, update: FeedUpdate) {
        if !feed.follows(&update.topic) {
            return;
        }
        let update_result = match &update.topic {
            FeedTopic::Registration(_) => self.proxy.registration(&update.answer),
            FeedTopic::Plan(_) => {
                compiled_plan(&update.answer).map(|plan| self.compiled = Some(plan))
            }
            FeedTopic::Roots => self.proxy.roots(&update.answer),
            FeedTopic::Leaf(_) => self.proxy.leaf(&update.answer),
            FeedTopic::Intentions(_) => {
                self.pending_intentions = Some(update.answer);
                Ok(())
            }
            FeedTopic::Application(..) => {
                self.proxy.application(&update.answer);
                Ok(())
            }
            FeedTopic::Instances(name) => {
                self.proxy.upstream_ports(name, &update.answer);
                Ok(())
            }
            FeedTopic::Chain(name) => {
                self.proxy.upstream_chain(name, &update.answer);
                Ok(())
            }
            FeedTopic::Endpoints(name) => {
                self.proxy.endpoints(name, &update.answer, update.index);
                Ok(())
            }
        };
        if let Err(why) = update_result {
            tracing::warn!(topic = ?update.topic, error = %why, "invalid response of the agent; keeping the previous data");
        }
    }

    /// Applies the pending intentions once the default policy is known. The policy is inferred by sending an
    /// authorization request for a caller that matches no intention.
    async fn apply_intentions(&mut self) {
        if !self.proxy.is_ready() {
            return;
        }
        let Some(answer) = self.pending_intentions.take() else {
            return;
        };
        let default = match self.proxy.unmatched_caller(&answer) {
            None => Ok(DefaultPolicy::Deny),
            Some(caller) => self.default_policy_for(&caller).await,
        };
        let decided = match default {
            Ok(default) => self.proxy.intentions(&answer, default),
            Err(failure) => {
                tracing::warn!(error = %failure, "cannot determine the default intention policy; retrying");
                self.pending_intentions = Some(answer);
                return;
            }
        };
        if let Err(why) = decided {
            tracing::warn!(error = %why, "invalid intentions; keeping the previous ones");
        }
    }

    async fn default_policy_for(&self, caller: &str) -> Result<DefaultPolicy, CliFailure> {
        let body = json!({"Target": self.proxy.service(), "ClientCertURI": caller, "ClientCertSerial": "00"});
        let body = Bytes::from(body.to_string());
        let request = self
            .client
            .call(Method::POST, "/v1/agent/connect/authorize", &[], body);
        let answer = request.await?.json()?;
        Ok(if answer["Authorized"] == Value::Bool(true) {
            DefaultPolicy::Allow
        } else {
            DefaultPolicy::Deny
        })
    }

    /// Returns `true` if the proxy is still waiting for its initial data and must not listen yet. Always `false` for
    /// agent-compiled plans, which handle warm-up themselves.
    fn is_warming(&mut self) -> bool {
        if self.compiled.is_some() || self.applied.is_some() || self.proxy.is_warm() {
            return false;
        }
        if !self.proxy.is_ready() {
            return true;
        }
        let now = self.clock.monotonic();
        let since = self.warming_since.get_or_insert_with(|| {
            tracing::info!(
                reason = "proxy.warming",
                "proxy waits for its intentions and the instances of its upstreams"
            );
            now
        });
        now.saturating_sub(*since) < PENDING_DATA_TIMEOUT
    }

    async fn apply(&mut self) {
        if self.is_warming() {
            return;
        }
        let (snapshot, problems) = self
            .compiled
            .clone()
            .unwrap_or_else(|| self.proxy.snapshot());
        if snapshot.services.is_empty() {
            return;
        }
        self.records.follow(&snapshot);
        for (reason, detail) in &problems {
            let is_early = matches!(*reason, "proxy.roots_unknown" | "proxy.endpoints_unknown");
            if !is_early && !self.problems.contains(&(*reason, detail.clone())) {
                tracing::warn!(reason, %detail, "the proxy ignores part of its configuration");
            }
        }
        self.problems = problems;
        let is_applied = self.applied.as_ref();
        if is_applied.is_some_and(|(was, faults)| *was == snapshot && faults.is_empty()) {
            return;
        }
        let faults = self.plane.apply(&snapshot).await;
        for fault in &faults {
            let is_early = matches!(fault.reason, "proxy.leaf_unknown" | "proxy.roots_unknown");
            let is_known = self
                .applied
                .as_ref()
                .is_some_and(|(_, known)| known.contains(fault));
            if !is_early && !is_known {
                tracing::warn!(reason = fault.reason, detail = %fault.detail, "the proxy could not apply its configuration");
            }
        }
        if faults.is_empty() {
            tracing::info!(catalog.index = snapshot.index, "proxy is up to date");
        }
        self.applied = Some((snapshot, faults));
    }
}

/// Returns `true` if the agent can compile plans for claimed proxies. Older agents do not have this endpoint.
async fn has_plans(client: &AgentHttpClient, id: &str) -> bool {
    let answer = client
        .send(Method::GET, &plan_path(id), &[], Bytes::new())
        .await;
    answer.is_ok_and(|answer| answer.status.is_success() || answer.status.is_server_error())
}

impl ConnectProxyArgs {
    /// Builds the arguments for running an already registered proxy.
    pub(super) fn registered(
        proxy_id: Option<String>,
        sidecar_for: Option<String>,
        client: ClientArgs,
    ) -> Self {
        Self {
            sidecar_for,
            proxy_id,
            service: None,
            service_addr: None,
            listen: None,
            upstream: Vec::new(),
            register: false,
            register_id: String::new(),
            log_level: MinimumLogLevel::Info,
            log_json: false,
            client,
        }
    }

    /// Returns the ID of the proxy's registration, or `None` if the proxy is defined by flags.
    async fn registration(&self, client: &AgentHttpClient) -> Result<Option<String>, CliFailure> {
        if self.service.is_some() {
            return Ok(None);
        }
        let proxy_id = self.proxy_id.clone();
        let sidecar_for = self.sidecar_for.clone();
        let found = registered_proxy(client, proxy_id, sidecar_for).await;
        found.map(Some)
    }

    /// Builds the proxy definition from the flags. `key` is the namespace-qualified value of `-service`.
    fn described<'a>(&'a self, key: &'a str) -> Result<DescribedProxy<'a>, CliFailure> {
        let service = ServiceName::parse(key);
        Ok(DescribedProxy {
            namespace: service.namespace(),
            service: weft_cli::require_path_segment(service.name())?,
            application: self.service_addr.as_deref(),
            listen: self.listen.as_deref(),
            upstreams: &self.upstream,
            suffix: &self.register_id,
        })
    }
}

/// Returns the ID of the registered proxy selected by flags or environment variables.
pub(super) async fn registered_proxy(
    client: &AgentHttpClient,
    proxy_id: Option<String>,
    sidecar_for: Option<String>,
) -> Result<String, CliFailure> {
    let given = |flag: Option<String>, variable: &str| {
        let given = flag.or_else(|| std::env::var(variable).ok());
        given.filter(|id| !id.is_empty())
    };
    let sidecar_for = given(sidecar_for, "CONNECT_SIDECAR_FOR");
    match (given(proxy_id, "CONNECT_PROXY_ID"), sidecar_for) {
        (Some(id), None) => Ok(client.key(&id)),
        (None, Some(id)) => sidecar_of(client, &client.key(&id)).await,
        (Some(_), Some(_)) => Err(CliFailure::usage(
            "-proxy-id and -sidecar-for are mutually exclusive",
        )),
        (None, None) => Err(CliFailure::usage(
            "no proxy is selected: use -sidecar-for or -proxy-id for a registered proxy, or -service",
        )),
    }
}

/// Finds the proxy that is registered for a service instance.
async fn sidecar_of(client: &AgentHttpClient, id: &str) -> Result<String, CliFailure> {
    let services = client
        .get_in_all_namespaces("/v1/agent/services", &[])
        .await?;
    let services = services.as_object().into_iter().flatten();
    let sidecars: Vec<_> = services
        .filter(|(_, service)| service["Kind"] == "connect-proxy")
        .map(|(_, service)| {
            let namespace = service["Namespace"].as_str().unwrap_or_default();
            let destination = service["Proxy"]["DestinationServiceID"]
                .as_str()
                .unwrap_or_default();
            (
                ServiceName::new(namespace, destination).key(),
                key_of(service, "ID"),
            )
        })
        .collect();
    let found: Vec<String> = sidecars
        .iter()
        .filter(|(instance, _)| instance == id)
        .map(|(_, proxy)| proxy.clone())
        .collect();
    match &found[..] {
        [one] => Ok(one.clone()),
        [] => {
            let text =
                format!("no proxy is registered with this agent for the service instance {id:?}");
            let instances = sidecars.iter().map(|(instance, _)| (instance, instance));
            let advice = "add connect { sidecar_service {} } to the instance's registration";
            let hint = match weft_base::nearest_name(id, instances, weft_base::likely_edits(id)) {
                Some(nearest) => format!("did you mean {nearest}? Otherwise, {advice}"),
                None => advice.to_owned(),
            };
            Err(CliFailure::new(CliExit::NotFound, text).hint(hint))
        }
        _ => {
            let text = format!("{} proxies are registered for {id:?}", found.len());
            Err(CliFailure::new(CliExit::Usage, text).hint("select one with -proxy-id"))
        }
    }
}
