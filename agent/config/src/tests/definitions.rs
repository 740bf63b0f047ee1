//! Tests for services, checks and watches in configuration files.

use super::{check_error, load_files, ok};
use crate::definition::ScriptCheckPolicy;

#[test]
fn services_are_parsed_from_blocks_labels_and_lists() {
    let config = ok(
        "service { name = \"a\" port = 1 check { ttl = \"5s\" } }\nservice \"b\" { port = 2 }\nservice \"c\" { port = 3 }\n\
                     services = [{ Name = \"d\", EnableTagOverride = true, Meta = { x = \"y\" } }]\n\
                     services { name = \"e\" tags = [\"t\"] checks = [{ CheckID = \"k\", tcp = \"127.0.0.1:1\", interval = \"1s\" }] }\n\
                     check { id = \"m\" name = \"mem\" ttl = \"30s\" }",
    );
    let names: Vec<_> = config
        .services
        .iter()
        .map(|s| s.service.name.as_str())
        .collect();
    assert_eq!(names, ["a", "b", "c", "d", "e"]);
    assert_eq!(
        config
            .services
            .iter()
            .map(|s| s.checks.len())
            .collect::<Vec<_>>(),
        [1, 0, 0, 0, 1]
    );
    assert_eq!(config.node_checks[0].name, "mem");
}

#[test]
fn script_check_is_rejected_at_load_when_scripts_are_disabled() {
    let of_service =
        r#"service { name = "web" check { name = "disk" args = ["df"] interval = "5s" } }"#;
    let of_node = r#"check { name = "disk" args = ["df"] interval = "5s" }"#;
    for text in [of_service, of_node] {
        check_error(text, "check \"disk\": Scripts are disabled on this agent");
        let allowed = ok(&format!("enable_local_script_checks = true\n{text}"));
        assert_eq!(allowed.checks.scripts, ScriptCheckPolicy::ConfigFilesOnly);
    }
}

#[test]
fn tag_checks_and_response_conditions_are_parsed_from_files() {
    let config = ok(r#"service {
        name = "db"
        check { http = "http://db/" interval = "1s" expect_status = [200, "300-399"] warn_status = 503 }
        tag_checks { tag = "primary" http = "http://db/" interval = "1s" expect_body = "a" }
        tag_checks { tag = "ready" http = "http://db/" interval = "1s" reject_body = "b" }
    }"#);
    let db = &config.services[0];
    assert_eq!((db.tag_checks.len(), db.extensions().len()), (2, 5));
    let of_tag =
        |keys: &str| format!(r#"service {{ name = "db" tag_checks {{ tag = "a" {keys} }} }}"#);
    check_error(&of_tag(r#"intervall = "1s""#), "did you mean \"interval\"");
    let script = of_tag(r#"args = ["df"] interval = "5s""#);
    check_error(&script, "check \"a\": Scripts are disabled on this agent");
    let allowed = ok(&format!("enable_local_script_checks = true\n{script}"));
    assert_eq!(allowed.services[0].tag_checks[0].tag(), "a");
}

#[test]
fn link_local_and_agent_tls_checks_are_opt_in() {
    let checks = ok("").checks;
    assert!(!checks.link_local && !checks.agent_tls);
    let checks = ok("enable_link_local_checks = true enable_agent_tls_for_checks = true").checks;
    assert!(checks.link_local && checks.agent_tls);
}

#[test]
fn script_check_policy_follows_enable_settings() {
    for (text, scripts) in [
        ("", ScriptCheckPolicy::Disabled),
        ("enable_script_checks = false", ScriptCheckPolicy::Disabled),
        (
            "enable_local_script_checks = true",
            ScriptCheckPolicy::ConfigFilesOnly,
        ),
        ("enable_script_checks = true", ScriptCheckPolicy::Enabled),
        (
            "enable_script_checks = true enable_local_script_checks = true",
            ScriptCheckPolicy::Enabled,
        ),
    ] {
        assert_eq!(ok(text).checks.scripts, scripts, "{text}");
    }
}

#[test]
fn watches_are_merged_across_files_and_validated() {
    let one = "bind_addr = \"127.0.0.1\"\nenable_local_script_checks = true\n\
               watches = [{ type = \"key\" key = \"a\" args = [\"/bin/x\"] }]";
    let two = r#"{"watches": [{"type": "service", "service": "web", "tag": "v1", "passingonly": "true",
        "handler_type": "http", "http_handler_config": {"path": "http://h/"}}]}"#;
    let (result, _) = load_files(&[("a.hcl", one), ("b.json", two)], &[("data_dir", "/d")]);
    let kinds: Vec<_> = result
        .unwrap()
        .watches
        .iter()
        .map(|w| w.plan.kind())
        .collect();
    assert_eq!(kinds, ["key", "service"]);

    let watch = |rest: &str| format!("bind_addr = \"127.0.0.1\"\nwatches = [{{ {rest} }}]");
    check_error(
        &watch("type = \"nodes\" args = [\"a\"]"),
        "enable_local_script_checks",
    );
    check_error(
        &watch("type = \"nodes\" agrs = [\"a\"]"),
        "did you mean \"args\"",
    );
    check_error(&watch("type = \"key\" handler = \"a\""), "needs key");
    check_error(
        &watch("type = \"nodes\" key = \"a\" args = [\"a\"]"),
        "is not valid for",
    );
    check_error(
        &watch("type = \"connect_leaf\" args = [\"a\"]"),
        "belong to the mesh",
    );
}

#[test]
fn docker_acme_email_adds_gateway_service() {
    let docker = |keys: &str| format!("docker {{ enabled = true {keys} }}\n");
    assert!(ok(&docker("")).services.is_empty());
    let with_email = docker(r#"acme_email = "ops@shop.example""#);
    assert!(
        ok(&with_email).services[0]
            .service
            .proxy_json
            .contains("0.0.0.0")
    );
    let own = ok(&(with_email + r#"service { name = "weft-edge" kind = "api-gateway" port = 1 }"#));
    assert_eq!((own.services.len(), own.services[0].service.port), (1, 1));
    for (keys, expected) in [
        (r#"acme_email = "ops""#, "docker.acme_email must"),
        (r#"acme_ca_file = "/ca.pem""#, "docker.acme_email must"),
        (
            r#"acme_email = "a@b" acme_directory = "b""#,
            "docker.acme_directory must",
        ),
    ] {
        check_error(&docker(keys), expected);
    }
}

#[test]
fn docker_service_scope_is_unset_by_default_and_validated() {
    let docker = |keys: &str| format!("docker {{ enabled = true {keys} }}\n");
    let scope = |keys| ok(&docker(keys)).docker.unwrap().service_scope;
    assert_eq!(scope(""), None);
    assert_eq!(scope(r#"service_scope = "host""#).unwrap().as_str(), "host");
    check_error(
        &docker(r#"service_scope = "local""#),
        r#"docker.service_scope: "local" is not one of host, failover, cluster"#,
    );
}
