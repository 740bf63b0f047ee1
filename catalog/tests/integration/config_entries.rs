//! Tests for config entries in the replicated state, covering results, indexes, watches and cross-entry validation.

use weft_catalog::config_entry::{
    CONFIG_BYTES_MAX, CONFIG_ENTRIES_MAX, CONFIG_ENTRY_BYTES_MAX, Kind, ParsedConfigEntry,
};
use weft_catalog::view::{ViewSlice, ViewTopic};
use weft_catalog::{Catalog, CatalogState, ReadTrace, TableTopic, WatchTopic, snapshot};
use weft_proto::v1::{self, ConfigEntryVerb as Verb, outcome, stamped::Command};

#[derive(Default)]
struct Log {
    catalog: Catalog,
}

impl Log {
    fn run(&mut self, verb: Verb, entry: v1::ConfigEntry) -> Result<bool, v1::Refusal> {
        self.apply(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: verb.into(),
            entry: Some(entry),
        }))
    }

    fn apply(&mut self, command: Command) -> Result<bool, v1::Refusal> {
        match self.catalog.apply_next(0, command).result.unwrap() {
            outcome::Result::Applied(applied) => Ok(applied),
            outcome::Result::Refusal(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn set(&mut self, text: &str) -> Result<bool, v1::Refusal> {
        self.run(Verb::Set, row(text))
    }

    #[track_caller]
    fn ok(&mut self, text: &str) {
        assert_eq!(self.set(text), Ok(true), "{text}");
    }

    /// Asserts that writing the entry is rejected with the given reason and message, and leaves the state unchanged.
    #[track_caller]
    fn assert_rejected(&mut self, text: &str, reason: &str, expected: &str) {
        let before = self.entries();
        let refusal = self.set(text).unwrap_err();
        assert_eq!(
            (refusal.reason.as_str(), refusal.message.contains(expected)),
            (reason, true),
            "{refusal:?}"
        );
        assert_eq!(self.entries(), before, "state unchanged");
    }

    fn delete(&mut self, kind: Kind, name: &str) -> Result<bool, v1::Refusal> {
        self.run(Verb::Delete, named(kind, name, 0))
    }

    fn entries(&self) -> Vec<ParsedConfigEntry> {
        let trace = ReadTrace::off();
        let reader = self.catalog.state().read(&trace);
        let all = Kind::ALL
            .iter()
            .flat_map(|kind| reader.config_entries(*kind).rows);
        all.map(|entry| ParsedConfigEntry::clone(entry)).collect()
    }

    /// Returns the result index, and the entry's create and modify indexes if it exists.
    fn get(&self, kind: Kind, name: &str) -> (u64, Option<(u64, u64)>) {
        let trace = ReadTrace::off();
        let answer = self.catalog.state().read(&trace).config_entry(kind, name);
        let indexes = answer
            .rows
            .map(|entry| (entry.create_index, entry.modify_index));
        (answer.index.get(), indexes)
    }
}

fn row(text: &str) -> v1::ConfigEntry {
    ParsedConfigEntry::parse(&serde_json::from_str(text).unwrap())
        .unwrap()
        .row()
}

fn named(kind: Kind, name: &str, modify_index: u64) -> v1::ConfigEntry {
    v1::ConfigEntry {
        kind: kind.as_str().into(),
        name: name.into(),
        modify_index,
        ..v1::ConfigEntry::default()
    }
}

fn defaults(name: &str, protocol: &str) -> String {
    format!(r#"{{"Kind":"service-defaults","Name":"{name}","Protocol":"{protocol}"}}"#)
}

const WEB_SPLIT: &str = r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":50,"ServiceSubset":"v1"},{"Weight":50,"ServiceSubset":"v2"}]}"#;
const WEB_SUBSETS: &str = r#"{"Kind":"service-resolver","Name":"web","Subsets":{"v1":{},"v2":{}}}"#;

#[test]
fn rewriting_identical_entry_is_noop() {
    let mut log = Log::default();
    log.ok(&defaults("Web", "http"));
    let first = log.get(Kind::ServiceDefaults, "web");
    assert_eq!(first, (2, Some((2, 2))));
    log.catalog.publish();
    log.ok(&defaults("Web", "http"));
    assert_eq!(log.get(Kind::ServiceDefaults, "WEB"), first);
    assert!(log.catalog.publish().1.is_empty(), "nobody wakes");
    log.ok(&defaults("web", "grpc"));
    assert_eq!(log.get(Kind::ServiceDefaults, "web"), (4, Some((2, 4))));
    assert_eq!(log.entries().len(), 1, "names differ in case only");
}

#[test]
fn acme_state_is_stored_separately_from_config_entry() {
    const KIND: Kind = Kind::AcmeCertificate;
    let entry = |host: &str| {
        format!(r#"{{"Kind":"acme-certificate","Name":"shop","Hostnames":["{host}.example"]}}"#)
    };
    let set = |log: &mut Log, expect_modify_index, chain: &str| {
        let key = v1::SealedKey {
            sealed: "sealed".into(),
            ..v1::SealedKey::default()
        };
        let certificate = v1::AcmeIssuedCertificate {
            chain: chain.to_owned(),
            keys: vec![key],
            ..v1::AcmeIssuedCertificate::default()
        };
        log.apply(Command::Acme(v1::AcmeCommand {
            name: "Shop".to_owned(),
            expect_modify_index,
            wanted: Some(v1::AcmeState {
                certificate: Some(certificate),
                ..v1::AcmeState::default()
            }),
        }))
    };
    let chain = |catalog: &CatalogState| {
        let trace = ReadTrace::off();
        let entry = catalog.read(&trace).config_entry(KIND, "shop").rows;
        let state = entry.and_then(|entry| entry.acme.clone());
        state.and_then(|state| state.certificate.clone())
    };
    let mut log = Log::default();
    assert_eq!(set(&mut log, 0, "a"), Ok(false), "there is no entry");
    log.ok(&entry("a"));
    let before = log.get(KIND, "shop");
    assert_eq!(set(&mut log, 7, "a"), Ok(false));
    assert_eq!(set(&mut log, 0, "a"), Ok(true));
    assert_eq!(set(&mut log, 0, "b"), Ok(false), "another leader was first");
    assert_eq!(log.get(KIND, "shop"), before);
    log.ok(&entry("b"));
    assert_eq!(chain(log.catalog.state()).unwrap().chain, "a");

    let mut bytes = Vec::new();
    snapshot::write(log.catalog.state(), &mut bytes).unwrap();
    let copy = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(copy.state().hash(), log.catalog.state().hash());
    assert_eq!(chain(copy.state()), chain(log.catalog.state()));

    // Agents receive the certificate, but not its sealed key.
    let expressions = weft_catalog::prepared_query::TemplateRegexCache::default();
    let topic = ViewTopic::config_entry(KIND, "shop");
    let slice = ViewSlice::of(log.catalog.state(), &topic, None, &expressions);
    let mut view = CatalogState::default();
    for part in slice.unwrap().0.encode_parts() {
        let frame = prost::Message::decode(part).unwrap();
        view = view.with_view_frame(frame).unwrap().0;
    }
    let seen = chain(&view).unwrap();
    assert_eq!((seen.chain.as_str(), seen.keys.len()), ("a", 0));

    log.delete(KIND, "shop").unwrap();
    log.ok(&entry("a"));
    assert_eq!(chain(log.catalog.state()), None);
}

#[test]
fn weight_in_tcp_route_requires_cluster_version_7() {
    let needs_version_7 = |kind: &str, json: &str| {
        let command = Command::ConfigEntry(v1::ConfigEntryCommand {
            entry: Some(v1::ConfigEntry {
                kind: kind.to_owned(),
                json: json.to_owned(),
                ..v1::ConfigEntry::default()
            }),
            ..v1::ConfigEntryCommand::default()
        });
        weft_catalog::required_cluster_version(&command) == 7
    };
    let weighted = r#"{"Services":[{"Name":"a","Weight":2}]}"#;
    assert!(needs_version_7("tcp-route", weighted));
    assert!(!needs_version_7(
        "tcp-route",
        r#"{"Services":[{"Name":"a"}]}"#
    ));
    assert!(!needs_version_7("http-route", weighted));
}

#[test]
fn acme_profile_requires_cluster_version_7() {
    let default_profile = || Some(String::new());
    for (of_order, of_certificate, expected) in [
        (None, None, 4),
        (default_profile(), None, 7),
        (None, default_profile(), 7),
    ] {
        let state = v1::AcmeState {
            order: Some(v1::AcmeOrder {
                profile: of_order,
                ..v1::AcmeOrder::default()
            }),
            certificate: Some(v1::AcmeIssuedCertificate {
                profile: of_certificate,
                ..v1::AcmeIssuedCertificate::default()
            }),
            ..v1::AcmeState::default()
        };
        let command = Command::Acme(v1::AcmeCommand {
            wanted: Some(state),
            ..v1::AcmeCommand::default()
        });
        assert_eq!(weft_catalog::required_cluster_version(&command), expected);
    }
}

#[test]
fn compare_and_set_requires_current_index() {
    let mut log = Log::default();
    let at = |text: &str, modify_index| v1::ConfigEntry {
        modify_index,
        ..row(text)
    };
    assert_eq!(
        log.run(Verb::Cas, at(&defaults("web", "tcp"), 7)),
        Ok(false)
    );
    assert_eq!(log.run(Verb::Cas, at(&defaults("web", "tcp"), 0)), Ok(true));
    let (index, _) = log.get(Kind::ServiceDefaults, "web");
    assert_eq!(
        log.run(Verb::Cas, at(&defaults("web", "http"), 0)),
        Ok(false)
    );
    assert_eq!(
        log.run(Verb::Cas, at(&defaults("web", "http"), index)),
        Ok(true)
    );
    let (now, _) = log.get(Kind::ServiceDefaults, "web");
    assert!(now > index);
    assert_eq!(
        log.run(Verb::DeleteCas, named(Kind::ServiceDefaults, "web", index)),
        Ok(false)
    );
    assert_eq!(
        log.run(Verb::DeleteCas, named(Kind::ServiceDefaults, "web", now)),
        Ok(true)
    );
    assert_eq!(
        log.run(Verb::DeleteCas, named(Kind::ServiceDefaults, "web", now)),
        Ok(false)
    );
    assert_eq!(
        log.delete(Kind::ServiceDefaults, "web"),
        Ok(true),
        "what is not there is deleted"
    );
}

#[test]
fn entry_change_wakes_only_affected_watchers() {
    let mut log = Log::default();
    log.ok(&defaults("web", "http"));
    log.catalog.publish();
    log.ok(&defaults("api", "http"));
    let (_, touched) = log.catalog.publish();
    let entry = |name: &str| WatchTopic::ConfigEntry("service-defaults".into(), name.into());
    assert!(touched.touches(&entry("api")) && !touched.touches(&entry("web")));
    assert!(touched.touches(&WatchTopic::ConfigKind("service-defaults".into())));
    assert!(!touched.touches(&WatchTopic::ConfigKind("service-resolver".into())));
    assert!(touched.touches(&WatchTopic::Table(TableTopic::ConfigEntries)));

    let before = log.get(Kind::ServiceDefaults, "web").0;
    log.delete(Kind::ServiceDefaults, "web").unwrap();
    assert!(log.catalog.publish().1.touches(&entry("web")));
    let (missing, row) = log.get(Kind::ServiceDefaults, "web");
    assert!(
        missing > before && row.is_none(),
        "a deletion has an index of its own"
    );
}

#[test]
fn discovery_chain_requires_consistent_protocol() {
    let mut log = Log::default();
    log.assert_rejected(
        r#"{"Kind":"service-router","Name":"web"}"#,
        "config.chain.protocol",
        r#"discovery chain "web" uses a protocol "tcp" that does not permit advanced routing or splitting behavior"#,
    );
    log.ok(&defaults("web", "http"));
    log.ok(&defaults("h2", "http2"));
    log.assert_rejected(
        r#"{"Kind":"service-splitter","Name":"web","Splits":[{"Weight":50},{"Weight":50,"Service":"h2"}]}"#,
        "config.chain.inconsistent",
        r#"discovery chain "web" uses inconsistent protocols; service "h2" has "http2" which is not "http""#,
    );
    log.assert_rejected(
        r#"{"Kind":"service-router","Name":"web","Routes":[{"Destination":{"Service":"plain"}}]}"#,
        "config.chain.inconsistent",
        r#"service "plain" has "tcp" which is not "http""#,
    );
    log.ok(&defaults("API", "http"));
    log.ok(
        r#"{"Kind":"service-router","Name":"web","Routes":[{"Destination":{"Service":"Api"}}]}"#,
    );
    log.assert_rejected(
        &defaults("api", "grpc"),
        "config.chain.inconsistent",
        r#"discovery chain "web""#,
    );
    log.assert_rejected(
        &defaults("web", "tcp"),
        "config.chain.protocol",
        "does not permit",
    );
    let refusal = log.delete(Kind::ServiceDefaults, "api").unwrap_err();
    assert_eq!(refusal.reason, "config.chain.inconsistent", "{refusal:?}");
    log.delete(Kind::ServiceRouter, "web").unwrap();
    log.delete(Kind::ServiceDefaults, "api").unwrap();
    log.delete(Kind::ServiceDefaults, "web").unwrap();
}

#[test]
fn protocol_falls_back_to_proxy_defaults() {
    let mut log = Log::default();
    log.ok(r#"{"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#);
    log.ok(r#"{"Kind":"service-router","Name":"web"}"#);
    log.assert_rejected(
        r#"{"Kind":"proxy-defaults","Config":{"protocol":"tcp"}}"#,
        "config.chain.protocol",
        r#"discovery chain "web""#,
    );
    assert_eq!(
        log.delete(Kind::ProxyDefaults, "global")
            .unwrap_err()
            .reason,
        "config.chain.protocol"
    );
    log.ok(&defaults("web", "http2"));
    log.delete(Kind::ProxyDefaults, "global").unwrap();
}

#[test]
fn referenced_subsets_cannot_be_removed() {
    let mut log = Log::default();
    log.ok(&defaults("web", "http"));
    log.assert_rejected(
        WEB_SPLIT,
        "config.chain.subset",
        r#"service "web" does not have a subset named "v1""#,
    );
    log.ok(WEB_SUBSETS);
    log.ok(WEB_SPLIT);
    log.assert_rejected(
        r#"{"Kind":"service-resolver","Name":"web","Subsets":{"v1":{}}}"#,
        "config.chain.subset",
        r#"subset named "v2""#,
    );
    assert_eq!(
        log.delete(Kind::ServiceResolver, "web").unwrap_err().reason,
        "config.chain.subset"
    );
    log.delete(Kind::ServiceSplitter, "web").unwrap();
    log.delete(Kind::ServiceResolver, "web").unwrap();
    log.assert_rejected(
        r#"{"Kind":"service-resolver","Name":"a","Redirect":{"Service":"b","ServiceSubset":"v1"}}"#,
        "config.chain.subset",
        r#"service "b""#,
    );
    log.assert_rejected(
        r#"{"Kind":"service-resolver","Name":"a","Failover":{"*":{"Service":"b","ServiceSubset":"v1"}}}"#,
        "config.chain.subset",
        r#"service "b""#,
    );
    log.ok(r#"{"Kind":"service-resolver","Name":"a","Failover":{"*":{"Targets":[{"Service":"b","Peer":"east"}]}}}"#);
}

#[test]
fn circular_redirects_and_splits_are_rejected() {
    let mut log = Log::default();
    let redirect = |from: &str, to: &str| {
        format!(r#"{{"Kind":"service-resolver","Name":"{from}","Redirect":{{"Service":"{to}"}}}}"#)
    };
    log.ok(&redirect("a", "b"));
    log.ok(&redirect("b", "c"));
    log.assert_rejected(
        &redirect("c", "a"),
        "config.chain.circular",
        "detected circular resolver redirect: [a -> b -> c -> a]",
    );
    log.ok(&redirect("self", "self"));
    log.ok(r#"{"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#);
    let split = |from: &str, to: &str| {
        format!(
            r#"{{"Kind":"service-splitter","Name":"{from}","Splits":[{{"Weight":50}},{{"Weight":50,"Service":"{to}"}}]}}"#
        )
    };
    log.ok(&split("x", "y"));
    log.assert_rejected(
        &split("y", "x"),
        "config.chain.circular",
        "among splitters: [x -> y -> x]",
    );
}

/// Discovery chain length is limited, because every replica traverses the chains on every write.
#[test]
fn discovery_chain_exceeding_length_limit_is_rejected() {
    let mut log = Log::default();
    log.ok(r#"{"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#);
    let redirect = |at: usize| {
        format!(
            r#"{{"Kind":"service-resolver","Name":"r{at}","Redirect":{{"Service":"r{}"}}}}"#,
            at + 1
        )
    };
    let split = |at: usize| {
        format!(
            r#"{{"Kind":"service-splitter","Name":"s{at}","Splits":[{{"Weight":50}},{{"Weight":50,"Service":"s{}"}}]}}"#,
            at + 1
        )
    };
    for at in 0..32 {
        log.ok(&redirect(at));
        log.ok(&split(at));
    }
    let expected = "in a row: route to the final service directly";
    log.assert_rejected(&redirect(32), "config.chain.too_long", expected);
    log.assert_rejected(&split(32), "config.chain.too_long", expected);
    log.ok(&redirect(40));
}

/// The number of affected discovery chains is limited, because every replica traverses each affected chain when
/// applying a write.
#[test]
fn write_affecting_too_many_discovery_chains_is_rejected() {
    let mut log = Log::default();
    let defaults = r#"{"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#;
    log.ok(defaults);
    let routes = vec![r#"{"Destination":{"Service":"x"}}"#; 5_000].join(",");
    let router =
        |at: usize| format!(r#"{{"Kind":"service-router","Name":"w{at}","Routes":[{routes}]}}"#);
    for at in 0..100 {
        log.ok(&router(at));
    }
    log.assert_rejected(
        r#"{"Kind":"proxy-defaults","Config":{"protocol":"grpc"}}"#,
        "config.chain.too_wide",
        "route fewer services through it",
    );
    log.delete(Kind::ServiceRouter, "w0").unwrap();
    log.delete(Kind::ServiceRouter, "w1").unwrap();
    log.ok(r#"{"Kind":"proxy-defaults","Config":{"protocol":"grpc"}}"#);
}

#[test]
fn gateways_and_intentions_must_match_service_protocol() {
    let mut log = Log::default();
    let ingress = r#"{"Kind":"ingress-gateway","Name":"in","Listeners":[{"Port":80,"Protocol":"http","Services":[{"Name":"web"}]}]}"#;
    log.assert_rejected(
        ingress,
        "config.ingress.protocol",
        r#"service "web" has protocol "tcp", which does not match defined listener protocol "http""#,
    );
    let intentions = r#"{"Kind":"service-intentions","Name":"web","Sources":[{"Name":"api","Permissions":[{"Action":"allow","HTTP":{"PathExact":"/"}}]}]}"#;
    log.assert_rejected(
        intentions,
        "config.intentions.protocol",
        "need protocol http, http2 or grpc",
    );
    log.ok(&defaults("web", "http"));
    log.ok(ingress);
    log.assert_rejected(
        &defaults("web", "grpc"),
        "config.ingress.protocol",
        "listener protocol",
    );
    assert_eq!(
        log.delete(Kind::ServiceDefaults, "web").unwrap_err().reason,
        "config.ingress.protocol"
    );
    log.ok(intentions);
    log.delete(Kind::IngressGateway, "in").unwrap();
    log.assert_rejected(
        &defaults("web", "tcp"),
        "config.intentions.protocol",
        "service-intentions \"web\"",
    );

    let tokens = r#"{"Kind":"service-intentions","Name":"db","JWT":{"Providers":[{"Name":"okta"}]},"Sources":[{"Name":"web","Action":"allow"}]}"#;
    log.assert_rejected(tokens, "config.jwt_provider.missing", "okta");
    log.ok(r#"{"Kind":"jwt-provider","Name":"okta","JSONWebKeySet":{"Local":{"JWKS":"x"}}}"#);
    log.ok(tokens);
    assert_eq!(
        log.delete(Kind::JwtProvider, "okta").unwrap_err().reason,
        "config.jwt_provider.missing"
    );

    let permissive = r#"{"Kind":"service-defaults","Name":"old","MutualTLSMode":"permissive"}"#;
    log.assert_rejected(
        permissive,
        "config.mutual_tls.permissive",
        "AllowEnablingPermissiveMutualTLS=false",
    );
    log.ok(r#"{"Kind":"mesh","AllowEnablingPermissiveMutualTLS":true}"#);
    log.ok(permissive);
}

#[test]
fn snapshot_preserves_entries_and_cross_entry_references() {
    let mut log = Log::default();
    for text in [
        &defaults("web", "http"),
        WEB_SUBSETS,
        WEB_SPLIT,
        &defaults("gone", "tcp"),
    ] {
        log.ok(text);
    }
    log.delete(Kind::ServiceDefaults, "gone").unwrap();
    let mut bytes = Vec::new();
    snapshot::write(log.catalog.state(), &mut bytes).unwrap();
    let copy = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(copy.state().hash(), log.catalog.state().hash());
    let mut copy = Log { catalog: copy };
    assert_eq!(copy.entries(), log.entries());
    assert_eq!(
        copy.get(Kind::ServiceDefaults, "gone"),
        log.get(Kind::ServiceDefaults, "gone")
    );
    assert_eq!(
        copy.delete(Kind::ServiceResolver, "web")
            .unwrap_err()
            .reason,
        "config.chain.subset"
    );
}

#[test]
fn write_is_rejected_when_entry_count_limit_is_reached() {
    let mut log = Log::default();
    for at in 0..CONFIG_ENTRIES_MAX {
        log.ok(&format!(r#"{{"Kind":"service-defaults","Name":"s{at}"}}"#));
    }
    log.assert_rejected(
        &defaults("one-more", "tcp"),
        "config.too_many",
        "delete those no longer needed",
    );
    log.ok(&defaults("s1", "http"));
    log.delete(Kind::ServiceDefaults, "s0").unwrap();
    log.ok(&defaults("one-more", "tcp"));
}

#[test]
fn write_is_rejected_when_entries_exceed_total_size_limit() {
    let mut log = Log::default();
    let large = |name: &str, fill: &str| {
        let json = fill.repeat(CONFIG_ENTRY_BYTES_MAX - 300);
        format!(
            r#"{{"Kind":"service-defaults","Name":"{name}","UpstreamConfig":{{"Defaults":{{"EnvoyListenerJSON":"{json}"}}}}}}"#
        )
    };
    let fit = usize::try_from(CONFIG_BYTES_MAX).unwrap() / (CONFIG_ENTRY_BYTES_MAX - 100);
    for at in 0..fit {
        log.ok(&large(&format!("s{at}"), "x"));
    }
    log.assert_rejected(
        &large("one-more", "x"),
        "config.too_many_bytes",
        "delete those no longer needed",
    );
    log.ok(&large("s1", "y"));
    log.delete(Kind::ServiceDefaults, "s0").unwrap();
    log.ok(&large("one-more", "x"));
    log.assert_rejected(&large("s0", "x"), "config.too_many_bytes", "bytes");
}

#[test]
fn unknown_fields_from_newer_version_are_preserved() {
    let mut log = Log::default();
    let mut newer = row(&defaults("web", "http"));
    newer.json = newer.json.replacen('{', r#"{"FromTheFuture":1,"#, 1);
    assert_eq!(log.run(Verb::Set, newer.clone()), Ok(true));
    assert_eq!(log.entries()[0].json(), newer.json);
}
