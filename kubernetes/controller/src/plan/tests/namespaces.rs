//! Tests for the assignment of names to weft namespaces and for the resolution of references.

use weft_proto::service_name::ServiceName;

use super::*;

/// Returns a cluster in which both `shop` and `mail` have a Service `db` and a service account `web`. The objects in
/// `shop` are older.
fn cluster_with_duplicate_names(is_mirrored: bool) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.options.namespaces = is_mirrored;
    for namespace in ["shop", "mail"] {
        cluster.pod(&format!("{namespace}/a"), "web", json!({}));
        cluster.pod(&format!("{namespace}/b"), "default", json!({}));
        cluster.service(&format!("{namespace}/db"), "default", json!({}));
    }
    cluster
}

impl TestCluster {
    /// Computes a plan and persists its name owners, as the controller does.
    fn plan_and_store_owners(&mut self) -> ClusterPlan {
        let plan = self.plan();
        self.owners.namespaces.clone_from(&plan.names);
        plan
    }

    /// Plans intentions for `db` in `namespace`, and returns the source names that would be sent to the servers.
    fn sources(&mut self, namespace: &str, sources: &[Value]) -> Vec<String> {
        let spec = json!({"destination": {"name": "db"}, "sources": sources});
        self.resource("ServiceIntentions", &format!("{namespace}/db"), spec);
        let plan = self.plan();
        self.objects.resources.pop();
        let mut entries = plan.entries.values();
        let wanted = entries.find(|one| one.origin.kind == "ServiceIntentions");
        items(&wanted.unwrap().entry["sources"])
            .map(|source| {
                assert!(source["namespace"].is_null());
                let sign = if source["action"] == "deny" { "-" } else { "" };
                format!("{sign}{}", text(&source["name"]))
            })
            .collect()
    }
}

fn allow(name: &str) -> Value {
    json!({"name": name, "action": "allow"})
}

fn refusal(plan: &ClusterPlan, uid: &str) -> String {
    text(&json!(plan.statuses[uid].wanted)["conditions"][0]["reason"]).to_owned()
}

fn entry_keys(plan: &ClusterPlan, kind: &str) -> Vec<String> {
    let keys = plan.entries.keys().filter(|(own, _)| own == kind);
    keys.map(|(_, key)| key.clone()).collect()
}

#[test]
fn conflicting_name_is_permanently_assigned_to_dedicated_namespace() {
    let mut cluster = cluster_with_duplicate_names(false);
    let plan = cluster.plan_and_store_owners();
    assert_eq!(names(&plan, "shop-b"), ["default-shop", "db"]);
    assert_eq!(names(&plan, "mail-b"), ["default-mail", "mail/db"]);
    assert_eq!(names(&plan, "mail-a"), ["mail/web"]);
    assert!(plan.warnings.is_empty());
    assert_eq!(plan.namespaces, ["mail".to_owned()].into());
    assert_eq!(
        addresses(&plan, "services/mail")["10.96.0.2"][0]["Service"],
        "mail/db"
    );
    let proxy = &plan.instances[&(
        "n1-virtual".to_owned(),
        "mail/b-db-sidecar-proxy".to_owned(),
    )];
    let fields = [
        "/Namespace",
        "/ID",
        "/Service",
        "/Proxy/DestinationServiceName",
        "/Meta/weft-project",
    ];
    assert_eq!(
        fields.map(|field| json!(proxy.service).pointer(field).unwrap().clone()),
        [
            "mail",
            "b-db-sidecar-proxy",
            "db-sidecar-proxy",
            "db",
            "kubernetes/mail"
        ]
    );
    cluster.objects.pods.reverse();
    assert_eq!(names(&cluster.plan_and_store_owners(), "shop-a"), ["web"]);
    cluster.objects.namespaces.remove(0);
    cluster.objects.services.remove(0);
    assert_eq!(
        names(&cluster.plan_and_store_owners(), "mail-a"),
        ["mail/web"]
    );
    cluster.objects.namespaces.remove(0);
    cluster.objects.services.remove(0);
    assert!(cluster.plan_and_store_owners().namespaces.is_empty());
}

