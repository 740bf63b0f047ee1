//! Tests that the private keys of gateway certificates are stored encrypted and sent only to the gateway.

use bytes::Bytes;
use prost::Message as _;
use serde_json::{Value, json};
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_identity::ca::{KeyAndRequest, create_request};
use weft_identity::sealed_text::{SealedText, certificate_purpose};
use weft_proto::v1::ca_reply::Result as Reply;
use weft_proto::v1::ca_request::Op;

use super::tests::{started, until};
use super::*;
use crate::server::Server;

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";
const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

fn set(entry: &Value) -> Command {
    let entry = ParsedConfigEntry::parse(entry).unwrap();
    set_row(entry.row())
}

fn set_row(row: v1::ConfigEntry) -> Command {
    Command::ConfigEntry(v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Set.into(),
        entry: Some(row),
    })
}

fn certificate(name: &str) -> Value {
    json!({"Kind": "inline-certificate", "Name": name, "Certificate": CERTIFICATE, "PrivateKey": KEY})
}

/// Returns the private key of `shop` exactly as it is stored in the state.
fn stored(server: &Server) -> String {
    let state = server.state();
    let trace = ReadTrace::off();
    let entry = state
        .read(&trace)
        .config_entry(Kind::InlineCertificate, "shop");
    let entry = entry.rows.expect("it was written");
    entry.stored_secret().unwrap().to_owned()
}

/// Requests a leaf certificate for the gateway `edge` and returns the private keys sent with it.
async fn keys_for(server: &Server, node: &str) -> (KeyAndRequest, Vec<v1::CaGatewayKey>) {
    let request = create_request("spiffe://x").unwrap();
    let sign = v1::CaSign {
        service: "edge".into(),
        csr: request.request.clone().into(),
        caller: node.into(),
        dns_domains: Vec::new(),
    };
    match server.ca(Op::Sign(sign)).await.result.unwrap() {
        Reply::Leaf(leaf) => (request, leaf.gateway_keys),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_key_is_sent_only_to_its_gateway() {
    let (server, _) = started(json!({})).await;
    until(&server, "the first root", |_| true).await;
    server.write(set(&certificate("Shop"))).await.unwrap();
    let sealed = stored(&server);
    assert!(SealedText::is_sealed(&sealed) && !sealed.contains("c2VjcmV0"));
    // Rewriting the same content is a no-op, even though encryption produces a different ciphertext each time.
    server.write(set(&certificate("Shop"))).await.unwrap();
    assert_eq!(stored(&server), sealed);

    let references = json!([{"Name": "shop"}]);
    let gateway = json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [
        {"Name": "tls", "Port": 443, "Protocol": "http", "TLS": {"Certificates": references}}]});
    server.write(set(&gateway)).await.unwrap();
    let registration = v1::Register {
        node: Some(v1::Node {
            name: "n1".into(),
            address: "10.0.0.1".into(),
            ..v1::Node::default()
        }),
        service: Some(v1::Service {
            id: "edge".into(),
            name: "edge".into(),
            kind: "api-gateway".into(),
            ..v1::Service::default()
        }),
        ..v1::Register::default()
    };
    server.write(Command::Register(registration)).await.unwrap();
    let (request, keys) = keys_for(&server, "N1").await;
    let purpose = certificate_purpose("shop");
    let opened = request.open(purpose.as_bytes(), &keys[0].sealed).unwrap();
    assert_eq!(opened.reveal(), KEY.as_bytes());
    assert_eq!(keys_for(&server, "n2").await.1, []);

    // Simulate restoring an archive from another cluster.
    let stranger = ServerKey::ephemeral().unwrap();
    let foreign = SealedText::seal(&[stranger.public_key()], &purpose, KEY).unwrap();
    let mut row = ParsedConfigEntry::parse(&certificate("shop"))
        .unwrap()
        .row();
    ParsedConfigEntry::set_secret(&mut row, &foreign.to_string()).unwrap();
    server.write(set_row(row)).await.unwrap();
    let (_, keys) = keys_for(&server, "n1").await;
    assert!(keys[0].sealed.is_empty() && keys[0].problem.contains("another cluster"));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_encrypts_plaintext_keys_written_by_older_version() {
    let (server, _) = started(json!({})).await;
    server.barrier().await.unwrap();
    let stamped = v1::Stamped {
        command: Some(set(&certificate("shop"))),
        ..v1::Stamped::default()
    };
    let core = &server.parts.core;
    let proposed = core.raft.propose(Bytes::from(stamped.encode_to_vec()));
    proposed.await.unwrap();
    for _ in 0..3_000 {
        if SealedText::is_sealed(&stored(&server)) {
            let purpose = certificate_purpose("shop");
            let opened = core.open_secret(&purpose, &stored(&server)).unwrap();
            assert_eq!(opened.reveal(), KEY);
            return server.shutdown().await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the key stays in clear text");
}
