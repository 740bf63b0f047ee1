//! Tests for prepared queries that merge datacenters, and for names with several tags.

use std::sync::atomic::{AtomicUsize, Ordering};

use weft_catalog::view::ViewTopic;
use weft_cluster::DatacenterDirectory;

use super::*;

/// The view of a remote datacenter, which arrives one second after the first wait if the datacenter is reachable.
#[derive(Default)]
struct SlowView {
    state: Option<Arc<CatalogState>>,
    age: Duration,
    waits: AtomicUsize,
}

#[async_trait::async_trait]
impl CatalogView for SlowView {
    fn read_topic(&self, _topic: &ViewTopic) -> CatalogViewState {
        match self.state.clone() {
            Some(state) if self.waits.load(Ordering::Relaxed) > 0 => CatalogViewState::Ready {
                state,
                age: self.age,
            },
            _ => CatalogViewState::Unknown,
        }
    }

    async fn wait(&self, _topic: &ViewTopic) {
        let seconds = if self.state.is_some() { 1 } else { 60 };
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.waits.fetch_add(1, Ordering::Relaxed);
    }
}

struct SlowDatacenters(Vec<(&'static str, Arc<SlowView>)>);

impl DatacenterDirectory for SlowDatacenters {
    fn names(&self) -> Option<Vec<String>> {
        Some(self.0.iter().map(|(name, _)| (*name).to_owned()).collect())
    }

    fn catalog(&self, datacenter: &str) -> Option<Arc<dyn CatalogView>> {
        let (_, view) = self.0.iter().find(|(name, _)| *name == datacenter)?;
        Some(view.clone())
    }
}

/// Registers `web` on the node `node`, with the address `10.0.0.HOST` and the WAN address `192.0.2.HOST`.
fn instance(node: &str, host: u8, tags: &[&str]) -> Command {
    Command::Register(v1::Register {
        node: Some(v1::Node {
            name: node.to_owned(),
            address: format!("10.0.0.{host}"),
            tagged_addresses: [("wan".to_owned(), format!("192.0.2.{host}"))]
                .into_iter()
                .collect(),
            ..Default::default()
        }),
        service: Some(v1::Service {
            id: "web".to_owned(),
            name: "web".to_owned(),
            port: 80,
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..Default::default()
        }),
        ..Default::default()
    })
}

/// Returns a resolver in `dc1` with the query `all`. `dc1`, `dc2` and `stale` each have an instance on a node `n1`,
/// `empty` has no instance, and `down` is unreachable.
fn merging(datacenters: &[&str], near: &str) -> DnsResolver {
    let version = weft_catalog::CLUSTER_VERSION_MAX;
    let query = Command::PreparedQuery(v1::PreparedQueryCommand {
        verb: v1::PreparedQueryVerb::Create.into(),
        query: Some(v1::PreparedQuery {
            id: "q".to_owned(),
            name: "all".to_owned(),
            service: "web".to_owned(),
            near: near.to_owned(),
            merge: Some(v1::QueryMerge {
                datacenters: datacenters.iter().map(|name| (*name).to_owned()).collect(),
                peers: Vec::new(),
            }),
            ..Default::default()
        }),
        judged_name: None,
    });
    let view = |state, seconds| {
        Arc::new(SlowView {
            state,
            age: Duration::from_secs(seconds),
            ..SlowView::default()
        })
    };
    let remote = SlowDatacenters(vec![
        ("down", view(None, 0)),
        ("dc2", view(Some(after([instance("n1", 2, &[])])), 0)),
        ("stale", view(Some(after([instance("n1", 3, &[])])), 60)),
        ("empty", view(Some(Arc::default()), 0)),
    ]);
    let upgrade = Command::ClusterVersion(v1::ClusterVersion { version });
    let deps = DnsDeps {
        view: Arc::new(Fixed(after([upgrade, query, instance("n1", 1, &[])]))),
        datacenters: Some(Arc::new(remote)),
        access: AccessControl::disabled(),
        metrics: DnsMetrics::default(),
        clock: Arc::new(SystemClock::new()),
    };
    let options = DnsOptions {
        translate_wan_addrs: true,
        ..DnsOptions::for_tests()
    };
    let recursion = RecursorClient::new(DnsMetrics::default(), StdRng::seed_from_u64(1));
    DnsResolver::new(options, deps, recursion)
}

async fn resolve(resolver: &DnsResolver, kind: RecordType) -> Message {
    let packet = question("all.query.consul.", kind, Some(4_096))
        .to_vec()
        .unwrap();
    let bytes = match resolver.answer(&packet, NEAR, CLIENT, &mut SmallRng::seed_from_u64(3)) {
        QueryOutcome::Reply(bytes) => bytes,
        QueryOutcome::Pending(pending) => resolver.finish(*pending).await.unwrap(),
        QueryOutcome::NoReply => panic!("no reply"),
    };
    Message::from_vec(&bytes).unwrap()
}

fn sorted_data(records: &[Record]) -> String {
    let mut data = Vec::from_iter(records.iter().map(|record| record.data.to_string()));
    data.sort();
    data.join(" ")
}

#[tokio::test(start_paused = true)]
async fn merged_query_is_nxdomain_only_if_every_source_has_answered() {
    use ResponseCode::{NXDomain, NoError, ServFail};
    for (datacenters, code, addresses) in [
        (&["*"][..], NoError, "10.0.0.1 192.0.2.2"),
        (&["dc2", "unknown"], NoError, "192.0.2.2"),
        (&["empty"], NXDomain, ""),
        (&["empty", "down"], ServFail, ""),
        (&["down", "stale", "unknown"], ServFail, ""),
    ] {
        let reply = resolve(&merging(datacenters, ""), RecordType::A).await;
        let found = (reply.metadata.response_code, sorted_data(&reply.answers));
        assert_eq!(found, (code, addresses.to_owned()), "{datacenters:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn sources_are_awaited_in_parallel_and_only_once() {
    let resolver = merging(&["*"], "");
    let start = tokio::time::Instant::now();
    for _ in 0..3 {
        assert_eq!(resolve(&resolver, RecordType::A).await.answers.len(), 2);
    }
    assert_eq!(start.elapsed(), weft_cluster::query_merge::MERGE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn srv_targets_name_their_datacenter_and_local_instances_are_nearest() {
    let reply = resolve(&merging(&["dc2", "dc1"], "_agent"), RecordType::SRV).await;
    assert_eq!(
        lines(&reply.answers),
        [
            "all.query.consul. 5 SRV 1 1 80 n1.node.dc1.consul.",
            "all.query.consul. 5 SRV 1 1 80 n1.node.dc2.consul.",
        ]
    );
    assert_eq!(
        lines(&reply.additionals),
        [
            "n1.node.dc1.consul. 5 A 10.0.0.1",
            "n1.node.dc2.consul. 5 A 192.0.2.2"
        ]
    );
}

#[test]
fn name_with_several_tags_selects_instances_with_all_of_them() {
    use ResponseCode::{NXDomain, NoError};
    let state = after([
        instance("n1", 1, &["primary", "QA", "v1.2"]),
        instance("n2", 2, &["primary", "prod"]),
        instance("n3", 3, &["qa", "primary.qa", "prod.tag.qa"]),
    ]);
    let resolver = resolver_of(DnsOptions::for_tests(), state);
    for (labels, code, addresses) in [
        ("primary.tag.qa.tag", NoError, "10.0.0.1"),
        ("qa.tag.v1.2.tag.primary.tag", NoError, "10.0.0.1"),
        ("qa.tag", NoError, "10.0.0.1 10.0.0.3"),
        ("primary.qa", NoError, "10.0.0.3"),
        // Neither reading of a name falls back to the other.
        ("prod.tag.qa.tag", NXDomain, ""),
        ("primary.prod", NXDomain, ""),
        // Resolvers with QNAME minimisation ask for each parent of a name.
        ("tag", NoError, ""),
        ("tag.qa.tag", NoError, ""),
        ("2.tag.primary.tag", NoError, ""),
        ("tag.other.tag", NXDomain, ""),
    ] {
        let name = format!("{labels}.web.service.consul.");
        // The second response comes from the cache.
        for _ in 0..2 {
            let reply = send_query(&resolver, &question(&name, RecordType::A, None));
            let found = (reply.metadata.response_code, sorted_data(&reply.answers));
            assert_eq!(found, (code, addresses.to_owned()), "{name}");
        }
    }
}
