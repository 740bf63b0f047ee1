//! Tests the planner and the declaration writer together against a fake API.

use async_trait::async_trait;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_config::definition::PROJECT_META;

use super::*;
use crate::api::in_path;
use crate::container::Container;
use crate::instances::InstancePlanner;
use crate::instances::tests::container;

/// Fake agent API that stores responses by request path.
#[derive(Default)]
struct FakeApi {
    stored: Mutex<BTreeMap<String, Value>>,
    refusal: Mutex<Option<(StatusCode, String)>>,
    /// The access to services that the token lacks.
    denied_access: Mutex<&'static str>,
}

#[async_trait]
impl AgentHttpApi for FakeApi {
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, String), String> {
        let mut stored = self.stored.lock();
        let body = serde_json::from_str(&body).unwrap_or(Value::Null);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        match (method, path) {
            (Method::PUT, "/v1/namespace") => match self.refusal.lock().clone() {
                Some(refusal) => return Ok(refusal),
                None => _ = stored.insert(format!("{path}/{}", text(&body["Name"])), body),
            },
            (Method::POST, "/v1/internal/acl/authorize") => {
                let is_denied = body[0]["Access"] == *self.denied_access.lock();
                return Ok((StatusCode::OK, json!([{"Allow": !is_denied}]).to_string()));
            }
            (Method::PUT, _) => {
                for operation in body.as_array().unwrap() {
                    let entry = &operation["Entry"];
                    let path = format!(
                        "/v1/config/{}/{}",
                        text(&entry["Kind"]),
                        in_path(&entries::key_of(entry, ""))
                    );
                    if operation["Verb"] == "set" {
                        stored.insert(path, entry.clone())
                    } else {
                        stored.remove(&path)
                    };
                }
            }
            (_, "/v1/config/http-route?ns=*" | "/v1/config/acme-certificate") => {
                let listed = stored.values().filter(|entry| {
                    entry["Kind"]
                        .as_str()
                        .is_some_and(|kind| path.contains(kind))
                });
                return Ok((
                    StatusCode::OK,
                    listed.cloned().collect::<Value>().to_string(),
                ));
            }
            _ => {
                let found = stored
                    .get(path)
                    .map(|found| (StatusCode::OK, found.to_string()));
                return Ok(found.unwrap_or((StatusCode::NOT_FOUND, String::new())));
            }
        }
        Ok((StatusCode::OK, String::new()))
    }
}

struct TestHost {
    api: Arc<FakeApi>,
    planner: InstancePlanner,
    writer: DeclarationWriter,
    results: watch::Receiver<DeclarationResults>,
}

impl TestHost {
    fn new(mirrors_projects: bool) -> Self {
        Self::start(Arc::default(), mirrors_projects, None)
    }

    fn start(api: Arc<FakeApi>, mirrors_projects: bool, file: Option<PathBuf>) -> Self {
        let (writer, results) =
            DeclarationWriter::new(api.clone(), api.clone(), mirrors_projects, file);
        let planner = InstancePlanner::new(PathBuf::new(), mirrors_projects, []);
        Self {
            api,
            planner,
            writer,
            results,
        }
    }

    /// Runs one pass and returns the keys under which the containers are registered. Each container is given as
    /// `PROJECT/NAME` followed by its labels. A leading `-` marks a stopped container.
    async fn run(&mut self, containers: &[&str]) -> String {
        let containers: Vec<_> = (1..)
            .zip(containers)
            .map(|(number, text)| {
                let (service, labels) = text.split_once(' ').unwrap_or((text, ""));
                let (project, name) = service.trim_start_matches('-').split_once('/').unwrap();
                let labels = format!(
                    "com.docker.compose.project={project} weft.service={name} weft.mesh=true \
                     {labels}"
                );
                let made = container(number, &labels, &[(80, "")]);
                let running = made.running.clone().filter(|_| !service.starts_with('-'));
                Container { running, ..made }
            })
            .collect();
        let before = self.results.borrow().clone();
        let (_, host) = self.planner.plan(&containers, &before, "");
        self.writer.apply(&host).await;
        let (planned, _) = self.planner.plan(&containers, &self.results.borrow(), "");
        let names = planned
            .into_iter()
            .map(|(.., one)| match one.instances.first() {
                Some(instance) => instance.service.name.clone(),
                None => one.refusal.unwrap(),
            });
        names.collect::<Vec<_>>().join(" ")
    }

