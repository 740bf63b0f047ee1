//! Fuzz checks for the parsers in `weft_http`: paths, query strings, headers and bodies of all routes. Compiled as a
//! module of that crate, because it needs the crate's test doubles. Opens no sockets: health checks do not run, and
//! login providers are unreachable.
//!
//! An input is a JSON list of requests. `{id}` is replaced with the ID from the most recent response that contained an
//! ID.
//!
//! ```text
//! [{"Route": "PUT /v1/kv/", "Name": "a/b", "Query": {"cas": 0}, "Headers": {}, "Body": "text, or any JSON"}]
//! ```

#[path = "states.rs"]
pub mod states;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, AccessSettings};
use weft_catalog::acl::AclDefaults;
use weft_catalog::{CLUSTER_VERSION_MAX, Catalog, CatalogState, snapshot};
use weft_cluster::Backend as _;
use weft_config::{AclDownPolicy, AclTokensConfig};
use weft_local::{LocalCheck, LocalService, LocalState};
use weft_login::LoginVerifier;
use weft_outbound::ProviderClient;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use self::states::{rows, saved};
use crate::test_doubles::{
    StateDirectory, TestBackend, TestCluster, TestObserver, deps_with_clock,
};
use crate::{HttpApiConfig, HttpDependencies, HttpServer, InProcessApi, percent_encode};

/// Maximum number of requests in an input.
const REQUESTS_MAX: usize = 24;
/// Simulated time after which a blocking query or a stream is abandoned.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Secret of the management token that `api_state.json` creates.
const ROOT: &str = "11111111-1111-4111-8111-111111111111";
/// A marker string in the records of `api_state.json`, and its Base64 encoding, in which KV values are returned.
const CONFIDENTIAL: [&str; 2] = ["confidential", "Y29uZmlkZW50aWFs"];

/// Initial catalog for every input, as a snapshot and the number of writes that produced it.
static INITIAL_STATE: LazyLock<(Vec<u8>, u64)> = LazyLock::new(|| {
    let backend = TestBackend::new();
    let version = CLUSTER_VERSION_MAX;
    backend.apply(Command::ClusterVersion(v1::ClusterVersion { version }));
    backend.apply(Command::Acl(v1::AclCommand {
        secret: String::new(),
        op: Some(Op::Initialize(v1::AclInitialize::default())),
        update: false,
    }));
    let requests: Vec<Value> = serde_json::from_str(include_str!("api_state.json")).expect("JSON");
    with_api(backend, async |api| {
        for (index, text) in requests.iter().enumerate() {
            let request = request_of(text).expect("a valid request");
            let request = if index == 0 {
                request
            } else {
                as_root(request)
            };
            let response = api.send(request).await.expect("a response");
            assert!(response.status().is_success(), "{text}: {response:?}");
        }
        (saved(&api.backend.state()), api.backend.writes())
    })
});

/// Checks that an anonymous request changes nothing and reveals nothing confidential, and that reads and rejected
/// requests change nothing. Also checks that JSON responses are valid JSON and that the resulting state can be restored
/// from a snapshot.
pub fn requests(bytes: &[u8]) {
    let Ok(requests) = serde_json::from_slice::<Vec<Value>>(bytes) else {
        return;
    };
    let (initial, writes) = &*INITIAL_STATE;
    let catalog = Catalog::read_snapshot(&mut &initial[..]).expect("a snapshot");
    with_api(TestBackend::with_catalog(catalog, *writes), async |api| {
        let mut last_id = String::new();
        for text in requests.iter().take(REQUESTS_MAX) {
            let text = text.to_string().replace("{id}", &last_id);
            let Some(request) = text.parse().ok().as_ref().and_then(request_of) else {
                continue;
            };
            // As in Consul, the ID of a session or of an unnamed prepared query is itself sufficient authorization to
            // use it in a query.
            let is_permitted_by_id = request.uri().path().starts_with("/v1/query")
                && !last_id.is_empty()
                && text.contains(&last_id);
            if api.is_anonymous(&request, &text) && !is_permitted_by_id {
                api.check_anonymous(request.clone(), &text).await;
            }
            let json = api.check_with_token(as_root(request), &text).await;
            let id = json["AccessorID"].as_str().or(json["ID"].as_str());
            if let Some(id) = id {
                last_id = percent_encode(id, false);
            }
        }
        if api.backend.writes() > *writes {
            let state = api.backend.state();
            snapshot::check_consistent(&state).expect("a state that can be restored");
        }
    });
}

