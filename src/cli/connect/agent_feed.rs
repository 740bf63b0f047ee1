//! Blocking queries that keep the proxy's data up to date.
//!
//! Runs one task per topic, which tracks the topic's current index or hash. Works with any agent that implements
//! Consul's API. Responses are passed on without being interpreted.
//!
//! See Consul HTTP API, "Blocking queries". Before Consul 1.9, the intention match endpoint does not support blocking
//! queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use weft_base::Backoff;
use weft_cli::client::{AgentHttpClient, AgentResponse};
use weft_cli::failure::{CliExit, CliFailure};
use weft_config::watch::QUERY_TIMEOUT;

/// Maximum wait time of a blocking query.
const WAIT: &str = "5m";
/// Backoff between retries while the agent is unreachable.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Polling interval for endpoints that do not support blocking queries.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Capacity of the update channel.
const UPDATE_CHANNEL_CAPACITY: usize = 64;

/// A piece of data that the proxy watches on the agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FeedTopic {
    /// The fully compiled configuration of the given proxy. Only weft agents provide it.
    Plan(String),
    /// Registration of the given proxy.
    Registration(String),
    /// Root certificates of the mesh.
    Roots,
    /// Leaf certificate of the given service.
    Leaf(String),
    /// Intentions that have the given service as their destination.
    Intentions(String),
    /// Local services in the given service's namespace that match the filter. Used to find the application behind the
    /// proxy.
    Application(String, String),
    /// Proxy endpoints of the given upstream service.
    Endpoints(String),
    /// Instances of the given upstream service, used to look up its named ports.
    Instances(String),
    /// Discovery chain of the given upstream service.
    Chain(String),
}

/// A changed response for a topic.
pub(super) struct FeedUpdate {
    pub(super) topic: FeedTopic,
    pub(super) answer: Value,
    pub(super) index: u64,
}

/// The set of running watch tasks, one per topic.
pub(super) struct AgentFeed {
    client: Arc<AgentHttpClient>,
    updates: mpsc::Sender<FeedUpdate>,
    tasks: BTreeMap<FeedTopic, AbortHandle>,
}

impl AgentFeed {
    pub(super) fn new(client: Arc<AgentHttpClient>) -> (Self, mpsc::Receiver<FeedUpdate>) {
        let (update_sender, updates) = mpsc::channel(UPDATE_CHANNEL_CAPACITY);
        let feed = Self {
            client,
            updates: update_sender,
            tasks: BTreeMap::new(),
        };
        (feed, updates)
    }

    /// Sets the watched topics, starting tasks for new topics and aborting the tasks of removed topics.
    pub(super) fn set_topics(&mut self, topics: impl IntoIterator<Item = FeedTopic>) {
        let mut before = std::mem::take(&mut self.tasks);
        for topic in topics {
            let task = before.remove(&topic).unwrap_or_else(|| {
                let client = Arc::new(self.client.in_namespace_of(topic.key()));
                let following = follow(client, topic.clone(), self.updates.clone());
                tokio::spawn(following).abort_handle()
            });
            self.tasks.insert(topic, task);
        }
        for task in before.into_values() {
            task.abort();
        }
    }

    /// Returns `true` if `topic` is still being watched. A queued update may arrive after its topic was removed.
    pub(super) fn follows(&self, topic: &FeedTopic) -> bool {
        self.tasks.contains_key(topic)
    }
}

/// The index or hash from which the next blocking query resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum FeedPosition {
    #[default]
    Start,
    Index(u64),
    Hash(String),
    /// The topic does not support blocking queries, so the task blocks on the full intention list at this index
    /// instead.
    IntentionsIndex(u64),
}

async fn follow(
    client: Arc<AgentHttpClient>,
    topic: FeedTopic,
    update_sender: mpsc::Sender<FeedUpdate>,
) {
    let mut at = FeedPosition::Start;
    let mut last: Option<Value> = None;
    let mut backoff = BACKOFF;
    let mut last_error = String::new();
    loop {
        match next_response(&client, &topic, &at).await {
            Ok((answer, next)) => {
                if !last_error.is_empty() {
                    tracing::info!(topic = ?topic, "the agent answers again");
                    last_error.clear();
                }
                backoff.reset();
                let index = match next {
                    FeedPosition::Index(index) => index,
                    _ => 0,
                };
                // If the index decreased, the server state was reset, so restart from the beginning.
                at = match (&at, next) {
                    (FeedPosition::Index(before), FeedPosition::Index(now)) if now < *before => {
                        FeedPosition::Start
                    }
                    (_, next) => next,
                };
                if last.as_ref() != Some(&answer) {
                    last = Some(answer.clone());
                    let topic = topic.clone();
                    let update = FeedUpdate {
                        topic,
                        answer,
                        index,
                    };
                    if update_sender.send(update).await.is_err() {
                        return;
                    }
                }
            }
            Err(failure) => {
                let text = failure.to_string();
                if text != last_error {
                    tracing::warn!(topic = ?topic, error = %text, "the agent does not answer; the proxy keeps its current configuration");
                    last_error = text;
                }
                // Reset the position, because the agent may have restarted with different state. Keep the hash for a
                // plan, so that the proxy is not sent an older plan.
                if !matches!(topic, FeedTopic::Plan(_)) {
                    at = FeedPosition::Start;
                    last = None;
                }
                tokio::time::sleep(backoff.fail()).await;
            }
        }
    }
}