    /// Registers an instance on another host.
    fn elsewhere(&self, key: &str, project: Option<&str>) {
        let instances = json!([{"ServiceMeta": {PROJECT_META: project}}]);
        self.api
            .stored
            .lock()
            .insert(format!("/v1/catalog/service/{}", in_path(key)), instances);
    }

    fn entry(&self, path: &str) -> Value {
        let (kind, key) = path.split_once('/').unwrap();
        self.api
            .stored
            .lock()
            .get(&format!("/v1/config/{kind}/{}", in_path(key)))
            .cloned()
            .unwrap_or_default()
    }

    /// Stores a config entry in `default`, as if an operator had written it.
    fn store(&self, path: &str, entry: &Value) {
        self.api
            .stored
            .lock()
            .insert(format!("/v1/config/{path}"), entry.clone());
    }

    fn with_acme(api: Arc<FakeApi>, email: &str) -> Self {
        let mut host = Self::start(api, false, None);
        host.writer.acme = Some(DockerAcmeConfig {
            email: email.to_owned(),
            ..DockerAcmeConfig::default()
        });
        host
    }

    fn with_directory(api: Arc<FakeApi>, directory: &str) -> Self {
        let mut host = Self::with_acme(api, "a@b");
        host.writer.acme.as_mut().unwrap().directory = directory.to_owned();
        host
    }

    /// Returns the HTTPS listener that the route of `web` is bound to, or `None` if the route is served over plain
    /// HTTP.
    fn listener_of_web(&self) -> Option<String> {
        let parent = &self.entry("http-route/web-labels")["Parents"][0];
        assert_eq!(parent["Name"], "weft-edge");
        parent["SectionName"].as_str().map(str::to_owned)
    }

