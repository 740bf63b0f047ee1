//! Tests that every request field that restricts a permission either takes effect or is rejected without side effects.

use serde_json::{Value, json};
use weft_cluster::Backend as _;
use weft_proto::v1::{self, stamped::Command};

use super::{AclWorld, Answer, ROOT};

const GUIDE: &str = include_str!("../../../../../docs/src/reference/narrowing-fields.md");
const PUBLIC_KEY: &str = r"-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEQHixw0PwRIUPaeRrB65ZsuzYbos8\n+tXUjymU4lnnSmF8RT+UmvSGq6drIn6pL3FrSfI8r24j4mR7knTC93fYcQ==\n-----END PUBLIC KEY-----\n";
/// A JWT that verifies against `PUBLIC_KEY`, with issuer `weft-tests`, audience `mesh`, and the claims `svc` = `web`
/// and `team` = `pay`.
const JWT: &str = "eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJ3ZWZ0LXRlc3RzIiwiYXVkIjoibWVzaCIsInN1YiI6ImNpLTciLCJpYXQiOjE3NjcyMjU2MDAsIm5iZiI6MTc2NzIyNTYwMCwiZXhwIjo0OTIyODk5MjAwLCJzdmMiOiJ3ZWIiLCJ0ZWFtIjoicGF5IiwiZ3JvdXBzIjpbIm9wcyIsImRldiJdfQ.ZVySumV-foSD_Le7VeWQbDoXwu5SbF85I-XSPKS0MxHcPOxyozV-LmK3dFFM6kmvGz4aYvbGlcAlkzOpdbBAQw";
const ID: &str = "44444444-4444-4444-8444-444444444444";

/// A request and its body template. `@` marks where the field under test is inserted. `$ID`, `$KEY` and `$JWT` are
/// replaced with the corresponding constants.
type Step = (&'static str, &'static str);

