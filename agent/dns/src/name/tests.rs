use super::*;

fn check(name: &str, expected: &QueriedName) {
    assert_eq!(
        &parse(name, &["consul".to_owned(), "weft".to_owned()]),
        expected,
        "{name}"
    );
}

#[test]
fn parses_namespace_after_kind_label() {
    let imported = QueriedName::Imported {
        peer: "east".to_owned(),
        target: Box::new(svc("shop/db", None, None)),
    };
    for (name, expected) in [
        ("db.service.Shop.ns.consul", svc("shop/db", None, None)),
        (
            "v1.db.service.shop.ns.dc2.dc.consul",
            svc("shop/db", Some("v1"), Some("dc2")),
        ),
        (
            "db.service.shop.ns.default.ap.dc2.dc.consul",
            svc("shop/db", None, Some("dc2")),
        ),
        (
            "_db._tcp.service.shop.ns.consul",
            svc("shop/db", None, None),
        ),
        ("db.service.node.ns.consul", svc("node/db", None, None)),
        ("db.service.ns.ns.consul", svc("ns/db", None, None)),
        ("db.service.shop.ns.east.peer.consul", imported),
        // In these names, `ns` is a service or datacenter, as it was before namespaces were introduced.
        ("shop.ns.service.consul", svc("ns", Some("shop"), None)),
        ("db.service.ns.consul", svc("db", None, Some("ns"))),
        ("n1.node.shop.ns.consul", QueriedName::Invalid),
        ("geo.query.shop.ns.consul", QueriedName::Invalid),
        (
            "service.shop.ns.consul",
            QueriedName::EmptyNonTerminal { datacenter: None },
        ),
        (
            "shop.ns.consul",
            QueriedName::EmptyNonTerminal { datacenter: None },
        ),
    ] {
        check(name, &expected);
    }
}

#[test]
fn parses_short_form_with_namespace_and_datacenter() {
    let parse = |name: &str| parse(&format!("{name}.consul"), &["consul".to_owned()]);
    for front in [
        "db.service",
        "v1.db.service",
        "admin.port.db.service",
        "_db._tcp.service",
        "_db._v1.service",
        "_db._tcp",
        "db.connect",
        "db.ingress",
        "db.virtual",
        "service",
    ] {
        for namespace in ["shop", "default"] {
            let short = parse(&format!("{front}.{namespace}.dc2"));
            assert_eq!(short.datacenter(), Some("dc2"), "{front}");
            assert_eq!(short, parse(&format!("{front}.{namespace}.ns.dc2.dc")));
        }
    }
    for (name, expected) in [
        ("db.service.shop.dc1", svc("shop/db", None, Some("dc1"))),
        ("db.service.shop", svc("db", None, Some("shop"))),
        ("db.service.shop.dc", svc("db", None, Some("shop"))),
        ("db.service.default.ap", svc("db", None, None)),
        ("db.service.node.dc1", node("db.service", Some("dc1"))),
        ("db.service.shop.node", node("db.service.shop", None)),
        ("db.service.shop.ap", QueriedName::Invalid),
        ("db.service.my_shop.dc1", QueriedName::Invalid),
        ("db.service.shop.ns.mail.dc1", QueriedName::Invalid),
        ("n1.node.shop.dc1", QueriedName::Invalid),
        ("geo.query.shop.dc1", QueriedName::Invalid),
    ] {
        assert_eq!(parse(name), expected, "{name}");
    }
}

#[test]
fn marker_separates_tags() {
    for (labels, tags) in [
        ("primary.tag.QA.tag", &["primary", "qa"][..]),
        ("qa.tag", &["qa"]),
        ("v1.2.tag.node.tag.ns.tag", &["v1.2", "node", "ns"]),
        ("a.tag.tag", &["a.tag"]),
        ("qa.tag.tag.tag", &["qa", "tag"]),
        ("tag.qa.tag", &["tag", "qa"]),
        // Without a final marker, the labels are one tag.
        ("a.b", &["a.b"]),
        ("a.tag.b", &["a.tag.b"]),
        ("tag", &["tag"]),
    ] {
        let expected = QueriedName::Service {
            name: "shop/db".into(),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            port: None,
            datacenter: Some("dc2".into()),
        };
        check(
            &format!("{labels}.db.service.shop.ns.dc2.dc.consul"),
            &expected,
        );
    }
    check("qa.tag.service.consul", &svc("tag", Some("qa"), None));
}