/// Builds a request from its JSON description. Returns `None` if it is not a valid HTTP request.
fn request_of(value: &Value) -> Option<Request<Bytes>> {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let (method, route) = value["Route"].as_str()?.split_once(' ')?;
    let query = match &value["Query"] {
        Value::Object(parameters) => {
            let pairs = parameters.iter().flat_map(|(name, value)| {
                let values = value
                    .as_array()
                    .map_or(std::slice::from_ref(value), Vec::as_slice);
                values
                    .iter()
                    .map(move |value| format!("{name}={}", percent_encode(&text(value), false)))
            });
            pairs.collect::<Vec<_>>().join("&")
        }
        other => text(other),
    };
    let name = percent_encode(&text(&value["Name"]), true);
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{route}{name}?{query}"))
        .header(HOST, "localhost");
    for (name, value) in value["Headers"].as_object().into_iter().flatten() {
        request = request.header(name, text(value));
    }
    request.body(text(&value["Body"]).into()).ok()
}

fn as_root(mut request: Request<Bytes>) -> Request<Bytes> {
    let token = request.headers_mut().entry("x-consul-token");
    token.or_insert(HeaderValue::from_static(ROOT));
    request
}

/// The API of a server with ACLs and `default_policy = "deny"`.
struct FuzzedApi {
    connections: InProcessApi,
    backend: Arc<TestBackend>,
    cluster: Arc<TestCluster>,
    local: Arc<LocalState>,
    /// True if the input may have set the agent's default token, which applies to requests without a token.
    has_default_token: bool,
}

fn with_api<T>(backend: TestBackend, work: impl AsyncFnOnce(&mut FuzzedApi) -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let backend = Arc::new(backend);
        let cluster = Arc::<TestCluster>::default();
        let clock: Arc<dyn Clock> = Arc::new(PausedClock(tokio::time::Instant::now()));
        let settings = AccessSettings {
            enabled: true,
            defaults: AclDefaults {
                allow: false,
                key_list_policy: false,
            },
            down_policy: AclDownPolicy::ExtendCache,
            ttl: Duration::from_secs(30),
            tokens: AclTokensConfig::default(),
            tokens_file: None,
            datacenter: "dc1".to_owned(),
            node_name: "n1".to_owned(),
        };
        let directory = Arc::new(StateDirectory(Arc::clone(&backend)));
        let deps = HttpDependencies {
            access: AccessControl::open(settings, directory, clock.clone()),
            login: LoginVerifier::with_client(clock.clone(), Arc::new(NoProviders)),
            observer: Some(Arc::<TestObserver>::default()),
            ..deps_with_clock(&backend, &cluster, clock)
        };
        let local = Arc::clone(&deps.local);
        let config = HttpApiConfig {
            addresses: Vec::new(),
            ..HttpApiConfig::default()
        };
        let server = HttpServer::start(config, deps, CancellationToken::new()).await;
        let mut api = FuzzedApi {
            connections: server.expect("no listener can fail").in_process(),
            backend,
            cluster,
            local,
            has_default_token: false,
        };
        work(&mut api).await
    })
}