    fn https_hosts(&self) -> String {
        let gateway = self.entry("api-gateway/weft-edge");
        let listeners = gateway["Listeners"].as_array().unwrap().iter();
        listeners
            .filter_map(|one| one["Hostname"].as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn allowed(&self, key: &str) -> String {
        let entry = self.entry(&format!("service-intentions/{key}"));
        let sources = entry["Sources"].as_array().unwrap().iter();
        let allowed = sources.filter(|source| source["Action"] == "allow");
        let keys =
            allowed.map(|source| entries::key_of(source, ServiceName::parse(key).namespace()));
        keys.collect::<Vec<_>>().join(" ")
    }

    fn problems(&self, service: &str) -> String {
        self.results
            .borrow()
            .problems
            .get(service)
            .map(|all| all.concat())
            .unwrap_or_default()
    }
}

#[tokio::test]
async fn project_mirroring_skips_shared_and_projectless_services() {
    let containers = ["my_shop/db", "test/db", "test/mail weft.shared=true", "/db"];
    assert_eq!(
        TestHost::new(true).run(&containers).await,
        "my--shop/db test/db mail db"
    );
}

#[tokio::test]
async fn service_placed_in_namespace_remains_there_after_conflict_ends() {
    let folder = tempfile::tempdir().unwrap();
    let api = Arc::<FakeApi>::default();
    let start = || TestHost::start(api.clone(), false, Some(folder.path().join("names")));
    assert_eq!(
        start().run(&["live/db", "test/db", "test/job"]).await,
        "db test/db job"
    );
    assert_eq!(
        start().run(&["test/db", "dev/db", "-live/db"]).await,
        "test/db dev/db"
    );
    assert_eq!(start().run(&["test/db"]).await, "test/db");
    assert_eq!(start().run(&[]).await, "");
    assert_eq!(start().run(&["test/db"]).await, "test/db");
    assert_eq!(start().run(&[]).await, "");
    api.stored.lock().remove("/v1/namespace/test");
    assert_eq!(start().run(&["test/db"]).await, "db");
}

#[tokio::test]
async fn name_is_released_when_last_project_container_is_removed() {
    let mut host = TestHost::new(false);
    assert_eq!(host.run(&["live/db", "live/web"]).await, "db web");
    assert_eq!(host.run(&["live/db", "test/web"]).await, "db test/web");
    assert_eq!(host.run(&["dev/db", "dev/web"]).await, "db web");
}

#[tokio::test]
async fn placement_matches_existing_instances_on_other_hosts() {
    let mut host = TestHost::new(false);
    for (key, project) in [
        ("db", Some("live")),
        ("test/web", Some("test")),
        ("job", Some("test")),
        ("mail", None),
    ] {
        host.elsewhere(key, project);
    }
    assert_eq!(
        host.run(&["test/db", "test/web", "test/job", "test/mail"])
            .await,
        "test/db test/web job mail"
    );
}

#[tokio::test]
async fn service_registered_by_previous_agent_keeps_placement() {
    let mut host = TestHost::new(false);
    let labels = "weft.service=db weft.mesh=true";
    let mut old = crate::instances::tests::plan(&mut host.planner, &[container(2, labels, &[])]);
    let old = old.remove(0).instances.remove(0);
    host.planner = InstancePlanner::new(
        PathBuf::new(),
        false,
        [(&old.service, &*old.container.unwrap())],
    );
    host.elsewhere("db", Some("other"));
    assert_eq!(host.run(&["test/db", "live/db"]).await, "test/db db");
}

#[tokio::test]
async fn namespace_creation_failure_affects_only_dependent_containers() {
    let mut host = TestHost::new(false);
    for (status, expected) in [
        (StatusCode::FORBIDDEN, "docker.token"),
        (StatusCode::CONFLICT, "version 6"),
    ] {
        *host.api.refusal.lock() = Some((status, "needs cluster version 6".to_owned()));
        let found = host.run(&["live/db", "test/db"]).await;
        assert!(
            found.starts_with("db the name db belongs to the project live")
                && found.contains(expected),
            "{found}"
        );
    }
    *host.api.refusal.lock() = None;
    assert_eq!(host.run(&["live/db", "test/db"]).await, "db test/db");
}

#[tokio::test]
async fn docker_host_registers_nothing_until_namespace_is_granted() {
    let mut host = TestHost::new(true);
    let token = json!({"NodeIdentities": [{"NodeName": "host-2"}], "TemplatedPolicies": [{"TemplateName": "builtin/docker-host"}]});
    let path = "/v1/acl/token/self".to_owned();
    host.api.stored.lock().insert(path, token);
    *host.api.denied_access.lock() = "write";
    let db = ["shop/db weft.allow=web"];
    let refusal = host.run(&db).await;
    assert!(
        refusal.ends_with("run: weft namespace grant -node=host-2 shop"),
        "{refusal}"
    );
    assert!(host.entry("service-intentions/shop/db").is_null());
    *host.api.denied_access.lock() = "";
    assert_eq!(host.run(&db).await, "shop/db");
    assert_eq!(host.allowed("shop/db"), "shop/web");
    *host.api.denied_access.lock() = "write";
    host.writer.forget_denied().await;
    host.run(&db).await;
    assert!(host.problems("shop/db").contains("is not granted"));
}

#[tokio::test]
async fn unreadable_namespace_is_reported_with_command_for_dns_token() {
    let mut host = TestHost::new(true);
    let path = "/v1/acl/token/self".to_owned();
    host.api
        .stored
        .lock()
        .insert(path, json!({"AccessorID": "a1"}));
    *host.api.denied_access.lock() = "read";
    assert_eq!(host.run(&["shop/db"]).await, "shop/db");
    let problem = host.problems("shop/db");
    assert!(
        problem.contains("weft acl token update -accessor-id=a1 "),
        "{problem}"
    );
    assert!(!problem.contains("join token"), "{problem}");
}

#[tokio::test]
async fn allow_label_resolves_to_same_project_regardless_of_start_order() {
    let live = "live/db weft.allow=web";
    let test = "test/db weft.allow=web";
    let mut host = TestHost::new(false);
    host.run(&[live, test]).await;
    assert_eq!(
        (host.allowed("db"), host.allowed("test/db")),
        ("web".into(), "web".into())
    );
    assert_eq!(host.run(&[live, test, "test/web"]).await, "db test/db web");
    assert_eq!(
        (host.allowed("db"), host.allowed("test/db")),
        (String::new(), "web".into())
    );
    assert!(host.problems("live/db").contains("default/web"));
    host.run(&[live, test, "test/web", "live/web"]).await;
    assert_eq!(
        (host.allowed("db"), host.problems("live/db")),
        ("live/web".into(), String::new())
    );
}

#[tokio::test]
async fn allow_label_resolves_machine_services_and_other_projects() {
    for (mirrors_projects, label, expected) in [
        (true, "web", "test/web"),
        (true, "nobody", "test/nobody"),
        (true, "backup", "backup test/backup"),
        (true, "mail", "mail"),
        (true, "*", "test/*"),
        (true, "live/*,default/web,*/*", "*/* live/* web"),
        (false, "web", ""),
        (false, "nobody,backup,far", "backup nobody test/far"),
        (false, "*", "job test/*"),
        (false, "live/web,live/db", "db live/web web"),
        (false, "live/*", "db live/*"),
    ] {
        let mut host = TestHost::new(mirrors_projects);
        for (key, project) in [
            ("web", Some("live")),
            ("backup", None),
            ("test/far", Some("test")),
        ] {
            host.elsewhere(key, project);
        }
        let db = format!("test/db weft.allow={label}");
        host.run(&["live/db", &db, "test/job", "test/mail weft.shared=true"])
            .await;
        assert_eq!(
            host.allowed("test/db"),
            expected,
            "{mirrors_projects} {label}"
        );
    }
}

#[tokio::test]
async fn shared_service_allows_callers_from_every_declaring_project() {
    let mut host = TestHost::new(true);
    let db =
        ["live", "test"].map(|project| format!("{project}/db weft.shared=true weft.allow=web"));
    host.run(&[&db[0], &db[1], "live/web", "test/web", "dev/web"])
        .await;
    assert_eq!(host.allowed("db"), "live/web test/web");
}

#[tokio::test]
async fn project_does_not_take_over_route_or_protocol_of_other_project() {
    let mut host = TestHost::new(false);
    let api = ["live", "test"]
        .map(|project| format!("{project}/api weft.route=/ weft.gateway=edge weft.allow="));
    host.run(&[&api[0], &api[1]]).await;
    assert_eq!(
        (host.allowed("api"), host.allowed("test/api")),
        ("edge".into(), String::new())
    );
    assert!(host.entry("http-route/test/api-labels").is_null());
    assert!(host.problems("test/api").contains("the project live"));
    host.run(&[]).await;
    assert_eq!(host.entry("service-defaults/api")["Protocol"], "http");
    host.run(&["dev/api", &api[1]]).await;
    assert_eq!(host.entry("service-defaults/api")["Protocol"], "tcp");
    let route = host.entry("http-route/test/api-labels");
    assert_eq!(
        route["Parents"],
        json!([{"Name": "edge", "Namespace": "default"}])
    );
}

#[tokio::test]
async fn certificate_is_kept_while_any_agent_routes_hostname() {
    let mut one = TestHost::with_acme(Arc::default(), "a@b");
    let mut other = TestHost::with_acme(one.api.clone(), "c@d");
    let certificate = "acme-certificate/weft-edge-a.example";
    one.run(&[
        "live/web weft.route=A.example",
        "live/dev weft.route=dev.localhost",
        "live/own weft.route=c.example weft.gateway=edge",
    ])
    .await;
    assert_eq!(one.https_hosts(), "a.example");
    assert_eq!(one.allowed("web"), "weft-edge");
    other.run(&["live/api weft.route=a.example/api"]).await;
    assert_eq!(one.entry(certificate)["Contacts"][0], "c@d");
    one.run(&["live/web weft.route=b.example"]).await;
    assert_eq!(one.https_hosts(), "a.example b.example");
    other.run(&["live/api"]).await;
    assert_eq!(one.https_hosts(), "b.example");
    assert!(one.entry(certificate).is_null());
}

const PRIVATE_DIRECTORY: &str = "https://ca.corp.internal/acme/directory";

#[tokio::test]
async fn hostname_ineligible_for_certificate_is_served_over_http() {
    let staging = "https://acme-staging-v02.api.letsencrypt.org/directory";
    for (directory, name, has_https) in [
        ("", "app.internal", false),
        ("", "App.LAN", false),
        ("", "nas.home.arpa", false),
        (staging, "app.test", false),
        ("", "internal.shop.example", true),
        ("", "app.milan", true),
        (PRIVATE_DIRECTORY, "app.internal", true),
        (PRIVATE_DIRECTORY, "app.localhost", false),
    ] {
        let mut host = TestHost::with_directory(Arc::default(), directory);
        host.run(&[&format!("live/web weft.route={name}")]).await;
        assert_eq!(host.listener_of_web().is_some(), has_https, "{name}");
        assert_eq!(host.https_hosts() == name, has_https, "{name}");
    }
}

#[tokio::test]
async fn route_listener_is_updated_when_acme_directory_changes() {
    let api = Arc::<FakeApi>::default();
    for (directory, has_https) in [
        (PRIVATE_DIRECTORY, true),
        ("", false),
        (PRIVATE_DIRECTORY, true),
    ] {
        let mut host = TestHost::with_directory(api.clone(), directory);
        host.run(&["live/web weft.route=app.internal"]).await;
        let certificate = host.entry("acme-certificate/weft-edge-app.internal");
        assert_eq!(host.listener_of_web().is_some(), has_https);
        assert_eq!(certificate.is_object(), has_https);
    }
}

#[tokio::test]
async fn private_hostname_uses_https_with_operator_certificate() {
    const NAME: &str = "weft-edge-app.internal";
    let tls = json!({"Certificates": [{"Kind": "inline-certificate", "Name": "own"}]});
    for entry in [
        json!({"Kind": "acme-certificate", "Name": NAME}),
        json!({"Kind": "api-gateway", "Name": "weft-edge", "Listeners": [{"Name": NAME, "TLS": tls}]}),
    ] {
        let mut host = TestHost::with_directory(Arc::default(), "");
        let [kind, name] = ["Kind", "Name"].map(|field| entry[field].as_str().unwrap());
        host.store(&format!("{kind}/{name}"), &entry);
        host.run(&["live/web weft.route=app.internal"]).await;
        assert_eq!(host.listener_of_web().as_deref(), Some(NAME), "{kind}");
    }
}

#[tokio::test]
async fn operator_gateway_and_certificates_are_not_modified() {
    for (kind, name, is_refused) in [
        ("api-gateway", "weft-edge", true),
        ("acme-certificate", "weft-edge-a.example", false),
    ] {
        let mut host = TestHost::with_acme(Arc::default(), "a@b");
        let path = format!("{kind}/{name}");
        let entry = json!({"Kind": kind, "Name": name});
        host.store(&path, &entry);
        host.run(&["live/web weft.route=a.example"]).await;
        assert_eq!(host.problems("live/web").contains("no HTTPS"), is_refused);
        host.run(&["live/web"]).await;
        assert_eq!(host.entry(&path), entry);
    }
}

#[tokio::test]
async fn audit_label_toggles_audit_mode_without_overriding_operator() {
    let mut host = TestHost::new(false);
    let path = "service-intentions/db";
    let is_audited = |host: &TestHost| host.entry(path)["Meta"]["weft-mode"] == "audit";
    host.run(&["live/db weft.audit=true"]).await;
    assert!(is_audited(&host) && host.entry(path)["Sources"][0]["Action"] == "deny");
    host.run(&["live/db weft.allow="]).await;
    assert!(!is_audited(&host));
    let mut entry = json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "job", "Action": "deny"}]});
    host.store(path, &entry);
    host.run(&["live/db weft.audit=true"]).await;
    assert!(!is_audited(&host) && host.problems("live/db").contains("weft.audit"));
    entry["Meta"] = json!({"weft-mode": "audit"});
    host.store(path, &entry);
    host.run(&["live/db weft.allow=web"]).await;
    assert!(is_audited(&host));
}