fn svc(name: &str, tag: Option<&str>, dc: Option<&str>) -> QueriedName {
    QueriedName::Service {
        name: name.into(),
        tags: Vec::from_iter(tag.map(Into::into)),
        port: None,
        datacenter: dc.map(Into::into),
    }
}

fn node(name: &str, dc: Option<&str>) -> QueriedName {
    QueriedName::Node {
        name: name.into(),
        datacenter: dc.map(Into::into),
    }
}

#[test]
fn parses_node_names() {
    check("n1.node.consul.", &node("n1", None));
    check("N1.Node.CONSUL", &node("n1", None));
    check("n1.node.dc1.consul.", &node("n1", Some("dc1")));
    check("n1.node.dc1.dc.consul.", &node("n1", Some("dc1")));
    check("a.b.node.consul.", &node("a.b", None));
    check("n1.node.weft.", &node("n1", None));
    check(
        "n1.node.default.ns.dc1.dc.consul.",
        &node("n1", Some("dc1")),
    );
    check("n1.node.default.ap.consul.", &node("n1", None));
    check("n1.node.other.ns.dc1.dc.consul.", &QueriedName::Invalid);
    check("n1.node.a.b.c.consul.", &QueriedName::Invalid);
}

#[test]
fn parses_service_names() {
    check("web.service.consul.", &svc("web", None, None));
    check("v2.web.service.consul.", &svc("web", Some("v2"), None));
    check("v2.1.web.service.consul.", &svc("web", Some("v2.1"), None));
    check("web.service.dc2.consul.", &svc("web", None, Some("dc2")));
    check("_web._tcp.service.consul.", &svc("web", None, None));
    check("_web._tcp.consul.", &svc("web", None, None));
    check("_web._v2.dc1.consul.", &svc("web", Some("v2"), Some("dc1")));
    check(
        "admin.port.web.service.consul.",
        &QueriedName::Service {
            name: "web".into(),
            tags: Vec::new(),
            port: Some("admin".into()),
            datacenter: None,
        },
    );
}

#[test]
fn parses_names_imported_from_peer() {
    let imported = |target: QueriedName| QueriedName::Imported {
        peer: "east".into(),
        target: Box::new(target),
    };
    for (name, target) in [
        ("Web.service.East.peer", svc("web", None, None)),
        ("v2.web.service.east.peer", svc("web", Some("v2"), None)),
        ("_web._tcp.service.east.peer", svc("web", None, None)),
        ("web.service.default.ns.east.peer", svc("web", None, None)),
        ("n1.node.east.peer", node("n1", None)),
    ] {
        check(&format!("{name}.consul."), &imported(target));
    }
    check("web.service.peer.consul.", &svc("web", None, Some("peer")));
    for parent in ["service.east.peer", "east.peer", "peer"] {
        let datacenter = None;
        check(
            &format!("{parent}.consul."),
            &QueriedName::EmptyNonTerminal { datacenter },
        );
    }
    check("web.connect.east.peer.consul.", &QueriedName::Invalid);
}

#[test]
fn parses_prepared_query_names() {
    let query = |name: &str, dc: Option<&str>| QueriedName::Query {
        name: name.into(),
        datacenter: dc.map(Into::into),
    };
    check("geo-db.query.consul.", &query("geo-db", None));
    check("geo.db.query.dc1.consul.", &query("geo.db", Some("dc1")));
    check("_geo-db._tcp.query.consul.", &query("geo-db", None));
    check("_geo-db._udp.query.consul.", &query("_geo-db._udp", None));
}

#[test]
fn parses_connect_and_ingress_names() {
    let mesh = |way, dc: Option<&str>| QueriedName::Mesh {
        name: "web".into(),
        way,
        datacenter: dc.map(Into::into),
    };
    check("Web.Connect.consul.", &mesh(MeshLookup::Connect, None));
    check(
        "web.connect.dc2.consul.",
        &mesh(MeshLookup::Connect, Some("dc2")),
    );
    check(
        "web.ingress.dc1.dc.weft.",
        &mesh(MeshLookup::Ingress, Some("dc1")),
    );
    for none in ["v1.web.connect", "web.ingress.a.b.c"] {
        check(&format!("{none}.consul."), &QueriedName::Invalid);
    }
}

