//! Tests for ACL filtering. Responses contain only entries that the agent's `dns` token may read, and denied names are
//! indistinguishable from nonexistent names.

use weft_acl::{AccessSettings, TokenSlot};
use weft_catalog::acl::{AclDefaults, secret_hash};
use weft_cluster::{ReadError, TokenDirectory};
use weft_config::runtime::{AclDownPolicy, AclTokensConfig};
use weft_identity::Secret;
use weft_proto::v1::{AclRuleAccess, AclRuleResource};

use super::*;

/// Mock token directory, keyed by secret. `None` simulates unreachable servers.
struct Tokens(Option<Vec<(&'static str, v1::AclResolvedToken)>>);

#[async_trait::async_trait]
impl TokenDirectory for Tokens {
    async fn resolve_token(&self, hash: &[u8]) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        let Some(tokens) = &self.0 else {
            return Err(ReadError::Unreachable("no server".to_owned()));
        };
        let mut tokens = tokens.iter();
        let found = tokens.find(|(secret, _)| secret_hash(secret)[..] == *hash);
        Ok(found.map(|(_, token)| token.clone()))
    }

    fn acl_index(&self) -> Option<u64> {
        None
    }
}

/// Builds a token with read access to the given resource names or prefixes.
fn token(rules: &[(AclRuleResource, &str, bool)]) -> v1::AclResolvedToken {
    let rule = |(resource, label, prefix): &(AclRuleResource, &str, bool)| v1::AclRule {
        resource: (*resource).into(),
        label: (*label).to_owned(),
        prefix: *prefix,
        access: AclRuleAccess::Read.into(),
        ..v1::AclRule::default()
    };
    v1::AclResolvedToken {
        accessor_id: "a".to_owned(),
        sources: vec![v1::AclRuleSource {
            rules: rules.iter().map(rule).collect(),
            ..v1::AclRuleSource::default()
        }],
        ..v1::AclResolvedToken::default()
    }
}

/// Creates an `AccessControl` that uses the secret `dns` as the `dns` token, with all `tokens` already cached.
async fn access(tokens: Tokens) -> AccessControl {
    let secrets: Vec<_> = tokens
        .0
        .iter()
        .flatten()
        .map(|(secret, _)| *secret)
        .collect();
    let settings = AccessSettings {
        enabled: true,
        defaults: AclDefaults {
            allow: false,
            key_list_policy: false,
        },
        down_policy: AclDownPolicy::ExtendCache,
        ttl: Duration::from_secs(30),
        tokens: AclTokensConfig {
            dns: Some(Secret::new("dns".to_owned())),
            ..AclTokensConfig::default()
        },
        tokens_file: None,
        datacenter: "dc1".to_owned(),
        node_name: "node-0".to_owned(),
    };
    let access = AccessControl::open(settings, Arc::new(tokens), Arc::new(SystemClock::new()));
    for secret in secrets {
        assert!(access.authorizer(secret).await.is_ok());
    }
    access
}

/// Builds a catalog with `web` on node-a and node-b, `db` on node-b, and two prepared queries for `db`.
fn catalog() -> Arc<CatalogState> {
    let instance = |node: &str, address: &str, name: &str| {
        Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.to_owned(),
                address: address.to_owned(),
                ..Default::default()
            }),
            service: Some(v1::Service {
                id: name.to_owned(),
                name: name.to_owned(),
                address: address.to_owned(),
                tags: vec!["v1.2".to_owned()],
                ..Default::default()
            }),
            ..Default::default()
        })
    };
    let query = |name: &str, token: &str| {
        Command::PreparedQuery(v1::PreparedQueryCommand {
            verb: v1::PreparedQueryVerb::Create.into(),
            query: Some(v1::PreparedQuery {
                id: format!("id-{name}"),
                name: name.to_owned(),
                service: "db".to_owned(),
                token: token.to_owned(),
                ..Default::default()
            }),
            judged_name: None,
        })
    };
    after([
        instance("node-a", "10.0.0.1", "web"),
        instance("node-b", "10.0.0.2", "web"),
        instance("node-b", "10.0.0.2", "db"),
        instance("node-b", "10.0.0.2", "_hidden"),
        query("plain", ""),
        query("trusted", "of-query"),
    ])
}

/// Sends a query and returns the response code and the record data of the answer section.
fn answers(resolver: &DnsResolver, name: &str, kind: RecordType) -> (ResponseCode, Vec<String>) {
    let reply = send_query(resolver, &question(name, kind, None));
    let answers = reply.answers.iter().map(|answer| answer.data.to_string());
    (reply.metadata.response_code, answers.collect())
}

