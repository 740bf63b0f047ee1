//! Pool of open tunnels.
//!
//! Streams share a tunnel only if their identity, target and endpoint all match. Concurrent connections wait for a
//! single handshake, which the caller performs.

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
    /// TLS configuration, compared by pointer. It identifies both the caller and the target, because it is built from
    /// one leaf certificate, one set of roots and the accepted SPIFFE ids.
    pub(in crate::shard) client: Arc<ClientConfig>,
    pub(in crate::shard) endpoint: EndpointKey,
    /// Named destination port, or `None` for the default port.
    pub(in crate::shard) port: Option<Arc<str>>,
    /// Part of the key, so that idle plaintext connections are not reused after a pod joins the mesh.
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
    /// Returns the key for an endpoint of `target`.
    pub(in crate::shard) fn new(target: &UpstreamTarget, endpoint: &Endpoint) -> Self {
        Self {
            client: target.client.clone(),
            endpoint: endpoint.key(),
            port: target.port.clone(),
            is_plaintext: endpoint.is_plaintext,
        }
    }

    /// Returns this key with port 0, which represents all undeclared ports of a pod.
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

/// The pooled tunnels for one `TunnelKey`.
struct PooledTunnels {
    tunnels: Vec<Tunnel>,
    /// True if the last handshake showed that the peer does not support tunnels. Handshakes then run concurrently
    /// instead of one at a time.
    is_plain: bool,
    turn: Arc<Semaphore>,
}

/// Tunnels of a shard.
#[derive(Default)]
pub(in crate::shard) struct TunnelPool {
    by_key: HashMap<TunnelKey, PooledTunnels>,
}

impl TunnelPool {
    /// Returns a tunnel with capacity for another stream.
    pub(in crate::shard) fn get(&self, key: &TunnelKey) -> Option<Tunnel> {
        let entry = self.by_key.get(key)?;
        entry.tunnels.iter().find(|t| t.has_room()).cloned()
    }

    pub(in crate::shard) fn is_plain(&self, key: &TunnelKey) -> bool {
        self.by_key.get(key).is_some_and(|entry| entry.is_plain)
    }

    /// Returns the semaphore that serializes handshakes, so that waiting connections can share the resulting tunnel.
    /// Returns `None` if the peer does not support tunnels.
    pub(in crate::shard) fn handshake_semaphore(
        &mut self,
        key: &TunnelKey,
    ) -> Option<Arc<Semaphore>> {
        let entry = self.get_or_insert_entry(key);
        (!entry.is_plain).then(|| entry.turn.clone())
    }

    /// Stores the result of a handshake. `tunnel` is `None` if the peer does not support tunnels.
    pub(in crate::shard) fn store_result(
        &mut self,
        key: &TunnelKey,
        tunnel: Option<Tunnel>,
        turn: Option<OwnedSemaphorePermit>,
    ) {
        // Recreate the entry if it was removed during the handshake. If it is stale, the next sweep drains the tunnel.
        let entry = self.get_or_insert_entry(key);
        entry.is_plain = tunnel.is_none();
        entry.tunnels.extend(tunnel);
        drop(turn);
    }

    fn get_or_insert_entry(&mut self, key: &TunnelKey) -> &mut PooledTunnels {
        self.by_key
            .entry(key.clone())
            .or_insert_with(|| PooledTunnels {
                tunnels: Vec::new(),
                is_plain: false,
                turn: Arc::new(Semaphore::new(1)),
            })
    }

    /// Drains tunnels that are not in the current configuration, removes closed tunnels, and returns the remaining
    /// tunnels. `outage_timeout` must return `None` for keys that are not configured.
    pub(in crate::shard) fn sweep(
        &mut self,
        outage_timeout: impl Fn(&TunnelKey) -> Option<Duration>,
    ) -> Vec<Tunnel> {
        let mut live = Vec::new();
        self.by_key.retain(|key, entry| {
            entry.tunnels.retain(|tunnel| tunnel.ended().is_none());
            // Keep a tunnel to an undeclared port only while it is in use, because there could be one tunnel per port
            // number.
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