#[test]
fn no_namespace_is_created_without_name_conflicts() {
    let mut cluster = TestCluster::new();
    cluster.pod(
        "shop/a",
        "web",
        annotated("connect-service-upstreams", "ledger:1"),
    );
    cluster.service("shop/db", "web", json!({}));
    assert_eq!(
        cluster.sources("shop", &["web", "later", "*"].map(allow)),
        ["web", "later", "*"]
    );
    let plan = cluster.plan();
    assert!(plan.namespaces.is_empty());
    assert!(
        plan.instances
            .values()
            .all(|one| one.service.namespace.is_empty())
    );
    assert!(
        plan.keys
            .values()
            .all(|value| !value.contains("NamespacedMesh"))
    );
}

#[test]
fn mirroring_maps_kubernetes_default_namespace_to_kube_default() {
    let mut cluster = cluster_with_duplicate_names(true);
    let labelled = json!({"metadata": {"labels": {"weft/mesh": "enabled"}}});
    for namespace in ["default", "empty"] {
        cluster
            .objects
            .namespaces
            .push(object(namespace, labelled.clone()));
    }
    cluster.pod("default/a", "web", json!({}));
    cluster.pod("plain/a", "web", json!({}));
    cluster.service("plain/web", "web", annotated("service-sync", "true"));
    let plan = cluster.plan();
    assert_eq!(names(&plan, "shop-b"), ["shop/default-shop", "shop/db"]);
    assert_eq!(names(&plan, "default-a"), ["kube-default/web"]);
    assert!(
        plan.namespaces
            .iter()
            .eq(["empty", "kube-default", "mail", "plain", "shop"])
    );
    assert!(
        plan.instances
            .values()
            .all(|one| !one.service.namespace.is_empty())
    );
    assert!(plan.names.contains_key("plain/web"));
    assert_eq!(
        entry_keys(&plan, "service-defaults"),
        ["mail/db", "shop/db"]
    );
    let sources = ["kube-default/web", "default/web"].map(allow);
    assert_eq!(
        cluster.sources("shop", &sources),
        ["kube-default/web", "default/web"]
    );
}

#[test]
fn original_names_are_restored_when_mirroring_is_disabled() {
    let mut cluster = cluster_with_duplicate_names(false);
    let assigned_key = [false, true, false].map(|is_mirrored| {
        cluster.options.namespaces = is_mirrored;
        let plan = cluster.plan_and_store_owners();
        cluster.objects.pods.reverse();
        [names(&plan, "shop-a"), names(&plan, "mail-a")]
            .concat()
            .join(" ")
    });
    assert_eq!(
        assigned_key,
        ["web mail/web", "shop/web mail/web", "web mail/web"]
    );
}

#[test]
fn clusters_share_a_namespace_only_when_it_is_listed_as_shared() {
    let mut cluster = cluster_with_duplicate_names(true);
    let owners = &mut cluster.owners.namespaces;
    owners.insert("shop/*".to_owned(), "east/shop".to_owned());
    assert_eq!(
        names(&cluster.plan_and_store_owners(), "shop-a"),
        ["shop-kubernetes/web"]
    );
    cluster.owners.namespaces.remove("shop/*");
    assert_eq!(
        names(&cluster.plan_and_store_owners(), "shop-a"),
        ["shop-kubernetes/web"]
    );
    cluster.options.shared_names = vec!["shop/*".to_owned()];
    assert_eq!(
        names(&cluster.plan_and_store_owners(), "shop-a"),
        ["shop/web"]
    );
}

#[test]
fn intention_never_allows_other_namespace_regardless_of_pod_start_order() {
    for is_mirrored in [false, true] {
        for order in [&["mail"][..], &["mail", "shop"], &["shop", "mail"]] {
            let mut cluster = cluster_with_duplicate_names(is_mirrored);
            let spec =
                json!({"destination": {"name": "db"}, "sources": [allow("backup"), allow("*")]});
            cluster.resource("ServiceIntentions", "shop/db", spec);
            cluster.plan_and_store_owners();
            for namespace in order {
                cluster.pod(&format!("{namespace}/backup"), "backup", json!({}));
                cluster.plan_and_store_owners();
            }
            let plan = cluster.plan();
            let db = if is_mirrored { "shop/db" } else { "db" };
            let sources =
                &plan.entries[&("service-intentions".to_owned(), db.to_owned())].entry["sources"];
            let admits = |uid| {
                let caller = &names(&plan, uid)[0];
                items(sources).any(|one| {
                    ServiceName::parse(text(&one["name"])).covers(ServiceName::parse(caller))
                })
            };
            assert!(
                !admits("mail-backup") && !admits("mail-b") && admits("shop-a"),
                "{sources}"
            );
            if order.contains(&"shop") {
                assert_eq!(sources[0]["name"], names(&plan, "shop-backup")[0]);
            }
        }
    }
}

