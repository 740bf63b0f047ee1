//! Implements `?wait-for-proxies`, which delays the response to a write until the affected proxies have applied the
//! change.
//!
//! If some proxies do not catch up in time, the response lists them. The write is not rolled back.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use weft_base::{Backoff, saturating_millis};
use weft_catalog::config_entry::Kind;
use weft_catalog::mesh::is_wildcard;
use weft_catalog::{ReadTrace, StateReader};
use weft_proto::json::JsonWriter;
use weft_proto::{duration, v1};

use crate::endpoints::agent::explain::STUCK;
use crate::endpoints::ui::observation::{HIDDEN, node_name, observer, service_name};
use crate::endpoints::ui::service_links::{
    LinkedProxy, registered_proxies, services_leading_to_any,
};
use crate::overload::waiting::BlockingQueryPermit;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::query::QueryString;
use crate::request::reply::{ApiReply, BodyKind, ReplyContent};

const PARAMETER: &str = "wait-for-proxies";
/// Default wait time if the parameter has no value. `WAIT_MAX` is the upper limit.
const WAIT: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_mins(5);
/// Backoff for polling the progress of the proxies.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// Reason code reported when a gateway cannot bind its port.
const GATEWAY_LISTEN: &str = "gateway.listen";
/// Reason codes reported when a gateway has the latest configuration but cannot serve a listener as configured.
const LISTENER_PROBLEMS: [&str; 2] = ["gateway.certificate", "gateway.port"];

/// The set of proxies affected by a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConcernedProxies<'a> {
    /// No proxies, because nothing was written.
    Nothing,
    /// The proxies of this service and of its callers.
    OfService(&'a str),
    /// All API gateways. Used for changes to routes and certificates.
    ApiGateways,
    /// The proxies affected by any of these config entries.
    OfEntries(&'a [(Kind, String)]),
    All,
}

impl<'a> ConcernedProxies<'a> {
    /// Returns the proxies affected by a change to the config entry with this kind and name.
    pub(crate) fn of_entry(kind: Kind, name: &'a str) -> Self {
        match kind {
            Kind::Mesh | Kind::ProxyDefaults | Kind::JwtProvider => Self::All,
            Kind::HttpRoute | Kind::TcpRoute => Self::ApiGateways,
            _ if kind.is_certificate() => Self::ApiGateways,
            _ if is_wildcard(name) => Self::All,
            _ => Self::OfService(name),
        }
    }
}

/// Parses the `wait-for-proxies` parameter. Returns `None` if it is absent.
pub(crate) fn requested_wait(query: &QueryString) -> Result<Option<Duration>, ApiError> {
    let refuse = |text: String| {
        let text = format!("{PARAMETER} {text}. Nothing was written");
        Err(ApiError::bad_request("http.wait_for_proxies", text))
    };
    match query.get(PARAMETER) {
        None => Ok(None),
        Some("") => Ok(Some(WAIT)),
        Some(text) => match duration::parse(text) {
            Ok(wait) if wait <= WAIT_MAX => Ok(Some(wait)),
            Ok(_) => refuse(format!("{text:?} is longer than 5 minutes")),
            Err(why) => refuse(format!("{text:?}: {why}")),
        },
    }
}

/// An optional wait for proxies, as requested by the client.
pub(crate) struct ProxyWait {
    requested: Option<(Duration, BlockingQueryPermit)>,
}

impl ProxyWait {
    /// Parses the parameter and acquires a blocking query permit. Call this before the write, so that nothing is
    /// written if the wait is rejected.
    pub(crate) fn prepare(call: &ApiCall) -> Result<Self, ApiError> {
        let Some(wait) = requested_wait(&call.query)? else {
            return Ok(Self { requested: None });
        };
        observer(call)?;
        let api = &call.api;
        let permit = api
            .blocking_queries
            .enter(&api.limits(), call.forwarding_node())?;
        Ok(Self {
            requested: Some((wait, permit)),
        })
    }

    /// Waits for the affected proxies and adds their progress to the write's response.
    pub(crate) async fn finish(
        self,
        call: &ApiCall,
        reply: ApiReply,
        concerned: ConcernedProxies<'_>,
    ) -> Result<ApiReply, ApiError> {
        let Some((wait, _permit)) = self.requested else {
            return Ok(reply);
        };
        let api = &call.api;
        let observer = observer(call)?;
        let state = api.deps.backend.state();
        let index = match call.written_index() {
            // The write was a no-op, so wait for the current index.
            0 => state.index().get(),
            index => index,
        };
        let selection = {
            let trace = ReadTrace::off();
            ProxySelection::new(state.read(&trace), concerned)
        };
        drop(state);
        let began = api.deps.clock.monotonic();
        let request = v1::ObserveRequest {
            proxies: true,
            settle_index: index,
            ..v1::ObserveRequest::default()
        };
        let mut backoff = BACKOFF;
        loop {
            let reports = if selection.registered.is_empty() {
                Vec::new()
            } else {
                observer.observe(request.clone()).await.reply.reports
            };
            let progress = selection.progress(&reports, index);
            let waited = api.deps.clock.monotonic().saturating_sub(began);
            let is_over = waited >= wait || api.stopping.is_cancelled();
            if is_over || !progress.may_improve() {
                return Ok(progress.add_to(reply, call, index, waited));
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.fail().min(wait - waited)) => {}
                () = api.stopping.cancelled() => {}
            }
        }
    }
}

