//! Tests for external host names that are the destination of a mesh service.

use weft_catalog::CLUSTER_VERSION_MAX;

use super::*;

fn entry(kind: &str, name: &str, json: &str) -> Command {
    Command::ConfigEntry(v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Set.into(),
        entry: Some(v1::ConfigEntry {
            kind: kind.to_owned(),
            name: name.to_owned(),
            json: json.to_owned(),
            ..Default::default()
        }),
    })
}

#[test]
fn destination_host_resolves_to_virtual_address_of_service() {
    let destination = |name: &str, host: &str| {
        let json = format!(
            r#"{{"Kind":"service-defaults","Name":"{name}","Destination":{{"Addresses":["{host}"],"Port":443}}}}"#
        );
        entry("service-defaults", name, &json)
    };
    let version = v1::ClusterVersion {
        version: CLUSTER_VERSION_MAX,
    };
    let gateway = r#"{"Kind":"terminating-gateway","Name":"out","Services":[{"Name":"bank"}]}"#;
    let state = after([
        Command::ClusterVersion(version),
        destination("bank", "api.bank.example"),
        destination("unlinked", "other.example"),
        entry("terminating-gateway", "out", gateway),
    ]);
    let resolver = resolver_of(DnsOptions::for_tests(), state);
    let get = |name: &str, kind| {
        let reply = send_query(&resolver, &question(name, kind, None));
        let sections = [&reply.answers, &reply.authorities].map(|records| lines(records));
        (reply.metadata.response_code, sections)
    };
    let (code, [answers, _]) = get("API.bank.example.", RecordType::A);
    assert_eq!(code, ResponseCode::NoError);
    assert_eq!(answers.len(), 1);
    assert!(answers[0].ends_with(" A 240.0.0.1"), "{answers:?}");
    // These record types must return no records, so that clients cannot discover the host's real address.
    for kind in [RecordType::AAAA, RecordType::HTTPS] {
        let empty = (ResponseCode::NoError, [Vec::new(), Vec::new()]);
        assert_eq!(get("api.bank.example.", kind), empty, "{kind}");
    }
    // All other queries would be forwarded, so they are refused because no recursors are configured.
    for (name, kind) in [
        ("api.bank.example.", RecordType::TXT),
        ("bank.example.", RecordType::A),
        ("www.api.bank.example.", RecordType::A),
        ("other.example.", RecordType::A),
    ] {
        assert_eq!(get(name, kind).0, ResponseCode::Refused, "{name} {kind}");
    }
}
