//! Tests for names in remote datacenters and for prepared query failover.

use weft_cluster::DatacenterDirectory;

use super::*;

struct Others(Vec<(&'static str, Arc<CatalogState>)>);

impl DatacenterDirectory for Others {
    fn names(&self) -> Option<Vec<String>> {
        let names = self.0.iter().map(|(name, _)| (*name).to_owned());
        Some(names.collect())
    }

    fn catalog(&self, datacenter: &str) -> Option<Arc<dyn CatalogView>> {
        let found = self.0.iter().find(|(name, _)| *name == datacenter)?;
        Some(Arc::new(Fixed(found.1.clone())))
    }
}

#[test]
fn remote_datacenter_answers_its_names_and_failover_queries() {
    let query = Command::PreparedQuery(v1::PreparedQueryCommand {
        verb: v1::PreparedQueryVerb::Create.into(),
        query: Some(v1::PreparedQuery {
            id: "q".to_owned(),
            name: "geo".to_owned(),
            service: "web".to_owned(),
            failover: Some(v1::QueryFailover {
                datacenters: vec!["dc3".to_owned(), "dc2".to_owned()],
                ..Default::default()
            }),
            ..Default::default()
        }),
        judged_name: None,
    });
    let others = Others(vec![
        ("dc2", state(&[one("10.2.0.1", "")])),
        ("dc3", Arc::default()),
    ]);
    let deps = DnsDeps {
        view: Arc::new(Fixed(after([query]))),
        datacenters: Some(Arc::new(others)),
        access: AccessControl::disabled(),
        metrics: DnsMetrics::default(),
        clock: Arc::new(SystemClock::new()),
    };
    let recursion = RecursorClient::new(DnsMetrics::default(), StdRng::seed_from_u64(1));
    let resolver = DnsResolver::new(DnsOptions::for_tests(), deps, recursion);
    for (name, kind, expected) in [
        (
            "web.service.dc2.consul.",
            RecordType::A,
            "web.service.dc2.consul. 5 A 10.2.0.1",
        ),
        (
            "web.service.dc2.consul.",
            RecordType::SRV,
            "web.service.dc2.consul. 5 SRV 1 1 80 node-0.node.dc2.consul.",
        ),
        (
            "node-0.node.dc2.consul.",
            RecordType::A,
            "node-0.node.dc2.consul. 7 A 10.2.0.1",
        ),
        (
            "geo.query.consul.",
            RecordType::A,
            "geo.query.consul. 5 A 10.2.0.1",
        ),
    ] {
        let reply = send_query(&resolver, &question(name, kind, None));
        assert_eq!(lines(&reply.answers), [expected]);
    }
    for name in [
        "web.service.consul.",
        "web.service.dc3.consul.",
        "web.service.dc9.consul.",
        "service.dc9.consul.",
    ] {
        let reply = send_query(&resolver, &question(name, RecordType::A, None));
        assert_eq!(
            reply.metadata.response_code,
            ResponseCode::NXDomain,
            "{name}"
        );
    }
}
