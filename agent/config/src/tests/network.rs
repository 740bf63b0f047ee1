//! Tests for addresses, ports and network exposure.

use super::{errors, machine, ok};
use crate::address_template::InterfaceAddress;
use crate::runtime::ListenAddr;
use crate::{ConfigSources, RuntimeConfig, exposed_listeners, load};

#[test]
fn addresses_are_resolved_and_advertised() {
    let config = ok(
        "bind_addr = \"0.0.0.0\" client_addr = \"127.0.0.1 {{ GetInterfaceIP \\\"eth0\\\" }}\"\n\
                     addresses { http = \"unix:///run/w.sock 127.0.0.1\" }",
    );
    assert_eq!(
        (
            config.network.advertise.to_string(),
            config.network.dns.len()
        ),
        ("10.0.0.7".into(), 2)
    );
    assert_eq!(
        config.network.http[0],
        ListenAddr::Unix("/run/w.sock".into())
    );
    assert_eq!(config.network.tagged_addresses["lan_ipv4"], "10.0.0.7");
    let twice = ok("client_addr = \"127.0.0.1 {{ GetInterfaceIP \\\"lo\\\" }}\"");
    assert_eq!(twice.network.http.len(), 1);
    let mut two = machine();
    two.interfaces.push(InterfaceAddress {
        address: "192.168.1.9".parse().unwrap(),
        name: "eth1".into(),
        ..two.interfaces[1].clone()
    });
    let request = ConfigSources {
        hcl: vec!["bind_addr = \"0.0.0.0\" data_dir = \"/d\"".into()],
        ..ConfigSources::default()
    };
    let text = load(&request, &two).unwrap_err().to_string();
    assert!(
        text.contains("several addresses could be advertised: 10.0.0.7, 192.168.1.9"),
        "{text}"
    );
}

#[test]
fn advertise_addr_ipv6_is_only_tagged_when_bound_to_ipv4() {
    let network = ok(
        "bind_addr = \"10.0.0.7\" advertise_addr_ipv6 = \"fd00::5\" advertise_addr_wan_ipv6 = \
         \"fd00::6\"",
    )
    .network;
    let tagged = ["lan", "lan_ipv4", "lan_ipv6", "wan", "wan_ipv6"]
        .map(|tag| &network.tagged_addresses[tag]);
    assert_eq!(
        tagged,
        ["10.0.0.7", "10.0.0.7", "fd00::5", "10.0.0.7", "fd00::6"]
    );
    let both = ok("bind_addr = \"::\" advertise_addr_ipv6 = \"fd00::5\"");
    assert_eq!(both.network.advertise.to_string(), "fd00::5");
}

#[track_caller]
fn check_exposure(text: &str, expected: &[&str]) {
    let reasons: Vec<_> = exposed_listeners(&ok(text))
        .iter()
        .map(|refusal| refusal.reason)
        .collect();
    assert_eq!(reasons, expected, "{text}");
}

#[test]
fn unencrypted_listeners_are_allowed_only_on_loopback() {
    const KEY: &str = "encrypt = \"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\"\n";
    const TLS: &str = "tls { defaults { ca_file = \"a\" cert_file = \"b\" key_file = \"c\" verify_incoming = true verify_outgoing = true } }\n";
    check_exposure("server = true", &[]);
    check_exposure("advertise_addr = \"127.0.0.1\"", &[]);
    check_exposure(
        "advertise_addr = \"10.0.0.7\" bind_addr = \"0.0.0.0\"",
        &["exposure.gossip", "exposure.rpc"],
    );
    check_exposure("server = true bind_addr = \"127.0.0.3\"", &[]);
    check_exposure("bind_addr = \"::1\"", &[]);
    check_exposure(
        "bind_addr = \"10.0.0.7\"",
        &["exposure.gossip", "exposure.rpc"],
    );
    check_exposure(
        &format!(
            "bind_addr = \"10.0.0.7\"\n{KEY}tls {{ defaults {{ ca_file = \"a\" verify_outgoing = true }} }}"
        ),
        &[],
    );
    check_exposure(
        "server = true bind_addr = \"10.0.0.7\"",
        &["exposure.gossip", "exposure.rpc"],
    );
    check_exposure(
        "server = true bind_addr = \"10.0.0.7\" allow_unencrypted = true",
        &[],
    );
    check_exposure(
        &format!("server = true bind_addr = \"10.0.0.7\"\n{KEY}"),
        &["exposure.rpc"],
    );
    check_exposure(
        &format!("server = true bind_addr = \"10.0.0.7\"\n{KEY}{TLS}"),
        &[],
    );
    check_exposure(
        &format!(
            "server = true bind_addr = \"10.0.0.7\" encrypt_verify_incoming = false\n{KEY}{TLS}"
        ),
        &["exposure.gossip"],
    );
    check_exposure("client_addr = \"0.0.0.0\"", &["exposure.http"]);
    check_exposure("client_addr = \"0.0.0.0\" allow_open_http = true", &[]);
    check_exposure("addresses { http = \"unix:///s\" dns = \"0.0.0.0\" }", &[]);
    check_exposure(
        "client_addr = \"10.0.0.7\" ports { http = -1 https = 8501 }\ntls { https { ca_file = \"a\" cert_file = \"b\" key_file = \"c\" } }",
        &[],
    );
    assert_eq!(
        ok(&format!("server = true\n{KEY}{TLS}"))
            .network
            .bind
            .to_string(),
        "0.0.0.0"
    );
}

