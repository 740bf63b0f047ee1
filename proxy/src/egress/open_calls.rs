//! Tracks the proxy's open connections to hosts outside the mesh, to limit their number and detect forwarding loops.
//!
//! A loop occurs if the packet filter also redirects the proxy's own connections: each outgoing connection then arrives
//! at the proxy again and triggers another. This module does not open connections itself.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of open connections.
const OPEN_MAX: usize = 16_384;
/// Number of hops after which a connection is treated as a loop. A single match can be a coincidence, because
/// redirection may change an application's source port, and containers in separate networks may share an address.
const LOOP_HOPS: u8 = 4;

/// Source and destination address. Both are needed, because the kernel can use the same source port for connections to
/// different destinations.
type ConnectionKey = (SocketAddr, SocketAddr);

/// Open egress connections of all shards. Each connection is mapped to the number of times it appears to have passed
/// through the proxy.
#[derive(Debug, Default)]
pub struct OpenOutsideCalls(Mutex<HashMap<ConnectionKey, u8>>);

/// Removes a connection from [`OpenOutsideCalls`] when dropped.
#[derive(Debug)]
pub(crate) struct OpenOutsideCall {
    all: Arc<OpenOutsideCalls>,
    key: ConnectionKey,
}

impl OpenOutsideCalls {
    /// Returns `true` if this captured connection appears to have looped through the proxy at least `LOOP_HOPS` times.
    pub(crate) fn is_loop(&self, caller: Option<SocketAddr>, to: SocketAddr) -> bool {
        self.hops(caller, to) >= LOOP_HOPS
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.lock().len() >= OPEN_MAX
    }

    /// Records the connection that the proxy has opened from `own` for `caller`.
    pub(crate) fn insert(
        self: &Arc<Self>,
        caller: Option<SocketAddr>,
        own: SocketAddr,
        to: SocketAddr,
    ) -> OpenOutsideCall {
        let key = (own, to);
        let hops = self.hops(caller, to).saturating_add(1);
        self.0.lock().insert(key, hops);
        OpenOutsideCall {
            all: self.clone(),
            key,
        }
    }

    fn hops(&self, caller: Option<SocketAddr>, to: SocketAddr) -> u8 {
        caller
            .and_then(|caller| self.0.lock().get(&(caller, to)).copied())
            .unwrap_or_default()
    }
}

impl Drop for OpenOutsideCall {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a connection to each of `ports`, each using the source port of the proxy's previous outgoing
    /// connection. Returns the number of connections allowed before a loop is detected.
    fn passed_calls(calls: &Arc<OpenOutsideCalls>, ports: &[u16]) -> usize {
        let source = |port| SocketAddr::from(([172, 18, 0, 3], port));
        let open = ports.iter().zip(40_000..).map_while(|(port, from)| {
            let caller = Some(source(from));
            let to = ([192, 0, 2, 2], *port).into();
            (!calls.is_loop(caller, to)).then(|| calls.insert(caller, source(from + 1), to))
        });
        // Collect the guards, so that all connections remain open until the end.
        Vec::from_iter(open).len()
    }

    #[test]
    fn coincidental_source_port_match_is_not_treated_as_loop() {
        let ports = [80, 443, 80, 443, 443, 80, 80];
        assert_eq!(passed_calls(&Arc::default(), &ports), ports.len());
    }

    #[test]
    fn forwarding_loop_is_stopped_and_entries_are_removed() {
        let calls = Arc::default();
        assert_eq!(passed_calls(&calls, &[443; 100]), usize::from(LOOP_HOPS));
        assert!(calls.0.lock().is_empty());
    }
}
