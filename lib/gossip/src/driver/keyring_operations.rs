//! Pool-wide keyring operations (list, install, use and remove), sent to every member over TCP with per-member results.
//!
//! Only clients that hold a gossip key are served. Every request must be encrypted and contain a per-connection nonce,
//! which prevents replay attacks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Gossip, PublishedPool, exchange};
use crate::error::GossipError;
use crate::keyring::{FrameCipher, GossipKeyring, KeyringKey};
use crate::member::GossipMember;

pub(super) const HELLO: u8 = 16;
const GREETING: u8 = 17;
const ASK: u8 = 18;
const ANSWER: u8 = 19;
const NONCE_BYTES: usize = 16;
/// Maximum number of members queried at the same time.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// Timeout for one member's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keyring operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyAction {
    /// List the installed keys.
    List,
    /// Accept an additional key.
    Install,
    /// Encrypt with this key from now on.
    Use,
    /// Stop accepting this key.
    Remove,
}

#[derive(Serialize, Deserialize)]
struct KeyringRequest {
    nonce: [u8; NONCE_BYTES],
    action: KeyAction,
    /// Base64-encoded key. Empty for [`KeyAction::List`].
    key: String,
}

#[derive(Serialize, Deserialize)]
struct KeyringResponse {
    /// Error message, or an empty string on success.
    error: String,
    /// Installed keys, with the primary key first.
    keys: Vec<String>,
}

/// Combined results of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// Number of members queried.
    pub nodes: usize,
    /// Number of members that hold each key.
    pub keys: BTreeMap<String, usize>,
    /// For each key, the number of members that use it as their primary key.
    pub primary: BTreeMap<String, usize>,
    /// Errors by member name; empty if all succeeded.
    pub errors: BTreeMap<String, String>,
}

impl Gossip {
    /// Performs `action` on every active member, including this node. `key` is base64-encoded, and empty for `List`.
    /// `Use` only takes effect if every member responds and has the key installed.
    ///
    /// Returns [`GossipError::Key`] if `key` is invalid, or [`GossipError::Keyring`] if gossip is not encrypted.
    /// Failures of individual members are listed in the report.
    pub async fn keys(&self, action: KeyAction, key: &str) -> Result<KeyReport, GossipError> {
        if self.keyring().is_none() {
            return Err(no_ring());
        }
        if action != KeyAction::List {
            KeyringKey::parse(key)?;
        }
        if action == KeyAction::Use {
            let mut report = self
                .request_all_members(KeyAction::List, "", Some(key))
                .await;
            if !report.errors.is_empty() {
                report.keys.clear();
                report.primary.clear();
                return Ok(report);
            }
        }
        Ok(self.request_all_members(action, key, None).await)
    }

    /// Sends `action` to all active members and collects the results. If `needed` is set, members that lack that key
    /// are reported as errors.
    async fn request_all_members(
        &self,
        action: KeyAction,
        key: &str,
        needed: Option<&str>,
    ) -> KeyReport {
        let members = self.members();
        let excluded = self.published.without_keys.load_full();
        let local = self.local();
        let active: Vec<Arc<GossipMember>> = members
            .iter()
            .filter(|m| m.status.is_active())
            .filter(|m| {
                !excluded.contains(&m.name.to_ascii_lowercase())
                    && !m.is_foreign_to(local.cluster())
            })
            .cloned()
            .collect();
        let mut report = KeyReport {
            nodes: active.len(),
            ..KeyReport::default()
        };
        let permits = Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX));
        let own = self.local();
        let mut calls = JoinSet::new();
        for member in active {
            let permits = Arc::clone(&permits);
            let published = Arc::clone(&self.published);
            let key = key.to_owned();
            let here = member.id == own.id;
            calls.spawn(async move {
                let _permit = permits.acquire_owned().await;
                let answer = if here {
                    apply_key_action(&published, action, key).await
                } else {
                    request_member(member.socket_address(), action, key, &published).await
                };
                (member.name.clone(), answer)
            });
        }
        while let Some(done) = calls.join_next().await {
            let Ok((name, answer)) = done else { continue };
            let answer = answer.unwrap_or_else(|error| KeyringResponse {
                error: with_cause(&error),
                keys: Vec::new(),
            });
            for key in &answer.keys {
                *report.keys.entry(key.clone()).or_default() += 1;
            }
            if let Some(primary) = answer.keys.first() {
                *report.primary.entry(primary.clone()).or_default() += 1;
            }
            if !answer.error.is_empty() {
                report.errors.insert(name, answer.error);
            } else if needed.is_some_and(|key| answer.keys.iter().all(|installed| installed != key))
            {
                let lacks = "gossip key is not installed; install it first (nothing was changed)";
                report.errors.insert(name, lacks.to_owned());
            }
        }
        report
    }
}

fn with_cause(error: &GossipError) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