#[test]
fn recursors_keep_order_and_reject_own_dns_address() {
    let dns = ok("recursors = [\"192.0.2.1\", \"[2001:db8::1]:5353\"]
        dns_config { recursor_strategy = \"random\" recursor_timeout = \"3s\" }")
    .dns;
    let shown: Vec<String> = dns.recursors.iter().map(ToString::to_string).collect();
    assert_eq!(shown, ["192.0.2.1:53", "[2001:db8::1]:5353"]);
    assert_eq!(dns.recursor_timeout, std::time::Duration::from_secs(3));
    for own in ["127.0.0.1:8600", "127.1.2.3:8600", "10.0.0.7:8600"] {
        let refused = errors(&format!(
            "client_addr = \"0.0.0.0\"\nrecursors = [\"{own}\"]"
        ));
        assert!(refused.contains("own DNS port"), "{refused}");
    }
    assert_eq!(
        ok("recursors = [\"dns.example\"]").dns.recursors[0].to_string(),
        "192.0.2.53:53"
    );
    let elsewhere = ok("client_addr = \"127.0.0.1\"\nrecursors = [\"127.0.0.2:8600\"]");
    assert_eq!(elsewhere.dns.recursors.len(), 1);
}

#[test]
fn https_without_certificate_is_disabled_with_warning() {
    let warned = |config: &RuntimeConfig| {
        let mut warnings = config.warnings.iter();
        warnings.any(|one| one.message.contains("HTTPS is off"))
    };
    let config = ok("ports { https = 8501 }");
    assert!(config.network.https.is_empty() && warned(&config));
    let pair = "cert_file = \"c\" key_file = \"k\"";
    for tls in [
        format!("tls {{ https {{ {pair} }} }}"),
        format!("tls {{ defaults {{ {pair} }} }}"),
        pair.to_owned(),
    ] {
        let config = ok(&format!("ports {{ https = 8501 }} {tls}"));
        assert!(config.network.https.len() == 1 && !warned(&config), "{tls}");
    }
    assert!(!warned(&ok("ports { https = -1 }")));
    let config = ok("ports { grpc = 8502 grpc_tls = 8503 }");
    let ports = (&config.network.grpc, &config.network.grpc_tls);
    assert_eq!((ports.0.len(), ports.1.len()), (1, 0));
}

#[test]
fn peering_listeners_include_server_bind_address() {
    for (text, expected) in [
        ("server = false", ""),
        ("server = true", "127.0.0.1:8503"),
        ("server = true ports { grpc_tls = -1 }", ""),
        (
            "server = true bind_addr = \"10.0.0.7\" ports { grpc_tls = 9503 }",
            "127.0.0.1:9503 10.0.0.7:9503",
        ),
        ("server = true bind_addr = \"0.0.0.0\"", "0.0.0.0:8503"),
        (
            "server = true bind_addr = \"10.0.0.7\" client_addr = \"0.0.0.0\"",
            "0.0.0.0:8503",
        ),
        (
            "server = true bind_addr = \"10.0.0.7\" addresses { grpc_tls = \"10.0.0.8\" }",
            "10.0.0.8:8503",
        ),
    ] {
        let config = ok(text);
        let listeners = config.network.peering.iter().map(ToString::to_string);
        assert_eq!(listeners.collect::<Vec<_>>().join(" "), expected, "{text}");
    }
    let taken =
        "server = true ports { https = 8503 } tls { https { cert_file = \"c\" key_file = \"k\" } }";
    let network = ok(taken).network;
    assert_eq!(network.https.len(), 1, "it was valid before");
    assert!(network.peering.is_empty(), "HTTPS has the port");
    let refused = errors("server = true ports { https = 8503 grpc_tls = 8503 }");
    assert!(refused.contains("ports.grpc_tls"), "{refused}");
}

#[test]
fn default_peering_and_wan_ports_do_not_affect_other_listeners() {
    let pair = "cert_file = \"c\" key_file = \"k\"";
    let network = ok(&format!("server = true tls {{ defaults {{ {pair} }} }}")).network;
    assert!(network.grpc_tls.is_empty(), "no Envoy may connect");
    assert_eq!(
        (network.peering.len(), network.serf_wan.is_some()),
        (1, true)
    );
    let network = ok("server = true ports { serf_lan = 8302 }").network;
    assert_eq!(network.serf_wan, None, "gossip here has the port");
    let refused = errors("server = true ports { serf_lan = 8302 serf_wan = 8302 }");
    assert!(refused.contains("ports.serf_wan"), "{refused}");
    ok("ports { serf_lan = 8302 serf_wan = 8302 }");
}

#[test]
fn start_join_is_merged_into_retry_join_without_own_address() {
    let config = ok(
        "bind_addr = \"10.0.0.7\" allow_unencrypted = true start_join = [\"10.0.0.7\", \"b\"]\n\
         retry_join = [\"a\", \"10.0.0.7:8301\", \"10.0.0.7:9301\", \"provider=k8s\", \"10.0.0.8\"]",
    );
    let others = ["a", "10.0.0.7:9301", "10.0.0.8", "b"];
    assert_eq!(config.join.retry_join, others);
    assert_eq!(config.join.clouds.len(), 1);
}

#[test]
fn container_bridges_are_not_advertised() {
    for (name, is_ignored) in [
        ("docker0", true),
        ("br-0123456789ab", true),
        ("podman1", true),
        ("br-lan", false),
    ] {
        let mut host = machine();
        host.interfaces.push(InterfaceAddress {
            address: "172.17.0.1".parse().unwrap(),
            name: name.into(),
            has_default_route: false,
            ..host.interfaces[1].clone()
        });
        let request = ConfigSources {
            hcl: vec![r#"bind_addr = "0.0.0.0" data_dir = "/d" allow_unencrypted = true"#.into()],
            ..ConfigSources::default()
        };
        let advertised =
            load(&request, &host).map(|config| config.network.tagged_addresses["lan"].clone());
        assert_eq!(
            advertised.ok().as_deref(),
            is_ignored.then_some("10.0.0.7"),
            "{name}"
        );
    }
}

#[test]
fn metrics_port_is_opt_in_and_has_separate_address() {
    assert!(ok("").network.metrics.is_empty());
    let network = ok(r#"ports { metrics = 9102 } addresses { metrics = "0.0.0.0" }"#).network;
    assert_eq!(network.metrics[0].to_string(), "0.0.0.0:9102");
    assert_eq!(network.http[0].to_string(), "127.0.0.1:8500");
    assert!(errors("ports { metrics = 8500 }").contains("ports.metrics"));
    assert!(
        errors(r#"ports { metrics = 9102 } addresses { metrics = "unix:///m" }"#)
            .contains("Unix socket")
    );
}

#[test]
fn advertise_addr_without_keys_binds_to_loopback_and_warns() {
    const KEY: &str = "encrypt = \"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\"";
    const CA: &str = "tls { defaults { ca_file = \"a\" verify_outgoing = true } }";
    for (settings, bind) in [
        ("server = true", "127.0.0.1"),
        (KEY, "127.0.0.1"),
        (CA, "127.0.0.1"),
        (&format!("{KEY} {CA}"), "0.0.0.0"),
        ("allow_unencrypted = true", "0.0.0.0"),
    ] {
        let config = ok(&format!("advertise_addr = \"10.0.0.7\" {settings}"));
        assert_eq!(config.network.bind.to_string(), bind, "{settings}");
        assert_eq!(config.network.advertise.to_string(), "10.0.0.7");
        assert_eq!(exposed_listeners(&config), [], "{settings}");
        let mut warnings = config.warnings.iter();
        let warns = warnings.any(|warning| warning.message.contains("cannot reach advertise_addr"));
        assert_eq!(warns, bind == "127.0.0.1", "{settings}");
    }
}