async fn next_response(
    client: &AgentHttpClient,
    topic: &FeedTopic,
    at: &FeedPosition,
) -> Result<(Value, FeedPosition), CliFailure> {
    if matches!(topic, FeedTopic::Application(..)) {
        // Poll, because the agent's service list does not support blocking queries.
        if *at != FeedPosition::Start {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (answer, _) = get(client, topic, &FeedPosition::Start).await?;
        return Ok((answer.json()?, FeedPosition::IntentionsIndex(0)));
    }
    if let FeedPosition::IntentionsIndex(index) = at {
        let next = wait_for_intentions(client, *index).await?;
        let (answer, _) = get(client, topic, &FeedPosition::Start).await?;
        return Ok((answer.json()?, FeedPosition::IntentionsIndex(next)));
    }
    let (answer, next) = get(client, topic, at).await?;
    Ok((answer.json()?, next))
}

/// Blocks until any intention changes. If the agent does not support blocking on intentions, sleeps for the polling
/// interval instead.
async fn wait_for_intentions(client: &AgentHttpClient, index: u64) -> Result<u64, CliFailure> {
    let index = index.to_string();
    let mut query = vec![("index", index.as_str()), ("wait", WAIT)];
    if index == "0" {
        query.clear();
    }
    let answer = send(client, "/v1/connect/intentions", &query).await?;
    let next = header(&answer, "x-consul-index").and_then(|text| text.parse().ok());
    match next {
        Some(next) => Ok(next),
        None => {
            tokio::time::sleep(POLL_INTERVAL).await;
            Ok(0)
        }
    }
}

async fn get(
    client: &AgentHttpClient,
    topic: &FeedTopic,
    at: &FeedPosition,
) -> Result<(AgentResponse, FeedPosition), CliFailure> {
    let (path, mut query) = topic.request();
    let index;
    match at {
        FeedPosition::Index(known) => {
            index = known.to_string();
            query.extend([("index", index.as_str()), ("wait", WAIT)]);
        }
        FeedPosition::Hash(hash) => query.extend([("hash", hash.as_str()), ("wait", WAIT)]),
        FeedPosition::Start | FeedPosition::IntentionsIndex(_) => {}
    }
    let answer = send(client, &path, &query).await?;
    let index = header(&answer, "x-consul-index").and_then(|text| text.parse().ok());
    let next = match (
        index.filter(|index| *index > 0),
        header(&answer, "x-consul-contenthash"),
    ) {
        (Some(index), _) => FeedPosition::Index(index),
        (None, Some(hash)) => FeedPosition::Hash(hash.to_owned()),
        (None, None) => FeedPosition::IntentionsIndex(0),
    };
    Ok((answer, next))
}

async fn send(
    client: &AgentHttpClient,
    path: &str,
    query: &[(&str, &str)],
) -> Result<AgentResponse, CliFailure> {
    let pending_request = client.call(Method::GET, path, query, Bytes::new());
    let answered = tokio::time::timeout(QUERY_TIMEOUT, pending_request).await;
    answered.unwrap_or_else(|_| Err(CliFailure::new(CliExit::Timeout, "the request timed out")))
}

fn header<'a>(answer: &'a AgentResponse, name: &str) -> Option<&'a str> {
    answer.headers.get(name)?.to_str().ok()
}

impl FeedTopic {
    /// Returns the key of the service or proxy that determines the topic's namespace.
    fn key(&self) -> &str {
        match self {
            Self::Roots => "",
            Self::Plan(key)
            | Self::Registration(key)
            | Self::Leaf(key)
            | Self::Intentions(key)
            | Self::Application(key, _)
            | Self::Endpoints(key)
            | Self::Instances(key)
            | Self::Chain(key) => key,
        }
    }

    fn request(&self) -> (String, Vec<(&str, &str)>) {
        match self {
            Self::Registration(id) => (format!("/v1/agent/service/{id}"), vec![]),
            Self::Plan(id) => (plan_path(id), vec![]),
            Self::Roots => ("/v1/agent/connect/ca/roots".to_owned(), vec![]),
            Self::Leaf(service) => (format!("/v1/agent/connect/ca/leaf/{service}"), vec![]),
            Self::Intentions(service) => (
                "/v1/connect/intentions/match".to_owned(),
                vec![("by", "destination"), ("name", service)],
            ),
            Self::Application(_, filter) => (
                "/v1/agent/services".to_owned(),
                vec![("filter", filter.as_str())],
            ),
            Self::Endpoints(service) => (format!("/v1/health/connect/{service}"), vec![]),
            Self::Instances(service) => (format!("/v1/health/service/{service}"), vec![]),
            Self::Chain(service) => (format!("/v1/discovery-chain/{service}"), vec![]),
        }
    }
}

pub(super) fn plan_path(id: &str) -> String {
    format!("/v1/agent/connect/proxies/plan/{id}")
}
