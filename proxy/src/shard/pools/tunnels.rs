//! Pool of open tunnels.
//!
//! Owns: which tunnel a new stream may share, and that concurrent connections wait for a single handshake.
//! Never: connects. A tunnel is shared only for the same identity, target and endpoint: the whole key is compared.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::balance::{Endpoint, EndpointKey};
use crate::config::UpstreamTarget;
use crate::shard::seconds;
use crate::tunnel::Tunnel;
use crate::wire::ResetReason;

/// Identifies tunnels that may be shared.
#[derive(Clone, Debug)]
pub(in crate::shard) struct TunnelKey {
    /// Represents both the identity and the target: it is created for one leaf certificate, one set of roots and the
    /// accepted SPIFFE ids. Compared by address.
    pub(in crate::shard) client: Arc<ClientConfig>,
    pub(in crate::shard) endpoint: EndpointKey,
    /// Named port that is called; `None`: the default port.
    pub(in crate::shard) port: Option<Arc<str>>,
    /// Keeps the idle connections from before a pod joined the mesh out of use.
    pub(in crate::shard) is_plaintext: bool,
}

impl PartialEq for TunnelKey {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.client, &other.client)
            && self.endpoint == other.endpoint
            && self.port == other.port
            && self.is_plaintext == other.is_plaintext
    }
}

impl Eq for TunnelKey {}

impl TunnelKey {
    /// The key of an endpoint of `target`.
    pub(in crate::shard) fn new(target: &UpstreamTarget, endpoint: &Endpoint) -> Self {
        Self {
            client: target.client.clone(),
            endpoint: endpoint.key(),
            port: target.port.clone(),
            is_plaintext: endpoint.is_plaintext,
        }
    }

    /// The key of the endpoint that stands for all undeclared ports of a pod.
    fn without_port(&self) -> Self {
        let mut key = self.clone();
        key.endpoint.address.set_port(0);
        key
    }
}

impl std::hash::Hash for TunnelKey {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.client).hash(state);
        self.endpoint.hash(state);
        self.port.hash(state);
    }
}

/// Tunnels of one key.
struct PooledTunnels {
    tunnels: Vec<Tunnel>,
    /// Whether the last peer did not support tunnels. Connections do not wait for each other's handshake then.
    is_plain: bool,
    turn: Arc<Semaphore>,
}

/// Tunnels of a shard.
#[derive(Default)]
pub(in crate::shard) struct TunnelPool {
    by_key: HashMap<TunnelKey, PooledTunnels>,
}

impl TunnelPool {
    /// A tunnel that accepts another stream.
    pub(in crate::shard) fn get(&self, key: &TunnelKey) -> Option<Tunnel> {
        let entry = self.by_key.get(key)?;
        entry.tunnels.iter().find(|t| t.has_room()).cloned()
    }

    pub(in crate::shard) fn is_plain(&self, key: &TunnelKey) -> bool {
        self.by_key.get(key).is_some_and(|entry| entry.is_plain)
    }

    /// Semaphore for the handshake, so that waiting connections can share its tunnel; `None`: the peer does not support
    /// tunnels, and each connection needs a handshake of its own.
    pub(in crate::shard) fn handshake_semaphore(
        &mut self,
        key: &TunnelKey,
    ) -> Option<Arc<Semaphore>> {
        let entry = self.place(key);
        (!entry.is_plain).then(|| entry.turn.clone())
    }

    /// Stores the result of a handshake; `tunnel`: `None` if the peer does not support tunnels.
    pub(in crate::shard) fn store_result(
        &mut self,
        key: &TunnelKey,
        tunnel: Option<Tunnel>,
        turn: Option<OwnedSemaphorePermit>,
    ) {
        // The entry may have been removed in the meantime; the next sweep drains tunnels of older configurations.
        let entry = self.place(key);
        entry.is_plain = tunnel.is_none();
        entry.tunnels.extend(tunnel);
        drop(turn);
    }

    fn place(&mut self, key: &TunnelKey) -> &mut PooledTunnels {
        self.by_key
            .entry(key.clone())
            .or_insert_with(|| PooledTunnels {
                tunnels: Vec::new(),
                is_plain: false,
                turn: Arc::new(Semaphore::new(1)),
            })
    }

    /// Drains tunnels that are not in the current configuration, and removes those that have ended. Returns the others.
    /// `outage_timeout`: `None` for keys that the configuration lacks.
    pub(in crate::shard) fn sweep(
        &mut self,
        outage_timeout: impl Fn(&TunnelKey) -> Option<Duration>,
    ) -> Vec<Tunnel> {
        let mut live = Vec::new();
        self.by_key.retain(|key, entry| {
            entry.tunnels.retain(|tunnel| tunnel.ended().is_none());
            // A tunnel to an undeclared port is kept only while it is used, because there may be one for each number.
            let is_used = || entry.tunnels.iter().any(|tunnel| tunnel.streams() > 0);
            let current = outage_timeout(key)
                .or_else(|| outage_timeout(&key.without_port()).filter(|_| is_used()));
            for tunnel in &entry.tunnels {
                match current {
                    Some(timeout) => tunnel.set_outage_timeout(seconds(timeout)),
                    None => tunnel.drain(ResetReason::Drained),
                }
            }
            live.extend(entry.tunnels.iter().cloned());
            current.is_some() || !entry.tunnels.is_empty()
        });
        live
    }

    pub(in crate::shard) fn tunnels(&self) -> impl Iterator<Item = &Tunnel> {
        self.by_key.values().flat_map(|entry| &entry.tunnels)
    }
}
