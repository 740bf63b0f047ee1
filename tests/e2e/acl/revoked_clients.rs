//! Tests that the HTTPS and gRPC ports of servers and client agents reject the certificate of a revoked machine.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use weft_harness::{World, output_text};
use weft_identity::SealingKey;
use weft_identity::tls::{TlsContext, TlsSettings};
use weft_proto::clock::{Clock as _, SystemClock};

const HTTPS_PORT: u16 = 8501;
const GRPC_PORT: u16 = 8503;
/// The connection preface of HTTP/2, followed by an empty SETTINGS frame (RFC 9113 §3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const READ_TIMEOUT: Duration = Duration::from_secs(60);

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Returns a TLS client config that presents the certificate agent `n` obtained with its join token.
fn machine_identity(w: &World, n: usize) -> Arc<ClientConfig> {
    let identity = w.data_dir(n).join("identity");
    let settings = TlsSettings {
        ca_file: Some(identity.join("ca.pem")),
        cert_file: Some(identity.join("agent.pem")),
        key_file: Some(identity.join("agent-key.pem")),
        sealing: SealingKey::load(&w.config_dir(n).join("sealing.key"), &w.data_dir(n)).unwrap(),
        verify_outgoing: true,
        alpn: vec!["h2".to_owned()],
        ..TlsSettings::default()
    };
    let context = TlsContext::load(settings, SystemClock::new().wall());
    context.unwrap().client_config()
}

/// Opens an HTTP/2 connection. Fails unless the agent responds to the preface.
fn connect(identity: &Arc<ClientConfig>, address: &(String, u16)) -> io::Result<TlsStream> {
    let tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    let tls = ClientConnection::new(identity.clone(), "localhost".try_into().unwrap());
    let mut stream = StreamOwned::new(tls.unwrap(), tcp);
    stream.write_all(HTTP2_PREFACE)?;
    stream.read_exact(&mut [0])?;
    Ok(stream)
}

fn is_closed_by_agent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

#[test]
fn revocation_closes_open_connections_and_rejects_new_connections() {
    let mut w = World::servers(1).clients(2).with(format!(
        "-hcl=ports {{ https = {HTTPS_PORT} grpc_tls = {GRPC_PORT} }}"
    ));
    // Only the server needs this setting, because agents that joined with a token verify client certificates by
    // default.
    w.argument(
        1,
        "-hcl=tls { https { verify_incoming = true } grpc { verify_incoming = true } }",
    );
    let w = w.start();
    let lost = machine_identity(&w, 11);
    let other = machine_identity(&w, 12);
    let addresses = [1, 12].map(|n| [HTTPS_PORT, GRPC_PORT].map(|port| (w.address(n), port)));
    let addresses = addresses.as_flattened();
    let open: Vec<_> = addresses
        .iter()
        .map(|address| connect(&lost, address).unwrap())
        .collect();

    let revoked = w.cli(1, &["revoke", &w.node(11)]);
    assert!(revoked.status.success(), "{}", output_text(&revoked));
    for (mut stream, address) in open.into_iter().zip(addresses) {
        if let Err(error) = stream.read_to_end(&mut Vec::new()) {
            assert!(is_closed_by_agent(&error), "{address:?}: {error}");
        }
    }
    // Check the log for the cause, because agents also close idle connections.
    for n in [1, 12] {
        w.until("both ports to report the revocation", || {
            let log = w.log(n);
            (log.matches("certificate of a revoked machine").count() == 2).then_some(())
        });
    }
    for address in addresses {
        let error = connect(&lost, address).map(drop).unwrap_err();
        assert!(is_closed_by_agent(&error), "{address:?}: {error}");
        connect(&other, address).unwrap();
    }
}
