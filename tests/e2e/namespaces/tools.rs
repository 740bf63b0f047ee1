//! Tests CLI commands with namespaces, on a client agent and with tokens scoped to a single namespace.

use weft_harness::{World, output_text};

const CLIENT: usize = 11;
const ALL_OF_SHOP: &str = r#"node_prefix "" { policy = "read" }
    namespace "shop" { service_prefix "" { policy = "write" intentions = "write" } }"#;
const ALL_OF_DEFAULT: &str = r#"node_prefix "" { policy = "read" } operator = "read"
    service_prefix "" { policy = "write" intentions = "write" }"#;

/// Runs CLI commands with a fixed token.
struct Shell<'w> {
    world: &'w World,
    token: String,
    /// Value of the `CONSUL_NAMESPACE` environment variable.
    namespace: &'static str,
}

impl<'w> Shell<'w> {
    fn operator(world: &'w World) -> Self {
        Self {
            world,
            token: world.token().to_owned(),
            namespace: "",
        }
    }

    fn with_rules(world: &'w World, rules: &str, namespace: &'static str) -> Self {
        let token = world.at(CLIENT).with_rules(rules).token().to_owned();
        Self {
            world,
            token,
            namespace,
        }
    }

    fn run(&self, line: &str) -> (bool, String) {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = self.world.cli_command(CLIENT, &self.token, &words);
        let output = command
            .env("CONSUL_NAMESPACE", self.namespace)
            .output()
            .unwrap();
        (output.status.success(), output_text(&output))
    }

    /// Runs each command line and asserts its expected success and a substring of its output.
    #[track_caller]
    fn check(&self, lines: &[(&str, bool, &str)]) {
        for (line, succeeds, expected) in lines {
            let (has_succeeded, text) = self.run(line);
            assert!(
                has_succeeded == *succeeds && text.contains(expected),
                "weft {line}:\n{text}"
            );
        }
    }
}

#[test]
fn commands_read_namespace_from_name_or_environment() {
    let w = World::servers(1).clients(1).start();
    let operator = Shell::operator(&w);
    operator.check(&[
        (
            "services register -name=db -namespace=shop",
            false,
            "weft namespace create -name shop",
        ),
        (
            "services register -name=team/api",
            true,
            "Registered service: team/api\n",
        ),
        (
            "namespace create -name=shop -description=Sells -meta=a=1",
            true,
            "Name: shop\n",
        ),
        (
            "namespace update -name=shop -merge-meta -meta=b=2",
            true,
            "Sells\nMeta:\n   a = 1\n   b = 2",
        ),
        ("namespace read mail", false, "mail"),
        (
            "services register -name=db",
            true,
            "Registered service: db\n",
        ),
        (
            "services register -name=shop/db -id=db-1",
            true,
            "Registered service: shop/db\n",
        ),
    ]);
    let shop = Shell::with_rules(&w, ALL_OF_SHOP, "shop");
    shop.check(&[(
        "services register -name=cart",
        true,
        "Registered service: shop/cart\n",
    )]);
    w.until("all are in the catalog", || {
        let (_, listed) = operator.run("catalog services -namespace=*");
        (listed == "consul\ndb\nshop/cart\nshop/db\nteam/api\n").then_some(())
    });
    shop.check(&[
        ("catalog services", true, "cart\ndb\n"),
        (
            "intention create cart db",
            true,
            "Created: shop/cart => shop/db (allow)",
        ),
        ("intention check cart db", true, "Allowed"),
        ("intention check default/cart db", false, "Denied"),
        ("intention match db", true, "shop/cart  shop/db"),
        (
            "config read -kind=service-intentions -name=db",
            true,
            r#""Namespace": "shop""#,
        ),
        ("maint -enable -service=db-1", true, "shop/db-1"),
        ("maint", true, "shop/db-1"),
        ("changes -name=cart", true, "shop/cart on"),
        ("kv get key", false, "unset CONSUL_NAMESPACE"),
    ]);
    Shell::with_rules(&w, ALL_OF_SHOP, "").check(&[
        ("catalog nodes -service=shop/cart", true, &w.node(CLIENT)),
        (
            "watch -type=service -service=shop/cart",
            true,
            r#""Service": "cart""#,
        ),
        ("explain health cart", false, "403"),
        (
            "explain health shop/crat",
            false,
            "weft explain health shop/cart",
        ),
        (
            "explain call shop/cart shop/db",
            false,
            "shop/cart is registered without a sidecar",
        ),
        ("maint -disable -service=shop/db-1", true, "disabled"),
    ]);
    let outsider = Shell::with_rules(&w, ALL_OF_DEFAULT, "");
    outsider.check(&[("catalog nodes -service=team/api", true, &w.node(CLIENT))]);
    for line in [
        "explain health cart",
        "explain dns cart.service.consul",
        "changes -namespace=* -o json",
        "intention list -namespace=*",
        "catalog services -namespace=*",
    ] {
        let (_, text) = outsider.run(line);
        assert!(!text.contains("shop"), "weft {line}:\n{text}");
    }
    operator.check(&[
        (
            "explain dns cart.service.consul",
            false,
            "cart.service.shop.ns.consul",
        ),
        (
            "intention create shop/crat shop/db",
            true,
            "no service shop/crat in the catalog; did you mean shop/cart?",
        ),
        ("namespace delete shop", false, "409"),
    ]);
    let (_, findings) = operator.run("check -only=config.intentions -namespace=mail");
    assert!(
        findings.contains("perhaps shop/cart) => shop/db"),
        "{findings}"
    );
}