impl FuzzedApi {
    /// Returns `true` if the request would run without any permissions. `text` is the request's JSON description.
    fn is_anonymous(&mut self, request: &Request<Bytes>, text: &str) -> bool {
        self.has_default_token |= request.uri().path().starts_with("/v1/agent/token/");
        let anonymous = self.backend.state().resolve_token(&[], "dc1");
        let has_rules = anonymous.is_some_and(|token| !token.sources.is_empty());
        let has_token = ["x-consul-token", "authorization"]
            .iter()
            .any(|name| request.headers().contains_key(*name));
        !(self.has_default_token
            || has_rules
            || has_token
            || text.contains(ROOT)
            || request
                .uri()
                .query()
                .is_some_and(|query| query.contains("token")))
    }

    async fn check_anonymous(&self, request: Request<Bytes>, text: &str) {
        let before = self.contents();
        let calls = self.cluster.requests.lock().len();
        // A prepared query may contain its own token, which applies to any caller that executes the query.
        let may_show = request.uri().path().ends_with("/execute");
        let response = self.send(request).await;
        assert!(before.equals(&self.contents()), "without a token: {text}");
        assert_eq!(
            self.cluster.requests.lock().len(),
            calls,
            "without a token: {text}"
        );
        let body = response.map(Response::into_body).unwrap_or_default();
        let body = String::from_utf8_lossy(&body);
        for secret in CONFIDENTIAL {
            let is_shown =
                body.contains(secret) && !text.to_lowercase().contains(&secret.to_lowercase());
            assert!(may_show || !is_shown, "without a token: {text}: {body}");
        }
    }

    /// Sends the request and checks that a read or a failed request changes nothing. Returns the JSON body of the
    /// response, or `Null` if there is none.
    async fn check_with_token(&self, request: Request<Bytes>, text: &str) -> Value {
        let before = self.contents();
        let method = request.method().clone();
        let Some(response) = self.send(request).await else {
            return Value::Null;
        };
        if method == Method::GET || !response.status().is_success() {
            assert!(before.equals(&self.contents()), "{text}: {response:?}");
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_json = content_type.is_some_and(|name| name == "application/json");
        if !is_json
            || response.headers().contains_key(CONTENT_ENCODING)
            || response.body().is_empty()
        {
            return Value::Null;
        }
        serde_json::from_slice(response.body())
            .unwrap_or_else(|error| panic!("{text}: {error}: {response:?}"))
    }

    /// Sends a request. Returns `None` if the response times out or the connection is closed.
    async fn send(&self, request: Request<Bytes>) -> Option<Response<Bytes>> {
        let stream = TokioIo::new(self.connections.connect().expect("a connection"));
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
        let connection = tokio::spawn(connection);
        let exchange = async {
            let response = sender.send_request(request.map(Full::new)).await.ok()?;
            let (head, body) = response.into_parts();
            Some(Response::from_parts(
                head,
                body.collect().await.ok()?.to_bytes(),
            ))
        };
        let response = tokio::time::timeout(WAIT_MAX, exchange).await;
        connection.abort();
        response.ok()?
    }

    fn contents(&self) -> ApiContents {
        ApiContents {
            catalog: self.backend.state(),
            services: self.local.services(),
            checks: self.local.checks(),
        }
    }
}

/// The state that requests can modify.
struct ApiContents {
    catalog: Arc<CatalogState>,
    services: BTreeMap<String, Arc<LocalService>>,
    checks: BTreeMap<String, LocalCheck>,
}

impl ApiContents {
    fn equals(&self, other: &Self) -> bool {
        self.services == other.services
            && self.checks == other.checks
            && (Arc::ptr_eq(&self.catalog, &other.catalog)
                || rows(&self.catalog) == rows(&other.catalog))
    }
}

/// A clock backed by Tokio's paused time, which advances only when all tasks are idle.
struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1_700_000_000_000 + self.0.elapsed().as_secs() * 1_000)
    }
}

struct NoProviders;

#[async_trait]
impl ProviderClient for NoProviders {
    async fn send(&self, _: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
        Err("no provider answers".to_owned())
    }
}