#[test]
fn unqualified_name_falls_back_to_machines_but_not_compose_projects() {
    for (is_mirrored, expected) in [
        (
            false,
            [
                "ledger",
                "shop/cache",
                "later",
                "default-mail",
                "default-shop",
                "shop/inbox",
                "inbox",
            ],
        ),
        (
            true,
            [
                "default/ledger",
                "shop/cache",
                "shop/later",
                "mail/default-mail",
                "shop/default-shop",
                "shop/inbox",
                "mail/inbox",
            ],
        ),
    ] {
        let mut cluster = cluster_with_duplicate_names(is_mirrored);
        cluster.pod("mail/c", "inbox", json!({}));
        cluster.owners.outside = OutsideServices {
            all: ["ledger", "cache"].map(str::to_owned).into(),
            compose_services: ["cache".to_owned()].into(),
        };
        let mut sources = [
            "ledger",
            "cache",
            "later",
            "default-mail",
            "default",
            "inbox",
            "inbox",
        ]
        .map(allow);
        sources[6]["namespace"] = "mail".into();
        assert_eq!(cluster.sources("shop", &sources), expected);
    }
}

#[test]
fn wildcard_source_expands_to_all_services_of_the_kubernetes_namespace() {
    let mut cluster = cluster_with_duplicate_names(false);
    cluster.owners.outside.all.insert("ledger".to_owned());
    let deny = |name: &str| json!({"name": name, "action": "deny"});
    let rules = json!({"name": "*", "permissions": [{"action": "allow"}]});
    for (namespace, sources, expected) in [
        ("shop", vec![allow("mail/*")], "default-mail mail/*"),
        (
            "mail",
            vec![allow("shop/*"), deny("shop/web")],
            "-default/web default/db default/default-shop",
        ),
        ("shop", vec![allow("*")], "db default-shop web ledger"),
        ("shop", vec![deny("*")], "-*"),
        ("mail", vec![deny("*")], "-default/* -mail/*"),
        ("shop", vec![rules], "db default-shop web ledger -*"),
        ("shop", vec![allow("*/*")], "*/*"),
        ("weft", vec![allow("*"), allow("web")], "* web"),
    ] {
        assert_eq!(cluster.sources(namespace, &sources).join(" "), expected);
    }
    assert_eq!(
        cluster_with_duplicate_names(true).sources("shop", &[allow("*"), allow("mail/*")]),
        ["shop/*", "mail/*"]
    );
}

#[test]
fn reference_resolves_with_or_without_namespace_suffix() {
    let mut cluster = cluster_with_duplicate_names(false);
    cluster.plan_and_store_owners();
    let annotations = &mut Arc::make_mut(&mut cluster.objects.namespaces[1])
        .metadata
        .annotations;
    annotations.insert("weft/name-suffix".to_owned(), "mail".to_owned());
    let sources = ["web", "db-mail", "default-mail"].map(allow);
    assert_eq!(
        cluster.sources("mail", &sources),
        ["web-mail", "db-mail", "default-mail-mail"]
    );
}

#[test]
fn unqualified_upstreams_and_failover_targets_resolve_in_same_namespace() {
    let mut cluster = cluster_with_duplicate_names(false);
    cluster.pod("shop/c", "cart", json!({}));
    let upstreams = "db:1, cart:2, db.shop:3, db.svc.default.ns:4, shop/cart:5, db:6:dc2, db.svc.west.peer:7, db.svc.shop.ns.west.peer:8";
    cluster.pod(
        "mail/c",
        "caller",
        annotated("connect-service-upstreams", upstreams),
    );
    let targets = json!([{"service": "web"}, {"namespace": "shop"}, {"datacenter": "dc2"}]);
    cluster.resource(
        "ServiceResolver",
        "mail/db",
        json!({"failover": {"*": {"targets": targets}}}),
    );
    let plan = cluster.plan();
    let called = mesh(&plan, "mail-c").unwrap();
    assert!(
        (called.upstreams.iter().map(|one| &one.destination_name)).eq([
            "mail/db",
            "mail/cart",
            "db",
            "db",
            "cart",
            "mail/db",
            "db",
            "shop/db"
        ])
    );
    assert_eq!(
        [called.project, called.namespace],
        ["kubernetes/mail", "mail"]
    );
    assert_eq!(warnings(&plan), ["Pod mail-c OtherNamespace"]);
    assert_eq!(
        plan.entries[&("service-resolver".to_owned(), "mail/db".to_owned())].entry["failover"]["*"]
            ["targets"],
        json!([{"service": "mail/web"}, {"service": "default/db"}, {"datacenter": "dc2"}])
    );
}