#[test]
fn unknown_namespace_fails_list_commands_but_cluster_commands_ignore_flag() {
    let w = World::servers(1).clients(1).start();
    Shell::operator(&w).check(&[
        ("namespace create -name=shop", true, "Name: shop\n"),
        (
            "intention list -namespace=mail",
            false,
            "Namespace not found",
        ),
        (
            "config list -kind=service-router -namespace=mail",
            false,
            "Namespace not found",
        ),
        ("config list -kind=service-router -namespace=shop", true, ""),
        ("members -namespace=shop", true, "alive"),
        ("operator raft list-peers -namespace=shop", true, "leader"),
        ("connect ca get-config -namespace=shop", true, "Provider"),
        ("peering list -namespace=shop", true, ""),
    ]);
}

#[test]
fn same_files_can_be_applied_to_two_namespaces() {
    let w = World::servers(1).clients(1).start();
    let write = |more: &str| {
        let text = format!(
            "proxy_defaults \"global\" {{ config {{ protocol = \"http\" }} }}\n\
             service_resolver \"old\" {{ redirect {{ service = \"db\" }} }}\n\
             intention \"web\" \"default/mail\" {{}}\n{more}"
        );
        std::fs::write(w.path("app.hcl"), text).unwrap();
    };
    write(r#"intention "web" "db" {}"#);
    let operator = Shell::operator(&w);
    let agrees = "The cluster matches the files.";
    operator.check(&[
        (
            "apply -namespace=staging app.hcl",
            false,
            "weft namespace create -name staging",
        ),
        ("namespace create -name=staging", true, ""),
        ("apply -prune app.hcl", true, "Applied app: 4 created"),
        (
            "apply -prune -namespace=staging app.hcl",
            true,
            "Applied app in staging: 2 created, 1 updated",
        ),
        ("apply -prune app.hcl", true, agrees),
        ("apply -prune -namespace=staging app.hcl", true, agrees),
        ("config chain staging/old", true, "staging/db"),
        ("intention check web staging/db", false, "Denied"),
    ]);
    write("");
    operator.check(&[
        (
            "apply -prune -namespace=staging app.hcl",
            true,
            "  - staging/web => staging/db: allow\n",
        ),
        ("intention check web db", true, "Allowed"),
        ("intention match mail", true, "staging/web"),
        (
            "config list -kind=service-resolver -namespace=*",
            true,
            "staging/old\n",
        ),
        ("namespace delete staging", false, "-force"),
        ("namespace delete -force staging", true, "Deleted namespace"),
    ]);
}