fn no_ring() -> GossipError {
    GossipError::Keyring {
        reason: "ring is empty: gossip is not encrypted (set encrypt)",
    }
}

fn malformed(peer: SocketAddr) -> GossipError {
    GossipError::Frame {
        peer,
        reason: "malformed",
    }
}

/// Performs the operation on one remote member.
async fn request_member(
    peer: SocketAddr,
    action: KeyAction,
    key: String,
    published: &PublishedPool,
) -> Result<KeyringResponse, GossipError> {
    let call = async {
        let failed = |cause| GossipError::Exchange { peer, cause };
        let mut stream = TcpStream::connect(peer).await.map_err(failed)?;
        exchange::write(&mut stream, peer, &[HELLO], published).await?;
        let greeting = exchange::read(&mut stream, peer, published).await?;
        let nonce = greeting.strip_prefix(&[GREETING]);
        let nonce = nonce.and_then(|nonce| nonce.try_into().ok());
        let ask = KeyringRequest {
            nonce: nonce.ok_or_else(|| malformed(peer))?,
            action,
            key,
        };
        exchange::write(&mut stream, peer, &framed(ASK, &ask), published).await?;
        let answer = exchange::read(&mut stream, peer, published).await?;
        let answer = answer.strip_prefix(&[ANSWER]);
        let answer = answer.and_then(|body| postcard::from_bytes(body).ok());
        answer.ok_or_else(|| malformed(peer))
    };
    let timeout = std::io::Error::new(std::io::ErrorKind::TimedOut, "no response within 5 s");
    tokio::time::timeout(RESPONSE_TIMEOUT, call)
        .await
        .unwrap_or(Err(GossipError::Exchange {
            peer,
            cause: timeout,
        }))
}

/// Serves a connection that began with [`HELLO`].
pub(super) async fn serve(
    stream: &mut TcpStream,
    peer: SocketAddr,
    published: &Arc<PublishedPool>,
) -> Result<(), GossipError> {
    let mut nonce = [0u8; NONCE_BYTES];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| GossipError::Key {
        reason: "the system's random number generator failed".to_owned(),
    })?;
    let mut greeting = vec![GREETING];
    greeting.extend_from_slice(&nonce);
    exchange::write(stream, peer, &greeting, published).await?;
    let calls = exchange::read_sealed(stream, peer, published).await?;
    let calls = calls.strip_prefix(&[ASK]);
    let calls: KeyringRequest = calls
        .and_then(|body| postcard::from_bytes(body).ok())
        .filter(|ask: &KeyringRequest| ask.nonce == nonce)
        .ok_or_else(|| malformed(peer))?;
    if calls.action != KeyAction::List {
        tracing::info!(peer.addr = %peer, action = ?calls.action, "gossip keys changed by a remote request");
    }
    let answer = apply_key_action(published, calls.action, calls.key).await?;
    exchange::write(stream, peer, &framed(ANSWER, &answer), published).await
}

fn framed(kind: u8, value: &impl Serialize) -> Vec<u8> {
    let body = postcard::to_stdvec(value).expect("plain data always encodes");
    [&[kind], &body[..]].concat()
}

/// Performs the operation on this node. If it is rejected, the keyring is unchanged and the response contains the
/// error.
async fn apply_key_action(
    published: &Arc<PublishedPool>,
    action: KeyAction,
    key: String,
) -> Result<KeyringResponse, GossipError> {
    let published = Arc::clone(published);
    let done = tokio::task::spawn_blocking(move || {
        let outcome = published.change_ring(|ring| match action {
            KeyAction::List => Ok(()),
            KeyAction::Install => ring.install(KeyringKey::parse(&key)?),
            KeyAction::Use => ring.use_key(&KeyringKey::parse(&key)?),
            KeyAction::Remove => ring.remove(&KeyringKey::parse(&key)?),
        });
        let framer = published.framer.load();
        let keys = framer.ring().map_or(&[][..], GossipKeyring::list);
        KeyringResponse {
            error: outcome.err().map(|e| with_cause(&e)).unwrap_or_default(),
            keys: keys.iter().map(|key| key.reveal().to_owned()).collect(),
        }
    });
    done.await.map_err(|_| GossipError::Stopped)
}

impl PublishedPool {
    /// Updates the keyring atomically. The new keyring is written to disk before it takes effect.
    pub(super) fn change_ring(
        &self,
        change: impl FnOnce(&mut GossipKeyring) -> Result<(), GossipError>,
    ) -> Result<(), GossipError> {
        let _guard = self
            .ring_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut framer = FrameCipher::clone(&self.framer.load());
        let before = framer.ring().ok_or_else(no_ring)?;
        let mut ring = before.clone();
        change(&mut ring)?;
        if ring == *before {
            return Ok(());
        }
        if let Some(file) = &self.ring_file {
            file.save(&ring)?;
        }
        framer.set_ring(Some(ring));
        self.framer.store(Arc::new(framer));
        Ok(())
    }
}