/// All proxies in the catalog, plus the criteria that select the proxies affected by a write.
struct ProxySelection {
    registered: Vec<LinkedProxy>,
    /// Lowercased names of the affected services, or `None` if all proxies are affected.
    services: Option<BTreeSet<String>>,
    /// Lowercased names of the services that may route requests to an affected service.
    leading: BTreeSet<String>,
}

impl ProxySelection {
    fn new(reader: StateReader<'_>, concerned: ConcernedProxies<'_>) -> Self {
        let mut selection = Self {
            registered: Vec::new(),
            services: Some(BTreeSet::new()),
            leading: BTreeSet::new(),
        };
        if concerned != ConcernedProxies::Nothing {
            selection.registered = proxies_and_gateways(reader);
            selection.add(reader, concerned);
            selection.leading =
                services_leading_to_any(reader, selection.services.clone().unwrap_or_default());
        }
        selection
    }

    fn add(&mut self, reader: StateReader<'_>, concerned: ConcernedProxies<'_>) {
        let Some(services) = &mut self.services else {
            return;
        };
        match concerned {
            ConcernedProxies::Nothing => {}
            ConcernedProxies::All => self.services = None,
            ConcernedProxies::OfService(name) => {
                services.insert(name.to_ascii_lowercase());
            }
            ConcernedProxies::ApiGateways => {
                let gateways = reader.config_entries(Kind::ApiGateway).rows;
                services.extend(gateways.iter().map(|entry| entry.name.to_ascii_lowercase()));
            }
            ConcernedProxies::OfEntries(entries) => {
                for (kind, name) in entries {
                    self.add(reader, ConcernedProxies::of_entry(*kind, name));
                }
            }
        }
    }

    /// Returns `true` if the write affects `proxy`. `observed` is the agent's report for the proxy, which is needed
    /// because the upstreams of transparent proxies are not registered.
    fn concerns(&self, proxy: &LinkedProxy, observed: Option<&v1::ObservedProxy>) -> bool {
        let Some(services) = &self.services else {
            return true;
        };
        let observed = observed.into_iter().flat_map(|proxy| &proxy.upstreams);
        let observed = observed.map(|upstream| &upstream.name);
        let mut called = proxy.upstreams.iter().chain(observed);
        services.contains(&proxy.service.to_ascii_lowercase())
            || called.any(|name| self.leading.contains(&name.to_ascii_lowercase()))
    }

    /// Determines which affected proxies have applied all changes up to `index`.
    fn progress(&self, reports: &[v1::NodeReport], index: u64) -> ProxyProgress {
        let reports: HashMap<String, &v1::NodeReport> = reports
            .iter()
            .map(|report| (report.node_name.to_ascii_lowercase(), report))
            .collect();
        let mut progress = ProxyProgress::default();
        for proxy in &self.registered {
            let report = reports.get(&proxy.node.to_ascii_lowercase()).copied();
            let observed = report.and_then(|report| {
                let mut proxies = report.proxies.iter();
                proxies.find(|observed| observed.id.eq_ignore_ascii_case(&proxy.id))
            });
            if !self.concerns(proxy, observed) {
                continue;
            }
            progress.concerned += 1;
            if let Some((why, may_improve)) = lag_reason(report, observed, index) {
                progress.behind.push(LaggingProxy {
                    proxy: proxy.clone(),
                    why,
                    may_improve,
                });
            } else if let Some(observed) = observed {
                let problems = observed
                    .problems
                    .iter()
                    .filter(|problem| LISTENER_PROBLEMS.contains(&problem.reason.as_str()));
                progress
                    .problems
                    .extend(problems.map(|problem| LaggingProxy {
                        proxy: proxy.clone(),
                        why: problem.detail.clone(),
                        may_improve: false,
                    }));
            }
        }
        progress
    }
}

