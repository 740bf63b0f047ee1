//! Tests config files that the agent partly ignores, and the file formats accepted by the config entry commands.

use weft_harness::{World, output_text};

fn run(world: &World, arguments: &[&str]) -> (Option<i32>, String) {
    let output = world.cli(1, arguments);
    (output.status.code(), output_text(&output))
}

#[test]
fn duplicate_key_warns_but_is_fatal_for_security_settings() {
    let mut world = World::servers(1);
    let directory = world.path("extra.d");
    std::fs::create_dir(&directory).unwrap();
    let write = |text: &str| std::fs::write(directory.join("extra.hcl"), text).unwrap();
    write("log_level = \"warn\"\nlog_level = \"info\"\n");
    std::fs::write(directory.join("acl.yaml"), "acl: {enabled: false}").unwrap();
    world.argument(1, format!("-config-dir={}", directory.display()));
    let mut world = world.start();
    let duplicate = "is set twice, in lines 1 and 2";
    let log = world.log(1);
    assert!(
        log.contains(duplicate) && log.contains("extra.hcl:2"),
        "{log}"
    );
    assert!(
        log.contains("acl.yaml: only .hcl and .json files are read"),
        "{log}"
    );
    assert!(run(&world, &["check"]).1.contains(duplicate));
    let (code, printed) = run(&world, &["validate", "extra.d"]);
    assert_eq!(code, Some(78));
    assert!(
        printed.contains("error[WFT2009]") && printed.contains(duplicate),
        "{printed}"
    );

    write("log_level = \"info\"\n");
    assert_eq!(run(&world, &["reload"]).0, Some(0));
    assert!(!run(&world, &["check"]).1.contains("set twice"));

    write("acl { default_policy = \"deny\" }\nacl { default_policy = \"allow\" }\n");
    let dropped = "drops the security setting \"acl.default_policy\"";
    assert!(run(&world, &["reload"]).1.contains(dropped));
    world.stop(1);
    let (status, printed) = world.run_to_end(1);
    assert_eq!(status.code(), Some(78));
    assert!(printed.contains(dropped), "{printed}");
}

#[test]
fn config_commands_accept_same_formats_as_apply() {
    let world = World::servers(1).clients(1).start();
    assert_eq!(
        run(&world, &["namespace", "create", "-name=shop"]).0,
        Some(0)
    );
    let resource = "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceDefaults\n\
                    metadata: {name: web, namespace: shop}\nspec: {protocol: http}\n";
    let blocks = "service_defaults web { protocol = \"http\" namespace = \"shop\" }\nservice_defaults api {}";
    let entry = "Kind: service-defaults\nName: shop/web\nProtocol: http\nTransparentProxy: {DialedDirectly: no}";
    let client = *world.names().last().unwrap();
    let stored = || {
        world
            .at(1)
            .try_json("/v1/config/service-defaults/web?ns=shop")
    };
    for (file, text) in [("a.yaml", resource), ("b.hcl", blocks), ("c.yml", entry)] {
        std::fs::write(world.path(file), text).unwrap();
        let succeeds = |command: &[&str]| {
            let output = world.cli(client, &[command, &[file]].concat());
            assert!(output.status.success(), "{file}: {}", output_text(&output));
        };
        succeeds(&["config", "plan"]);
        assert_eq!(stored(), None);
        succeeds(&["config", "write"]);
        assert_eq!(stored().unwrap()["Protocol"], "http");
        succeeds(&["config", "plan", "-delete"]);
        succeeds(&["config", "delete", "-filename"]);
        assert_eq!(stored(), None);
    }

    // A token that cannot see the namespace must not change the entry of the same name in `default`.
    let narrow = world
        .at(1)
        .with_rules("service_prefix \"\" { policy = \"write\" }");
    let denied = world.cli_with(client, narrow.token(), &["config", "write", "a.yaml"]);
    assert_eq!(denied.status.code(), Some(4), "{}", output_text(&denied));
    assert_eq!(
        world.at(1).try_json("/v1/config/service-defaults/web"),
        None
    );

    std::fs::write(world.path("mesh.hcl"), "Kind = \"mesh\"").unwrap();
    assert_eq!(
        run(&world, &["config", "write", "mesh.hcl"]).1,
        "Config entry written: mesh\n"
    );
    let deleted = run(&world, &["config", "delete", "-filename=mesh.hcl"]).1;
    assert_eq!(deleted, "Config entry deleted: mesh/mesh\n");

    std::fs::write(world.path("bad.yaml"), "Kind: mesh\nPeerng: {}").unwrap();
    let (code, printed) = run(&world, &["config", "write", "bad.yaml"]);
    assert_eq!(code, Some(1));
    assert!(
        printed.contains("Peering") && printed.contains("bad.yaml:2"),
        "{printed}"
    );
}
