//! Tests DNS on a wildcard listen address: each response must be sent from the address that received the query.

use weft_harness::dns::{self, A, AAAA, Recursor, RecursorBehavior};
use weft_harness::machines::in_own_network;
use weft_harness::{World, netns};

#[test]
#[ignore = "needs network namespaces"]
fn dns_response_is_sent_from_queried_address() {
    in_own_network(answers_come_from_each_address);
}

fn answers_come_from_each_address() {
    for line in [
        "link set lo up",
        "address add 10.78.0.5/32 dev lo",
        "address add 2001:db8::5/128 dev lo",
        "address add 2001:db8::6/128 dev lo",
    ] {
        netns::ip(line).unwrap();
    }
    let recursor = Recursor::start(RecursorBehavior::Addresses(vec![[192, 0, 2, 1]]));
    // `::` alone listens on both IPv4 and IPv6, as it does for HTTP.
    for listen in ["0.0.0.0 ::", "::"] {
        let w = World::servers(1)
            .with(format!("-hcl=addresses {{ dns = \"{listen}\" }}"))
            .with(format!("-hcl=recursors = [\"{}\"]", recursor.address))
            .start();
        let node = format!("{}.node.consul", w.node(1));
        for request in [
            "127.0.0.5",
            "10.78.0.5",
            "2001:db8::5",
            "2001:db8::6",
            "::1",
        ] {
            // Like a real resolver, the client uses a connected socket, which drops packets from any other address.
            assert_eq!(dns::udp(request, &node, AAAA, None).rcode, 0, "{request}");
            assert_eq!(
                dns::udp(request, "www.example", A, None).answers,
                ["www.example. 60 A 192.0.2.1"],
                "{request}, once a recursor has answered"
            );
            assert_eq!(dns::tcp(request, &node, AAAA).rcode, 0, "{request} by TCP");
        }
    }
}
