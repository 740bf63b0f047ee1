//! The proxy's open connections to hosts outside the mesh.
//!
//! Owns: their limit, and finding a loop. If the packet filter also redirects the proxy's own connections, each of them
//! arrives at the proxy again, and would cause the next.
//! Never: opens a connection.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of open connections.
const OPEN_MAX: usize = 16_384;
/// Number of hops at which a call counts as a loop. One match can be chance: a redirection may change an application's
/// source port, and containers in separate networks may have the same address.
const LOOP_HOPS: u8 = 4;

/// Source and destination. The kernel uses one source port for connections to several destinations.
type ConnectionKey = (SocketAddr, SocketAddr);

/// The connections of all shards, each with the number of times that its call seems to have passed the proxy.
#[derive(Debug, Default)]
pub struct OpenOutsideCalls(Mutex<HashMap<ConnectionKey, u8>>);

/// Removes a connection from [`OpenOutsideCalls`] when dropped.
#[derive(Debug)]
pub(crate) struct OpenOutsideCall {
    all: Arc<OpenOutsideCalls>,
    key: ConnectionKey,
}

impl OpenOutsideCalls {
    /// Whether the proxy itself has opened this captured connection, several times in a row.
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

    /// Passes calls to these ports, each from the source port of the proxy's last connection. Returns how many passed.
    fn passed_calls(calls: &Arc<OpenOutsideCalls>, ports: &[u16]) -> usize {
        let source = |port| SocketAddr::from(([172, 18, 0, 3], port));
        let open = ports.iter().zip(40_000..).map_while(|(port, from)| {
            let caller = Some(source(from));
            let to = ([192, 0, 2, 2], *port).into();
            (!calls.is_loop(caller, to)).then(|| calls.insert(caller, source(from + 1), to))
        });
        // The connections stay open until all calls are made.
        Vec::from_iter(open).len()
    }

    #[test]
    fn an_application_may_have_a_source_port_of_the_proxy() {
        let ports = [80, 443, 80, 443, 443, 80, 80];
        assert_eq!(passed_calls(&Arc::default(), &ports), ports.len());
    }

    #[test]
    fn a_loop_ends_and_leaves_nothing_behind() {
        let calls = Arc::default();
        assert_eq!(passed_calls(&calls, &[443; 100]), usize::from(LOOP_HOPS));
        assert!(calls.0.lock().is_empty());
    }
}
