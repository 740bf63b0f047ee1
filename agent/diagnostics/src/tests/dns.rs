//! Fault cases for the DNS checks.

use serde_json::json;

use super::{Fault, counted, fails};
use crate::local_test::LocalTest;

pub(super) const FAULTS: &[Fault] = &[
    (&["dns.answers"], |facts| {
        fails(facts, |test| matches!(test, LocalTest::DnsQuery { .. }));
    }),
    (&["dns.resolver"], |facts| {
        fails(facts, |test| matches!(test, LocalTest::Resolve(_)));
    }),
    (&["dns.recursors"], |facts| {
        fails(facts, |test| matches!(test, LocalTest::DnsServer(_)));
    }),
    (&["dns.failures"], |facts| {
        for (rcode, count) in [("noerror", 200), ("servfail", 50)] {
            let labels = json!({"rcode": rcode});
            counted(facts, "weft_dns_queries_total", labels, count);
        }
    }),
    (&["dns.connections"], |facts| {
        let labels = json!({"reason": "dns.tcp_connections"});
        counted(facts, "weft_dns_refused_connections_total", labels, 2);
    }),
];
