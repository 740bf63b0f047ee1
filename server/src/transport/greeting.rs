//! The greeting that opens a client agent's connection: node name, and the datacenter that it wants to reach.
//!
//! Owns: the frames (length, then protobuf) and their size limit, and which datacenters' callers are served.
//! Never: trusts a name in the greeting; the TLS certificate or an ACL token identifies the agent.

use std::io;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use weft_proto::v1;

/// Maximum length of a greeting.
const FRAME_MAX_BYTES: u32 = 4_096;
/// Bytes that are read and dropped after a refusal, so that the client can read why it was refused.
const UNREAD_MAX_BYTES: u64 = 8_192;

/// The client agent's side of the greeting.
///
/// Errors: `PermissionDenied` with the server's reason; `ConnectionAborted` when the server closed the connection
/// without one.
pub(crate) async fn send_greeting<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    greeting: &v1::AgentGreeting,
) -> io::Result<v1::AgentWelcome> {
    // The server may have sent its reply and closed the connection already: read the reply even if sending fails.
    let sent = write(stream, greeting).await;
    let welcome: v1::AgentWelcome = match read(stream).await {
        Ok(welcome) => welcome,
        Err(cause) => return Err(connection_closed(sent.err().unwrap_or(cause))),
    };
    if welcome.error.is_empty() {
        sent.map(|()| welcome)
    } else {
        let text = format!("{} ({})", welcome.error, welcome.reason);
        Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
    }
}

/// Whether a server accepts a greeting of this size.
pub(super) fn fits(greeting: &v1::AgentGreeting) -> bool {
    greeting.encoded_len() <= FRAME_MAX_BYTES as usize
}

fn connection_closed(cause: io::Error) -> io::Error {
    let closed = [
        io::ErrorKind::UnexpectedEof,
        io::ErrorKind::ConnectionReset,
        io::ErrorKind::BrokenPipe,
    ];
    if !closed.contains(&cause.kind()) {
        return cause;
    }
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "the server closed the connection before its greeting: it requires a certificate of its CA from this agent (tls.internal_rpc, or auto_encrypt.allow_tls there), has too many connections of this address (limits.rpc_max_conns_per_client), or is not a weft server that serves agents; its log says which",
    )
}