#[test]
fn only_resources_in_weft_namespace_can_configure_other_namespaces() {
    let mut cluster = cluster_with_duplicate_names(true);
    cluster.owners.outside.all.insert("ledger".to_owned());
    let to = |name: &str, namespace: &str| json!({"destination": {"name": name, "namespace": namespace}, "sources": []});
    for (kind, path, spec, reason) in [
        (
            "ServiceIntentions",
            "mail/field",
            to("db", "shop"),
            "Forbidden",
        ),
        (
            "ServiceIntentions",
            "mail/slash",
            to("shop/db", ""),
            "Forbidden",
        ),
        (
            "ServiceIntentions",
            "mail/everything",
            to("*", "*"),
            "Forbidden",
        ),
        (
            "ServiceDefaults",
            "mail/web",
            json!({"Name_Space": "shop"}),
            "Forbidden",
        ),
        (
            "ServiceIntentions",
            "mail/machine",
            to("ledger", ""),
            "NameTaken",
        ),
        ("ServiceIntentions", "mail/all", to("*", ""), "Synced"),
        (
            "ServiceIntentions",
            "mail/own",
            to("db", "default"),
            "Synced",
        ),
        ("ServiceIntentions", "weft/shop", to("db", "shop"), "Synced"),
        (
            "ServiceIntentions",
            "weft/machine",
            to("ledger", ""),
            "Synced",
        ),
        (
            "ServiceIntentions",
            "weft/everything",
            to("*", "*"),
            "Synced",
        ),
        ("ServiceIntentions", "weft/bad", to("db", "a_b"), "Invalid"),
        (
            "ServiceDefaults",
            "shop/web",
            json!({"StoredNamespace": "mail", "name": "db"}),
            "Synced",
        ),
    ] {
        cluster.resource(kind, path, spec);
        let uid = format!("{}{kind}", path.replace('/', "-"));
        assert_eq!(refusal(&cluster.plan(), &uid), reason, "{path}");
    }
    let plan = cluster.plan();
    assert_eq!(
        entry_keys(&plan, "service-intentions"),
        ["*/*", "ledger", "mail/*", "mail/db", "shop/db"]
    );
    assert_eq!(
        plan.entries[&("service-defaults".to_owned(), "shop/web".to_owned())].entry,
        json!({"Kind": "service-defaults", "Name": "shop/web"})
    );
}

#[test]
fn record_for_older_agents_has_only_names_in_default_namespace() {
    let mut cluster = cluster_with_duplicate_names(false);
    cluster.pod(
        "mail/c",
        "caller",
        annotated("connect-service-upstreams", "db:1, ledger:2"),
    );
    let plan = cluster.plan();
    let older = |uid: &str| {
        let stored = &plan.keys[&(ClusterKeys("kubernetes").pods("n1") + uid)];
        let mesh = serde_json::from_str::<Value>(stored).unwrap()["Mesh"].take();
        serde_json::from_value::<MeshPod>(mesh).unwrap()
    };
    assert!(older("mail-a").refusal.is_some() && older("mail-a").services.is_empty());
    assert!((older("mail-b").services.iter().map(|one| &one.name)).eq(["default-mail"]));
    assert!(
        (older("mail-c")
            .upstreams
            .iter()
            .map(|one| &one.destination_name))
        .eq(["ledger"])
    );
}

#[test]
fn names_are_unqualified_when_servers_lack_namespace_support() {
    let mut cluster = cluster_with_duplicate_names(true);
    cluster.owners.has_namespaces = false;
    let sources = ["default-mail", "*", "backup"].map(allow);
    assert_eq!(
        cluster.sources("shop", &sources),
        ["default-mail", "*", "backup"]
    );
    let plan = cluster.plan();
    assert_eq!(names(&plan, "shop-a"), ["web"]);
    assert!(plan.namespaces.is_empty() && mesh(&plan, "shop-a").unwrap().project.is_empty());
    assert_eq!(
        warnings(&plan),
        [
            "Pod mail-a NameTaken",
            "Pod mail-a NoNamespaces",
            "Pod shop-a NoNamespaces",
            "Service mail-db NameTaken"
        ]
    );
    assert!(
        plan.warnings
            .iter()
            .all(|one| one.message.contains("upgrade finalize"))
    );
}
