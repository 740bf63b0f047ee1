//! Fixture for the ACL matrix tests: a server with test data, and the tokens of the callers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use serde_json::json;

use super::samples::{LOGIN, Sample, Without};
use weft_harness::issuer::TokenIssuer;
use weft_harness::{Api, World, acl};

/// ACL rules that grant only permissions that no sample requires.
const UNRELATED: &str = r#"agent "x" { policy = "write" }
event "x" { policy = "write" }
key "x" { policy = "write" }
node "x" { policy = "write" }
query "x" { policy = "write" }
service "x" { policy = "write" intentions = "write" }
session "x" { policy = "write" }
"#;

/// Test data (path and body) that is written before the first sample runs.
const CONTENT: [(&str, &str); 9] = [
    ("/v1/kv/app/a", "1"),
    (
        "/v1/catalog/register",
        r#"{"Node":"n1","Address":"10.1.0.1","Service":{"Service":"web","Port":80},"Checks":[
            {"CheckID":"alive","Name":"alive","Status":"passing"},
            {"CheckID":"web","Name":"web","Status":"passing","ServiceID":"web"}]}"#,
    ),
    (
        "/v1/catalog/register",
        r#"{"Node":"n1","Address":"10.1.0.1","Service":{"Service":"web-proxy","Kind":"connect-proxy","Port":81,
            "Proxy":{"DestinationServiceName":"web"}}}"#,
    ),
    (
        "/v1/catalog/register",
        r#"{"Node":"n1","Address":"10.1.0.1","Service":{"Service":"gw","Kind":"ingress-gateway","Port":82}}"#,
    ),
    (
        "/v1/config",
        r#"{"Kind":"service-defaults","Name":"web","Protocol":"tcp"}"#,
    ),
    (
        "/v1/config",
        r#"{"Kind":"ingress-gateway","Name":"gw","Listeners":[{"Port":82,"Protocol":"tcp","Services":[{"Name":"web"}]}]}"#,
    ),
    (
        "/v1/connect/intentions/exact?source=api&destination=web",
        r#"{"Action":"allow"}"#,
    ),
    (
        "/v1/coordinate/update",
        r#"{"Node":"n1","Coord":{"Vec":[0,0,0,0,0,0,0,0],"Error":1.5,"Height":0.00001}}"#,
    ),
    ("/v1/event/fire/deploy", ""),
];

/// A server with ACLs enabled, plus helpers to create tokens with arbitrary rules.
pub(crate) struct Stage {
    pub(crate) world: World,
    pub(crate) api: Api,
    issuer: TokenIssuer,
    /// Cache of token secrets, keyed by ACL rules.
    tokens: RefCell<BTreeMap<String, String>>,
    next: Cell<u32>,
}

impl Stage {
    pub(crate) fn open() -> Self {
        let world = acl::denying(1).start();
        let api = world.at(1);
        for (path, body) in CONTENT {
            api.put(path, body).unwrap().ok();
        }
        for path in ["/v1/coordinate/nodes", "/v1/event/list"] {
            world.until(&format!("{path} to show a row"), || {
                (api.get(path).unwrap().ok().text().len() > 2).then_some(())
            });
        }
        let stage = Self {
            world,
            api,
            issuer: TokenIssuer::start(),
            tokens: RefCell::default(),
            next: Cell::new(0),
        };
        stage.create_auth_method();
        stage
    }

    fn create_auth_method(&self) {
        let method = json!({"Name": "ci", "Type": "jwt", "Config": {"JWTValidationPubKeys": [self.issuer.public_key()]}});
        let rule = json!({"AuthMethod": "ci", "BindType": "service", "BindName": "web"});
        for (path, body) in [("auth-method", method), ("binding-rule", rule)] {
            let written = self.api.put(&format!("/v1/acl/{path}"), body.to_string());
            written.unwrap().ok();
        }
    }