#[tokio::test]
async fn responses_contain_only_entries_readable_by_token() {
    use AclRuleResource::{Node, Service};
    // The rule for `Web` also covers `web`, because names are case-insensitive.
    let dns = token(&[(Service, "Web", false), (Node, "node-a", false)]);
    let of_query = token(&[(Service, "", true), (Node, "", true)]);
    let tokens = Tokens(Some(vec![("dns", dns), ("of-query", of_query)]));
    let resolver = resolver_with(DnsOptions::for_tests(), catalog(), access(tokens).await);
    let check = |name: &str, kind, expected: &[&str]| {
        let (code, found) = answers(&resolver, name, kind);
        assert_eq!(
            (code, found),
            (
                ResponseCode::NoError,
                expected.iter().map(|text| (*text).to_owned()).collect()
            ),
            "{name}"
        );
    };
    check("web.service.consul.", RecordType::A, &["10.0.0.1"]);
    check("node-a.node.consul.", RecordType::A, &["10.0.0.1"]);
    check(
        "1.0.0.10.in-addr.arpa.",
        RecordType::PTR,
        &["node-a.node.dc1.consul.", "web.service.dc1.consul."],
    );
    // The prepared query runs with its stored token. No permission on the query itself is required.
    check("trusted.query.consul.", RecordType::A, &["10.0.0.2"]);
    check("0a000002.addr.consul.", RecordType::A, &["10.0.0.2"]);
    let denied = "weft_dns_empty_answers_total{reason=\"dns.denied\"}";
    for name in [
        "db.service.consul.",
        "node-b.node.consul.",
        "plain.query.consul.",
    ] {
        let before = counted(&resolver, denied);
        let found = answers(&resolver, name, RecordType::A);
        assert_eq!(found, (ResponseCode::NXDomain, Vec::new()), "{name}");
        assert_eq!(counted(&resolver, denied), before + 1, "{name}");
    }
}

#[tokio::test]
async fn cached_response_is_not_reused_after_token_change() {
    use AclRuleResource::{Node, Service};
    let wide = token(&[(Service, "", true), (Node, "", true)]);
    let access = access(Tokens(Some(vec![("dns", wide), ("narrow", token(&[]))]))).await;
    let resolver = resolver_with(DnsOptions::for_tests(), catalog(), access.clone());
    for (secret, records) in [("dns", 1), ("narrow", 0), ("dns", 1)] {
        access.set_token(TokenSlot::Dns, secret).unwrap();
        // The second response may come from the cache.
        for _ in 0..2 {
            let (_, found) = answers(&resolver, "db.service.consul.", RecordType::A);
            assert_eq!(found.len(), records, "{secret}");
        }
    }
}

#[tokio::test]
async fn denied_name_is_indistinguishable_from_nonexistent_name() {
    let tokens = Tokens(Some(vec![("dns", token(&[]))]));
    let resolver = resolver_with(DnsOptions::for_tests(), catalog(), access(tokens).await);
    for (hidden, unknown, kind) in [
        ("db.service.consul.", "xx.service.consul.", RecordType::A),
        (
            "2.db.service.consul.",
            "2.xx.service.consul.",
            RecordType::SRV,
        ),
        (
            "_hidden.service.consul.",
            "_unknown.service.consul.",
            RecordType::A,
        ),
        (
            "node-a.node.consul.",
            "node-x.node.consul.",
            RecordType::TXT,
        ),
        ("plain.query.consul.", "xx.query.consul.", RecordType::A),
        (
            "2.0.0.10.in-addr.arpa.",
            "9.0.0.10.in-addr.arpa.",
            RecordType::PTR,
        ),
    ] {
        let response = |name: &str| {
            let reply = send_query(&resolver, &question(name, kind, None));
            (
                reply.metadata.response_code,
                reply.metadata.authoritative,
                reply.answers.len(),
                reply.authorities.len(),
                reply.additionals.len(),
            )
        };
        assert_eq!(response(hidden), response(unknown), "{hidden}");
    }
}

#[tokio::test]
async fn query_returns_servfail_when_token_cannot_be_resolved() {
    let resolver = resolver_with(
        DnsOptions::for_tests(),
        catalog(),
        access(Tokens(None)).await,
    );
    for name in ["web.service.consul.", "xx.service.consul."] {
        let packet = question(name, RecordType::A, None).to_vec().unwrap();
        let mut rng = SmallRng::seed_from_u64(3);
        let QueryOutcome::Pending(query) = resolver.answer(&packet, NEAR, CLIENT, &mut rng) else {
            panic!("the permissions are not cached");
        };
        let reply = resolver.finish(*query).await.unwrap();
        let code = Message::from_vec(&reply).unwrap().metadata.response_code;
        assert_eq!(code, ResponseCode::ServFail, "{name}");
    }
    let unknown = "weft_dns_empty_answers_total{reason=\"dns.no_permissions\"}";
    assert_eq!(counted(&resolver, unknown), 2);
}