/// Returns all sidecars and gateways in the catalog. Gateways are returned without upstreams, because only their agents
/// have that information.
fn proxies_and_gateways(reader: StateReader<'_>) -> Vec<LinkedProxy> {
    let instances = reader.all_instances().rows.into_iter();
    let gateways = instances
        .filter(|row| weft_mesh::is_served_gateway(&row.service.kind))
        .map(|row| LinkedProxy {
            node: weft_mesh::agent_node(row.node).to_owned(),
            id: row.service.id.clone(),
            service: row.service.name.clone(),
            upstreams: Vec::new(),
        });
    registered_proxies(reader)
        .into_iter()
        .chain(gateways)
        .collect()
}

/// Returns the reason why a proxy has not applied all changes up to `index`, and whether further waiting may help.
/// Returns `None` if the proxy is up to date.
fn lag_reason(
    report: Option<&v1::NodeReport>,
    observed: Option<&v1::ObservedProxy>,
    index: u64,
) -> Option<(String, bool)> {
    let Some(report) = report else {
        let text = "its agent has not reported: it cannot be reached, or has an older version";
        return Some((text.to_owned(), true));
    };
    if let Some(proxy) = observed.filter(|proxy| !proxy.reports()) {
        let text = format!("it is run by {}, which does not report", proxy.run_by);
        return Some((text, false));
    }
    // Older agents report only one index for all of their proxies, so fall back to the node's index.
    let settled = observed.and_then(|proxy| proxy.settled_index);
    let settled = settled.unwrap_or(report.settled_index);
    if settled >= index {
        return None;
    }
    let problems = observed.map_or(&[][..], |proxy| &proxy.problems);
    let mut blocking = problems.iter();
    let blocking = blocking.find(|problem| {
        problem.reason == GATEWAY_LISTEN || STUCK.contains(&problem.reason.as_str())
    });
    let text = match blocking.or(problems.first()) {
        Some(problem) => format!("{}: {}", problem.reason, problem.detail),
        None => format!("it uses index {settled}"),
    };
    Some((text, true))
}

/// Progress of the affected proxies in applying a write.
#[derive(Debug, Default, PartialEq, Eq)]
struct ProxyProgress {
    concerned: usize,
    behind: Vec<LaggingProxy>,
    /// Gateways that report any of the [`LISTENER_PROBLEMS`].
    problems: Vec<LaggingProxy>,
}

/// A proxy that has not applied the write yet.
#[derive(Debug, PartialEq, Eq)]
struct LaggingProxy {
    proxy: LinkedProxy,
    why: String,
    may_improve: bool,
}

impl ProxyProgress {
    fn may_improve(&self) -> bool {
        self.behind.iter().any(|proxy| proxy.may_improve)
    }

    /// Wraps the body of the write's response in a JSON object that also reports the proxies' progress.
    fn add_to(&self, reply: ApiReply, call: &ApiCall, index: u64, waited: Duration) -> ApiReply {
        let result = match &reply.content {
            ReplyContent::Whole(BodyKind::Json, body) => String::from_utf8_lossy(body).into_owned(),
            _ => "null".to_owned(),
        };
        let mut json = JsonWriter::with_capacity(256);
        json.object(|json| {
            json.key("Result").raw(&result);
            json.key("Index").number(index);
            json.key("AfterMillis").number(saturating_millis(waited));
            json.key("Proxies").object(|json| {
                let current = self.concerned - self.behind.len();
                json.key("Concerned").number(self.concerned as u64);
                json.key("Current").number(current as u64);
                json.key("Behind")
                    .list(&self.behind, |json, lagging| lagging.write(json, call));
                if !self.problems.is_empty() {
                    json.key("Problems")
                        .list(&self.problems, |json, gateway| gateway.write(json, call));
                }
            });
        });
        ApiReply {
            content: ReplyContent::Whole(BodyKind::Json, json.into_bytes().into()),
            ..reply
        }
    }
}