    /// Returns the secret of a token with the permission that the sample requires.
    pub(crate) fn right_token(&self, sample: &Sample) -> String {
        if sample.rules != LOGIN {
            return self.token(sample.rules);
        }
        let bearer = self
            .issuer
            .sign(&json!({"sub": "ci-7", "iat": 1_767_225_600_u64, "exp": 4_922_899_200_u64}));
        let login = json!({"AuthMethod": "ci", "BearerToken": bearer}).to_string();
        let made = self.api.request("POST", "/v1/acl/login", login.as_bytes());
        acl::Token::read(&made.unwrap().ok().json()).secret
    }

    /// Returns the secret of a token with insufficient permissions: unrelated rules, plus read access where the sample
    /// needs write access.
    pub(crate) fn narrow_token(&self, sample: &Sample) -> String {
        let reading = sample.rules.replace("\"write\"", "\"read\"");
        if sample.rules == LOGIN || reading == sample.rules {
            return self.token(UNRELATED);
        }
        self.token(&format!("{UNRELATED}{reading}"))
    }

    pub(crate) fn token(&self, rules: &str) -> String {
        let mut tokens = self.tokens.borrow_mut();
        let make = || acl::token(&self.api, rules).secret;
        tokens.entry(rules.to_owned()).or_insert_with(make).clone()
    }

    /// Creates the objects for the sample's `{name}` placeholders. Returns each placeholder with its value.
    pub(crate) fn placeholders(&self, sample: &Sample) -> Vec<(String, String)> {
        let marker = match sample.without {
            Without::Omission(text) => text,
            _ => "",
        };
        let text = format!("{} {} {marker}", sample.tail, sample.body);
        let names = [
            "addr",
            "check",
            "external",
            "intention",
            "proxy",
            "query",
            "service",
            "session",
            "token",
        ];
        let names = names.map(|name| (name, format!("{{{name}}}")));
        let used = names
            .into_iter()
            .filter(|(_, braced)| text.contains(braced));
        used.map(|(name, braced)| (braced, self.make(name)))
            .collect()
    }

    fn make(&self, what: &str) -> String {
        let n = self.next.replace(self.next.get() + 1);
        let service = format!(
            r#"{{"ID":"web-{n}","Name":"web","Check":{{"CheckID":"check-{n}","TTL":"10m"}}}}"#
        );
        let proxy = format!(
            r#"{{"ID":"proxy-{n}","Name":"web-proxy","Kind":"connect-proxy","Port":{},"Proxy":{{"DestinationServiceName":"web"}}}}"#,
            21_000 + n
        );
        match what {
            "addr" => self.world.address(1),
            "check" => self.put("agent/service/register", &service, format!("check-{n}")),
            "service" => self.put("agent/service/register", &service, format!("web-{n}")),
            "proxy" => self.put("agent/service/register", &proxy, format!("proxy-{n}")),
            "external" => {
                let node = format!(r#"{{"Node":"external-{n}","Address":"10.1.0.9"}}"#);
                self.put("catalog/register", &node, format!("external-{n}"))
            }
            "session" => self.create("PUT", "session/create", r#"{"LockDelay":"0s"}"#),
            "query" => {
                let query = format!(r#"{{"Name":"q-{n}","Service":{{"Service":"web"}}}}"#);
                self.create("POST", "query", &query)
            }
            "intention" => {
                let intention = format!(
                    r#"{{"SourceName":"from-{n}","DestinationName":"web","Action":"allow"}}"#
                );
                self.create("POST", "connect/intentions", &intention)
            }
            "token" => acl::create(&self.api, &json!({})).accessor,
            other => panic!("nothing is called {other}"),
        }
    }

    /// Creates an object with a caller-chosen ID and returns that ID.
    fn put(&self, path: &str, body: &str, id: String) -> String {
        self.api.put(&format!("/v1/{path}"), body).unwrap().ok();
        id
    }

    /// Creates an object and returns the ID that the server assigned.
    fn create(&self, method: &str, path: &str, body: &str) -> String {
        let made = self
            .api
            .request(method, &format!("/v1/{path}"), body.as_bytes());
        made.unwrap().ok().json()["ID"].as_str().unwrap().to_owned()
    }
}