#[test]
fn parses_virtual_address_names() {
    let of = |dc: Option<&str>| QueriedName::Virtual {
        name: "web".into(),
        datacenter: dc.map(Into::into),
    };
    check("Web.virtual.consul.", &of(None));
    check("web.virtual.dc1.weft.", &of(Some("dc1")));
    check("admin.web.virtual.consul.", &QueriedName::Invalid);
}

#[test]
fn parses_empty_non_terminals() {
    let parent = |dc: Option<&str>| QueriedName::EmptyNonTerminal {
        datacenter: dc.map(Into::into),
    };
    for kind in [
        "service", "node", "addr", "query", "connect", "ingress", "virtual",
    ] {
        check(&format!("{kind}.consul."), &parent(None));
        check(&format!("{kind}.dc1.consul."), &parent(Some("dc1")));
        check(&format!("{kind}.dc1.dc.weft."), &parent(Some("dc1")));
        check(&format!("{kind}.a.b.c.consul."), &QueriedName::Invalid);
    }
    for (name, dc) in [
        ("dc1", Some("dc1")),
        ("dc1.dc", Some("dc1")),
        ("dc", None),
        ("_tcp", None),
        ("_tcp.dc1", Some("dc1")),
        ("ns", None),
        ("ns.dc1.dc", Some("dc1")),
        ("default.ns.dc1", Some("dc1")),
        ("ap.default.ns", None),
    ] {
        check(&format!("{name}.consul."), &parent(dc));
    }
}

#[test]
fn parses_hex_addresses_and_reverse_names() {
    check(
        "7f000001.addr.consul.",
        &QueriedName::Address([127, 0, 0, 1].into()),
    );
    check(
        "20010db8000000000000000000000001.addr.dc1.consul.",
        &QueriedName::Address("2001:db8::1".parse().unwrap()),
    );
    check("7f0001.addr.consul.", &QueriedName::Invalid);
    check("zz000001.addr.consul.", &QueriedName::Invalid);
    check("+f000001.addr.consul.", &QueriedName::Invalid);
    check(
        "1.0.0.127.in-addr.arpa.",
        &QueriedName::Reverse([127, 0, 0, 1].into()),
    );
    check(
        "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa.",
        &QueriedName::Reverse("2001:db8::1".parse().unwrap()),
    );
    for foreign in [
        "0.127",
        "1.0.0.0127",
        "+1.0.0.127",
        ".0.0.127",
        "256.0.0.127",
    ] {
        check(&format!("{foreign}.in-addr.arpa."), &QueriedName::Foreign);
    }
    let signed = format!("{}+.ip6.arpa.", "0.".repeat(31));
    check(&signed, &QueriedName::Foreign);
}

#[test]
fn name_to_string_conversion_matches_hickory() {
    for labels in [
        [&b"web"[..], b"service"],
        [b"_web", b"_tcp"],
        [b"a.b", b"node"],
        [b"xn--bcher-kva", b"service"],
        [b"b\xc3\xbccher", b"node"],
        [b"sp ace", b"node"],
        [b"\xff\x00", b"*"],
    ] {
        let mut name = Name::from_labels(labels).unwrap().to_lowercase();
        name.set_fqdn(true);
        assert_eq!(text(&name), name.to_utf8());
    }
}

#[test]
fn longest_matching_domain_takes_precedence() {
    for domains in [["consul", "eu.Consul."], ["eu.consul", "consul"]] {
        let domains = normalize_domains(domains.map(str::to_owned).iter());
        let parse = |name| parse(name, &domains);
        assert_eq!(parse("eu.consul."), QueriedName::Apex);
        assert_eq!(parse("web.service.eu.consul."), svc("web", None, None));
        assert_eq!(parse("n1.node.eu.consul."), node("n1", None));
        assert_eq!(
            parse("web.service.us.consul."),
            svc("web", None, Some("us"))
        );
    }
    assert_eq!(strip_domain("web.service.my-consul", "consul"), None);
}

#[test]
fn parses_apex_invalid_and_external_names() {
    check("consul.", &QueriedName::Apex);
    check("two.labels.consul.", &QueriedName::Invalid);
    check("example.com.", &QueriedName::Foreign);
    check("notconsul.", &QueriedName::Foreign);
}