impl LaggingProxy {
    /// Writes the proxy as JSON. The ID and reason are blank if the caller may not read the proxy's service.
    fn write(&self, json: &mut JsonWriter, call: &ApiCall) {
        let service = service_name(call, &self.proxy.service);
        let shown = |text| if service == HIDDEN { "" } else { text };
        json.object(|json| {
            json.key("Node").string(node_name(call, &self.proxy.node));
            json.key("ID").string(shown(&self.proxy.id));
            json.key("Service").string(service);
            json.key("Why").string(shown(&self.why));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(node: &str, service: &str, upstreams: &[&str]) -> LinkedProxy {
        LinkedProxy {
            node: node.to_owned(),
            id: format!("{service}-proxy"),
            service: service.to_owned(),
            upstreams: upstreams.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// Builds one report per element of `settled`, for nodes `n1`, `n2`, etc., using the element as the node's applied
    /// index.
    fn reports(settled: &[u64]) -> Vec<v1::NodeReport> {
        let report = |(at, settled_index): (usize, &u64)| v1::NodeReport {
            node_name: format!("N{}", at + 1),
            settled_index: *settled_index,
            ..v1::NodeReport::default()
        };
        settled.iter().enumerate().map(report).collect()
    }

    fn behind(progress: &ProxyProgress) -> Vec<&str> {
        let proxies = progress.behind.iter();
        proxies.map(|lagging| lagging.proxy.node.as_str()).collect()
    }

    #[test]
    fn write_affects_proxies_of_service_and_callers() {
        let selection = ProxySelection {
            registered: vec![
                proxy("n1", "DB", &[]),
                proxy("n2", "web", &["api"]),
                proxy("n3", "cron", &[]),
                proxy("n4", "mail", &["other"]),
            ],
            services: Some(["db".to_owned()].into()),
            // `api` redirects to `db`.
            leading: ["db", "api"].map(str::to_owned).into(),
        };
        let mut reports = reports(&[8, 9, 8, 8]);
        let progress = selection.progress(&reports, 9);
        assert_eq!((progress.concerned, behind(&progress)), (2, vec!["n1"]));
        assert!(progress.may_improve());
        assert_eq!(progress.behind[0].why, "it uses index 8");
        // The transparent proxy of `cron` has called `db`.
        reports[2].proxies = vec![v1::ObservedProxy {
            id: "cron-proxy".to_owned(),
            upstreams: vec![v1::ObservedUpstream {
                name: "db".to_owned(),
                ..v1::ObservedUpstream::default()
            }],
            ..v1::ObservedProxy::default()
        }];
        let progress = selection.progress(&reports, 9);
        assert_eq!(behind(&progress), ["n1", "n3"]);
        let silent = selection.progress(&reports[1..], 9);
        assert!(silent.behind[0].why.contains("has not reported"));
    }

    #[test]
    fn lag_is_tracked_per_proxy_on_same_node() {
        let selection = ProxySelection {
            registered: vec![proxy("n1", "db", &[]), proxy("n1", "web", &[])],
            services: None,
            leading: BTreeSet::new(),
        };
        let problem = |reason: &str| v1::ObservedProblem {
            reason: reason.to_owned(),
            detail: "detail".to_owned(),
            ..v1::ObservedProblem::default()
        };
        let observed = |id: &str, settled_index, problems| v1::ObservedProxy {
            id: id.to_owned(),
            settled_index,
            problems,
            ..v1::ObservedProxy::default()
        };
        let problems = vec![problem("proxy.expose"), problem("proxy.listen")];
        let mut reports = reports(&[3]);
        reports[0].proxies = vec![
            observed("db-proxy", Some(9), vec![problem("proxy.expose")]),
            observed("web-proxy", Some(0), problems),
        ];
        let progress = selection.progress(&reports, 9);
        assert_eq!(progress.behind.len(), 1, "{progress:?}");
        let behind = &progress.behind[0];
        let found = (behind.proxy.id.as_str(), behind.why.as_str());
        assert_eq!(found, ("web-proxy", "proxy.listen: detail"));
        // Simulate an older agent that does not report per-proxy indexes.
        for proxy in &mut reports[0].proxies {
            proxy.settled_index = None;
        }
        assert_eq!(selection.progress(&reports, 9).behind.len(), 2);
        assert_eq!(selection.progress(&reports, 3).behind.len(), 0);
    }

    #[test]
    fn gateway_listen_failure_is_reported_before_other_problems() {
        let problems = ["gateway.intention", GATEWAY_LISTEN].map(|reason| v1::ObservedProblem {
            reason: reason.to_owned(),
            ..v1::ObservedProblem::default()
        });
        let gateway = v1::ObservedProxy {
            problems: problems.into(),
            ..v1::ObservedProxy::default()
        };
        let (why, _) = lag_reason(reports(&[8]).first(), Some(&gateway), 9).unwrap();
        assert!(why.starts_with(GATEWAY_LISTEN), "{why}");
    }

    #[test]
    fn wait_does_not_block_on_externally_run_proxy() {
        let selection = ProxySelection {
            registered: vec![proxy("n1", "db", &[])],
            services: None,
            leading: BTreeSet::new(),
        };
        let mut reports = reports(&[8]);
        reports[0].proxies = vec![v1::ObservedProxy {
            id: "db-proxy".to_owned(),
            run_by: "weft connect proxy".to_owned(),
            ..v1::ObservedProxy::default()
        }];
        let progress = selection.progress(&reports, 9);
        assert_eq!((progress.behind.len(), progress.may_improve()), (1, false));
    }
}
