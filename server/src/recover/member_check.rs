//! Checks whether the other members are really down by sending a `hello` call to each.
//!
//! A missing reply does not prove that a member is permanently lost. Only the operator can decide that.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::v1;
use weft_raft::SurveyedMember;

use crate::forward::Forwarder;
use crate::membership::HELLO_TIMEOUT;
use crate::transport::{RpcTls, ServerTransport};

const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// The result of probing a member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberPresence {
    /// The member is running and responded with its Raft id.
    Alive,
    /// A different server responded, either a new server or the member after losing its log. It has no vote in the old
    /// membership.
    Replaced,
    /// No server is reachable at the address.
    Silent(String),
    /// A server is listening, but could not be identified.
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
