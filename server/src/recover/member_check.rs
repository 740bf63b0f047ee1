//! Checks whether the other members are really gone.
//!
//! Owns: one `hello` call to each, and the meaning of its reply or silence.
//! Never: takes silence for proof; only the operator knows the reason for it.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::v1;
use weft_raft::SurveyedMember;

use crate::forward::Forwarder;
use crate::membership::HELLO_TIMEOUT;
use crate::transport::{RpcTls, ServerTransport};

const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// What was found at a member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberPresence {
    /// The member itself: it answers with its Raft id.
    Alive,
    /// Another server: a new one, or the member without its old log. It has no vote in the old membership.
    Replaced,
    /// No server answers.
    Silent(String),
    /// A server listens there, but could not be identified.
    Unclear(String),
}

/// Calls each of `members` at its last known address to identify the server there.
pub async fn identify_members(
    members: &[&SurveyedMember],
    datacenter: &str,
    tls: Option<Arc<dyn RpcTls>>,
) -> Vec<MemberPresence> {
    let forwarder = Forwarder::new(ServerTransport::new(tls, CONNECT_WITHIN), HELLO_TIMEOUT);
    let calls = members
        .iter()
        .map(|member| identify_member(&forwarder, member, datacenter));
    futures::future::join_all(calls).await
}

async fn identify_member(
    forwarder: &Forwarder,
    member: &SurveyedMember,
    datacenter: &str,
) -> MemberPresence {
    let address = &member.peer.address;
    let connecting = tokio::time::timeout(CONNECT_WITHIN, tokio::net::TcpStream::connect(address));
    match connecting.await {
        Ok(Ok(_)) => {}
        Ok(Err(cause)) => return MemberPresence::Silent(cause.to_string()),
        Err(_) => return MemberPresence::Silent(format!("no response within {CONNECT_WITHIN:?}")),
    }
    let request = v1::HelloRequest {
        datacenter: datacenter.to_owned(),
        ..v1::HelloRequest::default()
    };
    let answer = forwarder
        .call(address, HELLO_TIMEOUT, async move |mut client| {
            client.hello(request).await
        })
        .await;
    match answer {
        Ok(hello) if hello.raft_id == member.peer.id.to_string() => MemberPresence::Alive,
        Ok(_) => MemberPresence::Replaced,
        Err(cause) => MemberPresence::Unclear(format!("{cause:?}")),
    }
}