const TOKEN: Step = (
    "PUT /v1/acl/token",
    r#"{@ "ServiceIdentities": [{"ServiceName": "web"}]}"#,
);
const TOKEN_UPDATE: Step = ("PUT /v1/acl/token/$ID", r#"{@ "Description": "new"}"#);
const CLONE: Step = (
    "PUT /v1/acl/token/$ID/clone",
    r#"{@ "Description": "copy"}"#,
);
const SERVICE_IDENTITY: Step = (
    "PUT /v1/acl/token",
    r#"{"ServiceIdentities": [{@ "ServiceName": "web"}]}"#,
);
const NODE_IDENTITY: Step = (
    "PUT /v1/acl/token",
    r#"{"NodeIdentities": [{@ "NodeName": "n1", "Datacenter": "dc1"}]}"#,
);
const TEMPLATED: Step = (
    "PUT /v1/acl/token",
    r#"{"TemplatedPolicies": [{@ "TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}}]}"#,
);
const VARIABLES: Step = (
    "PUT /v1/acl/token",
    r#"{"TemplatedPolicies": [{"TemplateName": "builtin/service", "TemplateVariables": {@ "Name": "web"}}]}"#,
);
const POLICY_LINK: Step = ("PUT /v1/acl/token", r#"{"Policies": [{@ "Name": "p"}]}"#);
const ROLE_LINK: Step = ("PUT /v1/acl/token", r#"{"Roles": [{@ "Name": "r"}]}"#);
const POLICY: Step = (
    "PUT /v1/acl/policy/$ID?import",
    r#"{@ "Name": "p", "Rules": "service \"web\" { policy = \"write\" }"}"#,
);
const NEW_POLICY: Step = ("PUT /v1/acl/policy", r#"{@ "Name": "new"}"#);
const ROLE: Step = ("PUT /v1/acl/role/$ID?import", r#"{@ "Name": "r"}"#);
const NEW_ROLE: Step = ("PUT /v1/acl/role", r#"{@ "Name": "new"}"#);
const METHOD: Step = (
    "PUT /v1/acl/auth-method",
    r#"{@ "Name": "m", "Type": "jwt", "Config": {"JWTValidationPubKeys": ["$KEY"], "BoundAudiences": ["mesh"], "ClaimMappings": {"svc": "svc", "team": "team"}}}"#,
);
const CONFIG: Step = (
    "PUT /v1/acl/auth-method/m",
    r#"{"Config": {@ "JWTValidationPubKeys": ["$KEY"], "BoundAudiences": ["mesh"], "ClaimMappings": {"svc": "svc"}}}"#,
);
const RULE: Step = (
    "PUT /v1/acl/binding-rule/$ID?import",
    r#"{@ "AuthMethod": "m", "BindType": "service", "BindName": "${value.svc}"}"#,
);
const BIND_VARS: Step = (
    "PUT /v1/acl/binding-rule/$ID",
    r#"{"BindType": "templated-policy", "BindName": "builtin/service", "BindVars": {@ "Name": "web"}}"#,
);
const LOGIN: Step = (
    "POST /v1/acl/login",
    r#"{@ "AuthMethod": "m", "BearerToken": "$JWT"}"#,
);
const INTENTION: Step = (
    "PUT /v1/connect/intentions/exact?source=web&destination=db",
    r#"{@ "Action": "allow"}"#,
);
const LEGACY_INTENTION: Step = (
    "POST /v1/connect/intentions",
    r#"{@ "SourceName": "web", "DestinationName": "db", "Action": "allow"}"#,
);
const SOURCE: Step = (
    "PUT /v1/config",
    r#"{"Kind": "service-intentions", "Name": "db", "Sources": [{@ "Name": "web", "Action": "allow"}]}"#,
);
const CONSUMER: Step = (
    "PUT /v1/config",
    r#"{"Kind": "exported-services", "Name": "default", "Services": [{"Name": "db", "Consumers": [{@ "Peer": "east"}]}]}"#,
);
const QUERY: Step = (
    "POST /v1/query",
    r#"{@ "Name": "q", "Service": {"Service": "db"}}"#,
);
const QUERY_SERVICE: Step = (
    "POST /v1/query",
    r#"{"Name": "q", "Service": {@ "Service": "db"}}"#,
);
const QUERY_TARGET: Step = (
    "POST /v1/query",
    r#"{"Name": "q", "Service": {"Service": "db", "Failover": {"Targets": [{@ "Datacenter": "dc2"}]}}}"#,
);
const REGISTER: Step = (
    "PUT /v1/catalog/register",
    r#"{@ "Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "db"}}"#,
);
const SESSION: Step = (
    "PUT /v1/session/create",
    r#"{@ "Node": "n2", "NodeChecks": []}"#,
);
const TXN_KEY: Step = ("PUT /v1/txn", r#"[{"KV": {@ "Verb": "set", "Key": "a"}}]"#);

/// Locations in ACL request bodies that do not support a namespace.
const ACL_PLACES: [Step; 19] = [
    TOKEN,
    TOKEN_UPDATE,
    CLONE,
    NODE_IDENTITY,
    TEMPLATED,
    VARIABLES,
    POLICY_LINK,
    ROLE_LINK,
    POLICY,
    NEW_POLICY,
    ROLE,
    NEW_ROLE,
    METHOD,
    RULE,
    BIND_VARS,
    LOGIN,
    ("POST /v1/acl/oidc/auth-url", r#"{@ "AuthMethod": "m"}"#),
    ("POST /v1/acl/oidc/callback", r#"{@ "AuthMethod": "m"}"#),
    ("PUT /v1/acl/bootstrap", r#"{@ "BootstrapSecret": ""}"#),
];

/// Fields that must be rejected. Each entry contains the field name, its value, and the requests that must reject the
/// field.
#[rustfmt::skip]
const REFUSED: &[(&str, &str, &[Step])] = &[
    ("Namespace", r#""staging""#, &ACL_PLACES),
    ("Namespace", r#""staging""#, &[INTENTION, QUERY, QUERY_TARGET, SESSION, TXN_KEY]),
    ("Partition", r#""eu""#, &ACL_PLACES),
    ("Partition", r#""eu""#, &[SERVICE_IDENTITY, INTENTION, SOURCE, CONSUMER, QUERY_SERVICE, QUERY_TARGET, REGISTER, SESSION, TXN_KEY]),
    ("Partition", r#""eu""#, &[
        ("PUT /v1/catalog/deregister", r#"{@ "Node": "n2"}"#),
        ("PUT /v1/namespace", r#"{@ "Name": "mail"}"#),
        ("POST /v1/peering/token", r#"{@ "PeerName": "east"}"#),
        ("POST /v1/internal/acl/authorize", r#"[{@ "Resource": "acl", "Access": "read"}]"#),
    ]),
    ("AuthMethodNamespace", r#""staging""#, &[TOKEN, LOGIN]),
    ("BindNamespace", r#""staging""#, &[METHOD, RULE]),
    ("NamespaceRules", r#"[{"BindNamespace": "${value.team}"}]"#, &[METHOD, RULE]),
    ("MapNamespaces", "true", &[CONFIG]),
    ("ConsulNamespacePrefix", r#""k8s-""#, &[CONFIG]),
    ("ConsulNamespaceOverrides", r#"{"a": "b"}"#, &[CONFIG]),
    ("Datacenters", r#"["dc2"]"#, &[TOKEN, ROLE, NODE_IDENTITY, POLICY_LINK, METHOD, RULE]),
    ("Datacenter", r#""dc2""#, &[TOKEN, POLICY, SERVICE_IDENTITY, TEMPLATED]),
    ("ExpirationTTL", r#""5m""#, &[CLONE, ROLE, POLICY, METHOD, LOGIN]),
    ("ExpirationTime", r#""2126-01-01T00:00:00Z""#, &[CLONE, ROLE, LOGIN]),
    ("Local", "true", &[CLONE, ROLE, LOGIN]),
    ("ServiceIdentities", r#"[{"ServiceName": "db"}]"#, &[CLONE]),
    ("MaxTokenTTL", r#""5m""#, &[TOKEN, RULE, CONFIG]),
    ("TokenLocality", r#""local""#, &[RULE]),
    ("Selector", r#""value.team == ops""#, &[METHOD]),
    ("BoundAudiences", r#"["other"]"#, &[METHOD]),
    ("BoundIssuer", r#""other""#, &[METHOD]),
    ("Rules", r#""key \"\" { policy = \"deny\" }""#, &[TOKEN, ROLE]),
    ("Type", r#""client""#, &[TOKEN]),
    ("Syntax", "1", &[POLICY]),
    ("SourcePartition", r#""eu""#, &[INTENTION, LEGACY_INTENTION]),
    ("DestinationPartition", r#""eu""#, &[INTENTION, LEGACY_INTENTION]),
    ("SourceSamenessGroup", r#""g""#, &[INTENTION, LEGACY_INTENTION]),
    ("SourceNS", r#""staging""#, &[INTENTION]),
    ("JWT", r#"{"Providers": [{"Name": "okta"}]}"#, &[INTENTION, LEGACY_INTENTION]),
    ("SamenessGroup", r#""g""#, &[SOURCE, CONSUMER, QUERY_SERVICE]),
    ("ACLs", r#"{"PolicyDefaults": [{"Name": "p"}]}"#, &[("PUT /v1/namespace", r#"{@ "Name": "mail"}"#)]),
];

/// A check for whether the last step granted the unrestricted permission.
#[derive(Clone, Copy, Debug)]
enum Probe {
    /// The new token may write the service `web` in `default`.
    WritesWeb,
    /// The given field is absent or false on the new token.
    TokenLacks(&'static str),
    /// An intention allows all calls from `web` to `db`.
    CallsDb,
    /// The query `q` finds an instance.
    FindsDb,
}

/// Fields that must take effect. Each entry contains the field name, its value, the steps to run, and a probe for the
/// permission that the field removes. The field is inserted into the first step.
#[rustfmt::skip]
const APPLIED: &[(&str, &str, &[Step], Probe)] = &[
    ("Namespace", r#""staging""#, &[SERVICE_IDENTITY], Probe::WritesWeb),
    ("Datacenters", r#"["dc2"]"#, &[SERVICE_IDENTITY], Probe::WritesWeb),
    ("Datacenters", r#"["dc2"]"#, &[TEMPLATED], Probe::WritesWeb),
    ("Datacenters", r#"["dc2"]"#, &[POLICY, POLICY_LINK], Probe::WritesWeb),
    ("ExpirationTTL", r#""5m""#, &[TOKEN], Probe::TokenLacks("ExpirationTime")),
    ("Local", "true", &[TOKEN], Probe::TokenLacks("Local")),
    ("MaxTokenTTL", r#""5m""#, &[METHOD, LOGIN], Probe::TokenLacks("ExpirationTime")),
    ("Selector", r#""value.team == ops""#, &[RULE, LOGIN], Probe::WritesWeb),
    ("BoundIssuer", r#""other""#, &[CONFIG, LOGIN], Probe::WritesWeb),
    ("JWTSupportedAlgs", r#"["RS256"]"#, &[CONFIG, LOGIN], Probe::WritesWeb),
    ("SourceNS", r#""staging""#, &[LEGACY_INTENTION], Probe::CallsDb),
    ("DestinationNS", r#""staging""#, &[LEGACY_INTENTION], Probe::CallsDb),
    ("SourcePeer", r#""east""#, &[INTENTION], Probe::CallsDb),
    ("Namespace", r#""staging""#, &[SOURCE], Probe::CallsDb),
    ("Peer", r#""east""#, &[SOURCE], Probe::CallsDb),
    ("Namespace", r#""staging""#, &[QUERY_SERVICE], Probe::FindsDb),
    ("Token", r#""$ID""#, &[QUERY], Probe::FindsDb),
];

/// Like [`APPLIED`], for fields that are always set. Each entry contains a permissive value and a restrictive value.
#[rustfmt::skip]
const COMPARED: &[(&str, [&str; 2], &[Step], Probe)] = &[
    ("BoundAudiences", [r#"["mesh"]"#, r#"["other"]"#], &[("PUT /v1/acl/auth-method/m", r#"{"Config": {@ "JWTValidationPubKeys": ["$KEY"], "ClaimMappings": {"svc": "svc"}}}"#), LOGIN], Probe::WritesWeb),
    ("TokenLocality", [r#""global""#, r#""local""#], &[METHOD, LOGIN], Probe::TokenLacks("Local")),
    ("BindName", [r#""web""#, r#""staging/web""#], &[("PUT /v1/acl/binding-rule/$ID", r#"{@ "BindType": "service"}"#), LOGIN], Probe::WritesWeb),
    ("BindVars", [r#"{"Name": "web"}"#, r#"{"Name": "db"}"#], &[("PUT /v1/acl/binding-rule/$ID", r#"{@ "BindType": "templated-policy", "BindName": "builtin/service"}"#), LOGIN], Probe::WritesWeb),
    ("Rules", [r#""service_prefix \"\" { policy = \"write\" }""#, r#""namespace \"staging\" { policy = \"write\" }""#], &[("PUT /v1/acl/policy/$ID", r#"{@ "Name": "p"}"#), POLICY_LINK], Probe::WritesWeb),
    ("Permissions", [r#"null, "Action": "allow""#, r#"[{"Action": "allow", "HTTP": {"PathExact": "/a"}}]"#], &[("PUT /v1/connect/intentions/exact?source=web&destination=db", r#"{@ "Description": ""}"#)], Probe::CallsDb),
];

/// Sends a step with the management token. `members` contains the JSON fields to insert at `@`, each followed by a
/// comma.
async fn send(world: &AclWorld, step: Step, members: &str) -> Answer {
    let (request, body) = step;
    let fill = |text: &str| {
        text.replace("$ID", ID)
            .replace("$KEY", PUBLIC_KEY)
            .replace("$JWT", JWT)
    };
    let body: Value = serde_json::from_str(&fill(&body.replace('@', members))).unwrap();
    world.ask(ROOT, &fill(request), &body).await
}

/// Starts a cluster with the namespace `staging`, an instance of `db`, and one ACL record of each kind. The created
/// token has no permissions.
async fn start() -> AclWorld {
    let world = AclWorld::start().await;
    let version = weft_catalog::CLUSTER_VERSION_MAX;
    world
        .backend
        .apply(Command::ClusterVersion(v1::ClusterVersion { version }));
    let token = (
        "PUT /v1/acl/token?import",
        r#"{"AccessorID": "$ID", "SecretID": "$ID"}"#,
    );
    let namespace = ("PUT /v1/namespace", r#"{"Name": "staging"}"#);
    let protocol = (
        "PUT /v1/config",
        r#"{"Kind": "service-defaults", "Name": "db", "Protocol": "http"}"#,
    );
    for step in [
        namespace, protocol, REGISTER, token, POLICY, ROLE, METHOD, RULE,
    ] {
        let answer = send(&world, step, "").await;
        assert_eq!(answer.status, 200, "{step:?}: {}", answer.text());
    }
    world
}

#[tokio::test]
async fn unsupported_restricting_field_is_rejected_without_side_effects() {
    let world = start().await;
    let before = world.backend.state().index();
    for (field, value, places) in REFUSED {
        assert!(
            GUIDE.contains(&format!("`{field}`")),
            "the guide lacks {field}"
        );
        for step in *places {
            for key in [(*field).to_owned(), field.to_lowercase()] {
                let answer = send(&world, *step, &format!("{key:?}: {value},")).await;
                let text = answer.text();
                let is_named = text.to_lowercase().contains(&field.to_lowercase());
                assert!(
                    answer.status == 400 && is_named,
                    "{key} in {step:?}: {} {text}",
                    answer.status
                );
            }
        }
    }
    assert_eq!(world.backend.state().index(), before);
    world.stop().await;
}

#[tokio::test]
async fn namespace_qualified_name_is_rejected_where_unsupported() {
    let world = start().await;
    let before = world.backend.state().index();
    let rule = (
        "PUT /v1/acl/binding-rule/$ID",
        r#"{@ "BindType": "templated-policy", "BindName": "builtin/service"}"#,
    );
    for (step, members, named) in [
        (rule, r#""BindVars": {"Name": "staging/web"},"#, "BindVars"),
        (
            rule,
            r#""BindVars": {"Name": "${value.team}/web"},"#,
            "BindVars",
        ),
        (
            ("PUT /v1/acl/token", r#"{@ "Description": ""}"#),
            r#""ServiceIdentities": [{"ServiceName": "shop/web", "Namespace": "staging"}],"#,
            "Namespace",
        ),
    ] {
        let answer = send(&world, step, members).await;
        let text = answer.text();
        assert!(
            answer.status == 400 && text.contains(named),
            "{members}: {text}"
        );
    }
    assert_eq!(world.backend.state().index(), before);
    world.stop().await;
}

#[tokio::test]
async fn restriction_is_rejected_in_alternate_spelling_or_policy_rules() {
    let world = start().await;
    let before = world.backend.state().index();
    let rules = ("PUT /v1/acl/policy", r#"{@ "Name": "new"}"#);
    for (step, members, named) in [
        (
            TOKEN,
            r#""Namespace": "", "namespace": "staging","#,
            "Namespace",
        ),
        (
            TOKEN,
            r#""EnterpriseMeta": {"Namespace": "staging"},"#,
            "EnterpriseMeta.Namespace",
        ),
        (
            METHOD,
            r#""namespace_rules": [{"bind_namespace": "staging"}],"#,
            "BindNamespace",
        ),
        (
            SERVICE_IDENTITY,
            r#""Datacenters": [], "datacenters": ["dc2"],"#,
            "Datacenters",
        ),
        (CONFIG, r#""boundaudiences": ["other"],"#, "BoundAudiences"),
        (
            rules,
            r#""Rules": "partition \"eu\" { mesh = \"write\" }","#,
            "partition",
        ),
        (
            rules,
            r#""Rules": "namespace \"staging\" { acl = \"write\" }","#,
            "acl",
        ),
    ] {
        let answer = send(&world, step, members).await;
        let text = answer.text();
        assert!(
            answer.status == 400 && text.contains(named),
            "{members}: {text}"
        );
    }
    assert_eq!(world.backend.state().index(), before);
    world.stop().await;
}

#[tokio::test]
async fn fields_with_empty_or_default_values_are_accepted() {
    let world = start().await;
    for members in [
        r#""Namespace": "", "Partition": "", "NamespaceRules": null, "AuthMethodNamespace": "", "Unknown": 1,"#,
        r#""Namespace": "default", "Partition": "Default", "NamespaceRules": [{"BindNamespace": "default"}],"#,
        r#""ExpirationTTL": 0, "ExpirationTime": "0001-01-01T00:00:00Z", "Local": false, "Datacenters": [],"#,
    ] {
        for step in [
            TOKEN,
            TOKEN_UPDATE,
            CLONE,
            SERVICE_IDENTITY,
            POLICY,
            ROLE,
            METHOD,
            RULE,
            LOGIN,
            INTENTION,
            REGISTER,
            SESSION,
            TXN_KEY,
        ] {
            let answer = send(&world, step, members).await;
            assert_eq!(answer.status, 200, "{members} {step:?}: {}", answer.text());
        }
    }
    world.stop().await;
}

/// Runs the steps with `members` inserted into the first step. Returns `true` if the unrestricted permission was
/// granted.
async fn is_granted(members: &str, steps: &[Step], probe: Probe) -> bool {
    let world = start().await;
    let mut last = send(&world, steps[0], members).await;
    assert_eq!(last.status, 200, "{members} {steps:?}: {}", last.text());
    for step in &steps[1..] {
        last = send(&world, *step, "").await;
    }
    let is_granted = match probe {
        Probe::WritesWeb if last.status == 403 => false,
        Probe::WritesWeb => {
            let right = json!([{"Resource": "service", "Segment": "web", "Access": "write"}]);
            let token = last.json();
            let secret = token["SecretID"].as_str().unwrap();
            world
                .ask(secret, "POST /v1/internal/acl/authorize", &right)
                .await
                .json()[0]["Allow"]
                == true
        }
        Probe::TokenLacks(field) => matches!(last.json()[field], Value::Null | Value::Bool(false)),
        Probe::CallsDb => {
            let request = "GET /v1/connect/intentions/check?source=web&destination=db";
            let decision = world.ask(ROOT, request, &Value::Null).await;
            decision.header("X-Weft-Reason") == "intention.allow"
        }
        Probe::FindsDb => {
            world.root("GET /v1/query/q/execute", &Value::Null).await["Nodes"] != json!([])
        }
    };
    world.stop().await;
    is_granted
}

#[tokio::test]
async fn supported_restricting_fields_take_effect() {
    let member = |field: &str, value: &str| format!("{field:?}: {value},");
    let applied = APPLIED.iter().map(|(field, value, steps, probe)| {
        (field, String::new(), member(field, value), steps, probe)
    });
    let compared = COMPARED
        .iter()
        .map(|(field, [wide, narrow], steps, probe)| {
            (
                field,
                member(field, wide),
                member(field, narrow),
                steps,
                probe,
            )
        });
    for (field, wide, narrow, steps, probe) in applied.chain(compared) {
        assert!(
            GUIDE.contains(&format!("`{field}`")),
            "the guide lacks {field}"
        );
        assert!(
            is_granted(&wide, steps, *probe).await,
            "without {narrow} in {steps:?}"
        );
        assert!(
            !is_granted(&narrow, steps, *probe).await,
            "{narrow} in {steps:?}"
        );
    }
}
