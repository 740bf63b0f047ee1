//! The greeting that opens a client agent's connection. It contains the node name and the target datacenter.
//!
//! Messages are length-prefixed protobuf frames of limited size. Names in the greeting are not trusted: the TLS
//! certificate or an ACL token authenticates the agent.

use std::io;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use weft_proto::v1;

/// Maximum length of a greeting.
const FRAME_MAX_BYTES: u32 = 4_096;
/// Maximum number of bytes drained after a rejection, so that the client can read the reason before the connection is
/// reset.
const UNREAD_MAX_BYTES: u64 = 8_192;

/// Sends a client agent's greeting and returns the server's welcome.
///
/// Fails with `PermissionDenied` if the server sends a rejection, or with `ConnectionAborted` if it closes the
/// connection without a reason.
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

/// Returns `true` if the greeting is within the size limit that servers accept.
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

/// Reads and validates a greeting on the server side. If a local agent wants to reach another datacenter, no welcome is
/// sent yet: the caller relays the remote server's welcome with [`send_welcome`].
///
/// `server_of` lists the datacenters for which the client has a server certificate, or is `None` if no certificate is
/// required. `refusal` returns the reason id and message for rejecting a local agent.
///
/// Fails if a local agent is rejected, or if a client from another datacenter is not a server. The rejection has
/// already been sent to the client.
pub(crate) async fn accept_greeting<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    us: &v1::AgentWelcome,
    server_of: Option<&[String]>,
    refusal: impl Fn(&v1::AgentGreeting) -> Option<(&'static str, String)>,
) -> io::Result<v1::AgentGreeting> {
    let greeting: v1::AgentGreeting = read(stream).await?;
    let is_ours = greeting.origin.is_empty() || greeting.origin == us.datacenter;
    // An agent that connected to the wrong datacenter is rejected further below, with a specific error.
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
    // Never forward a connection twice. That could loop if a remote server's address now belongs to a local server.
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

/// Like [`accept_greeting`], but for an agentless sidecar. Replaces the sidecar's secret with its node ID, and drops the
/// fields that concern other datacenters.
pub(super) async fn accept_sidecar_greeting<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    us: &v1::AgentWelcome,
    refusal: impl Fn(&v1::AgentGreeting) -> Option<(&'static str, String)>,
) -> io::Result<v1::AgentGreeting> {
    let sent: v1::AgentGreeting = read(stream).await?;
    let greeting = v1::AgentGreeting {
        datacenter: sent.datacenter,
        node_name: sent.node_name,
        node_id: crate::sidecar_protocol::node_id(&sent.node_id),
        token: sent.token,
        ..v1::AgentGreeting::default()
    };
    let wrong_datacenter = (greeting.datacenter != us.datacenter).then(|| {
        let text = format!(
            "the server {:?} belongs to datacenter {:?}, but the sidecar belongs to {:?}",
            us.node_name, us.datacenter, greeting.datacenter
        );
        ("rpc.wrong_datacenter", text)
    });
    if let Some((reason, text)) = wrong_datacenter.or_else(|| refusal(&greeting)) {
        refuse_greeting(stream, reason, &text).await;
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    write(stream, us).await?;
    Ok(greeting)
}

/// Sends a remote server's welcome to the agent, which completes the agent's greeting.
pub(crate) async fn send_welcome<S: AsyncWrite + Unpin>(
    stream: &mut S,
    welcome: &v1::AgentWelcome,
) -> io::Result<()> {
    write(stream, welcome).await
}

/// Sends the rejection reason to the agent on a best-effort basis, and shuts down the connection.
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
    async fn greeting_exchanges_node_names() {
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
    async fn agent_from_other_datacenter_is_rejected_with_reason() {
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
    async fn only_servers_may_connect_across_datacenters() {
        let server_of = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            Some(names.collect::<Vec<_>>())
        };
        // Columns: target datacenter, origin datacenter, forwarded by a server, datacenters in the certificate,
        // accepted.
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
    async fn closed_connection_and_malformed_reply_return_different_errors() {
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