#[tokio::test]
async fn finished_job_leaves_audit_mode_with_its_project() {
    for mirrors_projects in [true, false] {
        let job = if mirrors_projects { "shop/job" } else { "job" };
        let mut host = TestHost::new(mirrors_projects);
        let is_audited = |host: &TestHost| {
            host.entry(&format!("service-intentions/{job}"))["Meta"]["weft-mode"] == "audit"
        };
        host.run(&["shop/db weft.audit=true", "shop/job weft.audit=true"])
            .await;
        host.run(&["shop/db weft.audit=true"]).await;
        assert!(is_audited(&host), "the project is still audited");
        host.run(&["shop/db", "-shop/job weft.audit=true"]).await;
        assert!(is_audited(&host), "the job's container may be restarted");
        // The containers are listed in the order of their creation.
        host.run(&["-shop/job weft.audit=true", "shop/db"]).await;
        assert!(!is_audited(&host));
        let intentions = host.entry(&format!("service-intentions/{job}"));
        assert_eq!(intentions["Sources"][0]["Action"], "deny");
    }
}

#[tokio::test]
async fn audit_mode_continues_for_an_instance_on_another_host() {
    let mut host = TestHost::new(true);
    host.run(&["shop/db", "shop/job weft.audit=true"]).await;
    host.elsewhere("shop/job", Some("shop"));
    host.run(&["shop/db"]).await;
    let intentions = host.entry("service-intentions/shop/job");
    assert_eq!(intentions["Meta"]["weft-mode"], "audit");
}
