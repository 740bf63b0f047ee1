//! Tests for repeated queries, which may be served from the response cache.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;

use super::*;

struct Changing(ArcSwap<CatalogState>);

#[async_trait::async_trait]
impl CatalogView for Changing {
    fn read_topic(&self, _topic: &weft_catalog::view::ViewTopic) -> CatalogViewState {
        CatalogViewState::Ready {
            state: self.0.load_full(),
            age: Duration::ZERO,
        }
    }

    async fn wait(&self, _topic: &weft_catalog::view::ViewTopic) {}
}

fn instances(count: u8) -> Vec<One> {
    let instance = |n| one("10.0.0.1", &format!("10.1.0.{n}"));
    (1..=count).map(instance).collect()
}

/// Sends the same query 600 times with different IDs and counts how often each answer section is returned.
fn answers(resolver: &DnsResolver) -> BTreeMap<Vec<String>, usize> {
    let mut query = question("web.service.consul.", RecordType::A, Some(1_232));
    let mut rng = SmallRng::seed_from_u64(7);
    let mut found = BTreeMap::new();
    for id in 0..600 {
        query.metadata.id = id;
        let outcome = resolver.answer(&query.to_vec().unwrap(), NEAR, CLIENT, &mut rng);
        let QueryOutcome::Reply(bytes) = outcome else {
            panic!("no response");
        };
        let response = Message::from_vec(&bytes).unwrap();
        assert_eq!(response.metadata.id, id);
        *found.entry(lines(&response.answers)).or_default() += 1;
    }
    found
}

#[test]
fn repeated_queries_are_shuffled_uniformly_and_counted() {
    let resolver = resolver(DnsOptions::for_tests(), &instances(3));
    let counts: Vec<usize> = answers(&resolver).into_values().collect();
    assert_eq!(counts.len(), 6);
    assert!(counts.iter().all(|n| (70..130).contains(n)), "{counts:?}");
    assert_eq!(counted(&resolver, "weft_dns_queries_total"), 600);
}

#[test]
fn cache_is_invalidated_when_catalog_or_settings_change() {
    let view = Arc::new(Changing(ArcSwap::new(state(&[]))));
    let deps = DnsDeps {
        view: view.clone(),
        datacenters: None,
        access: AccessControl::disabled(),
        metrics: DnsMetrics::default(),
        clock: Arc::new(SystemClock::new()),
    };
    let recursion = RecursorClient::with_entropy(deps.metrics.clone()).unwrap();
    let resolver = DnsResolver::new(DnsOptions::for_tests(), deps, recursion);
    let have = |count| answers(&resolver).keys().all(|one| one.len() == count);
    for count in [0, 2, 1, 6, 5] {
        view.0.store(state(&instances(count)));
        assert!(have(usize::from(count)), "{count} instances");
    }
    resolver.reload(DnsOptions {
        a_record_limit: 2,
        ..DnsOptions::for_tests()
    });
    assert!(have(2));
}