/// The server's side of the greeting. An agent of this datacenter may want to reach another one: then it still waits for
/// the welcome of a server there ([`send_welcome`]).
///
/// `server_of`: the datacenters to whose servers the client's certificate belongs; `None`: it needs no certificate.
/// `refusal`: reason id and text if an agent of this datacenter is not served.
/// Errors: that, or the client is in another datacenter and no server of it; the refusal has been sent.
pub(crate) async fn accept_greeting<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    us: &v1::AgentWelcome,
    server_of: Option<&[String]>,
    refusal: impl Fn(&v1::AgentGreeting) -> Option<(&'static str, String)>,
) -> io::Result<v1::AgentGreeting> {
    let greeting: v1::AgentGreeting = read(stream).await?;
    let is_ours = greeting.origin.is_empty() || greeting.origin == us.datacenter;
    // An agent that has reached the wrong datacenter learns that below.
    let is_from_here =
        greeting.origin == us.datacenter || (is_ours && greeting.datacenter == us.datacenter);
    if is_from_here && let Some((reason, text)) = refusal(&greeting) {
        refuse_greeting(stream, reason, &text).await;
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    if greeting.datacenter == us.datacenter {
        let is_server = || server_of.is_none_or(|all| all.contains(&greeting.origin));
        if is_ours || is_server() {
            write(stream, us).await?;
            return Ok(greeting);
        }
        let text = format!(
            "the caller {:?} of datacenter {:?} has no certificate of a server there; only servers connect datacenters",
            greeting.node_name, greeting.origin
        );
        refuse_greeting(stream, "rpc.remote_agent", &text).await;
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    // If another datacenter's server has been replaced by one of ours, connections must not go in circles.
    if greeting.origin == us.datacenter && !greeting.forwarded {
        return Ok(greeting);
    }
    let text = format!(
        "the server {:?} belongs to datacenter {:?}, but the agent {:?} belongs to {:?}",
        us.node_name, us.datacenter, greeting.node_name, greeting.datacenter
    );
    refuse_greeting(stream, "rpc.wrong_datacenter", &text).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

/// Completes the greeting of an agent that a server of another datacenter has accepted.
pub(crate) async fn send_welcome<S: AsyncWrite + Unpin>(
    stream: &mut S,
    welcome: &v1::AgentWelcome,
) -> io::Result<()> {
    write(stream, welcome).await
}

/// Sends the reason why the connection ends, if the agent still reads.
pub(crate) async fn refuse_greeting<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    reason: &str,
    text: &str,
) {
    let answer = v1::AgentWelcome {
        error: text.to_owned(),
        reason: reason.to_owned(),
        ..v1::AgentWelcome::default()
    };
    let sent = write(stream, &answer).await.is_ok() && stream.shutdown().await.is_ok();
    if sent {
        // Closing a socket with unread bytes resets the connection, and the reason would be lost.
        let mut rest = stream.take(UNREAD_MAX_BYTES);
        let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    }
}

async fn write<S: AsyncWrite + Unpin>(stream: &mut S, message: &impl Message) -> io::Result<()> {
    let length = u32::try_from(message.encoded_len()).map_err(io::Error::other)?;
    let mut frame = length.to_be_bytes().to_vec();
    message.encode_raw(&mut frame);
    stream.write_all(&frame).await?;
    stream.flush().await
}

async fn read<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let length = stream.read_u32().await?;
    if length > FRAME_MAX_BYTES {
        let text = format!("a greeting of {length} bytes; is the other end weft?");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await?;
    M::decode(&frame[..]).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(datacenter: &str) -> v1::AgentGreeting {
        v1::AgentGreeting {
            datacenter: datacenter.into(),
            node_name: "c1".into(),
            ..v1::AgentGreeting::default()
        }
    }

    fn server() -> v1::AgentWelcome {
        v1::AgentWelcome {
            datacenter: "dc1".into(),
            node_name: "s1".into(),
            ..v1::AgentWelcome::default()
        }
    }

    #[tokio::test]
    async fn both_sides_learn_the_identity_of_the_other() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let greeting = caller("dc1");
        let us = server();
        let (welcomed, greeted) = tokio::join!(
            send_greeting(&mut near, &greeting),
            accept_greeting(&mut far, &us, None, |_| None)
        );
        assert_eq!(welcomed.unwrap().node_name, "s1");
        assert_eq!(greeted.unwrap().node_name, "c1");
    }

    #[tokio::test]
    async fn a_peer_of_another_datacenter_gets_the_reason() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let ours = tokio::spawn(async move {
            let refused = accept_greeting(&mut far, &server(), None, |_| None).await;
            refused.unwrap_err().to_string()
        });
        let refused = send_greeting(&mut near, &caller("dc2")).await.unwrap_err();
        drop(near);
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        for text in [refused.to_string(), ours.await.unwrap()] {
            assert!(
                text.contains("\"dc1\"") && text.contains("\"dc2\""),
                "{text}"
            );
        }
    }

    #[tokio::test]
    async fn datacenters_are_connected_by_their_servers() {
        let server_of = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            Some(names.collect::<Vec<_>>())
        };
        // (datacenter to reach, own datacenter, whether a server has forwarded it, datacenters in the certificate, whether it
        // is accepted)
        for (datacenter, origin, forwarded, certified, accepted) in [
            ("dc1", "dc2", true, server_of(&["dc2"]), true),
            ("dc1", "dc2", true, server_of(&["dc3"]), false),
            ("dc1", "dc2", true, server_of(&[]), false),
            ("dc1", "dc2", true, None, true),
            ("dc1", "dc1", false, server_of(&[]), true),
            ("dc2", "dc1", false, server_of(&[]), true),
            ("dc2", "dc1", true, server_of(&["dc1"]), false),
            ("dc3", "dc2", true, server_of(&["dc2"]), false),
        ] {
            let (mut near, mut far) = tokio::io::duplex(4_096);
            let greeting = v1::AgentGreeting {
                origin: origin.into(),
                forwarded,
                ..caller(datacenter)
            };
            write(&mut near, &greeting).await.unwrap();
            drop(near);
            let answered =
                accept_greeting(&mut far, &server(), certified.as_deref(), |_| None).await;
            let refused = answered
                .as_ref()
                .is_err_and(|cause| cause.kind() == io::ErrorKind::InvalidData);
            assert_eq!(!refused, accepted, "{origin} to {datacenter}: {answered:?}");
        }
    }

    #[tokio::test]
    async fn a_silent_peer_and_a_malformed_greeting_have_different_errors() {
        let (mut near, far) = tokio::io::duplex(64);
        drop(far);
        let refused = send_greeting(&mut near, &caller("dc1")).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionAborted);
        let (mut near, mut far) = tokio::io::duplex(64);
        far.write_all(b"HTTP/1.1 400").await.unwrap();
        let refused = send_greeting(&mut near, &caller("dc1")).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }
}
