//! Limits the number of tunnels per shard from one calling service to one destination service. The limit is needed
//! because intentions apply only to streams, so any mesh service can open a tunnel.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use weft_identity::ca::SpiffeId;

/// Maximum number of tunnels from one service to another. Each thread of each calling machine opens a tunnel, so 10,000
/// machines need about 40,000.
const TUNNELS_MAX: usize = 65_536;
/// Per-machine limit, which prevents a single machine from exhausting `TUNNELS_MAX`.
const TUNNELS_PER_MACHINE_MAX: usize = 256;
/// Number of trailing signature bytes used to identify a certificate.
const SIGNATURE_BYTES: usize = 16;

/// The open tunnels of a shard.
#[derive(Default)]
pub(super) struct TunnelLimit(RefCell<BTreeMap<TunnelEnds, TunnelCounts>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TunnelEnds {
    pub(super) caller: SpiffeId,
    /// Id of the called proxy's registration.
    pub(super) service: Arc<str>,
}

#[derive(Default)]
struct TunnelCounts {
    all: usize,
    by_machine: BTreeMap<CallingMachine, usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallingMachine {
    address: Option<IpAddr>,
    signature: Option<[u8; SIGNATURE_BYTES]>,
}

/// Guard that counts a tunnel against the limits until dropped.
pub(super) struct TunnelPermit<'a> {
    limit: &'a TunnelLimit,
    ends: TunnelEnds,
    machine: CallingMachine,
}

impl TunnelLimit {
    /// Acquires a permit for a tunnel. Returns `None` if the total or per-machine limit is reached.
    pub(super) fn try_acquire(
        &self,
        ends: TunnelEnds,
        machine: CallingMachine,
    ) -> Option<TunnelPermit<'_>> {
        let mut open = self.0.borrow_mut();
        let counts = open.entry(ends.clone()).or_default();
        if counts.all >= TUNNELS_MAX
            || counts.by_machine.get(&machine) >= Some(&TUNNELS_PER_MACHINE_MAX)
        {
            return None;
        }
        counts.all += 1;
        *counts.by_machine.entry(machine).or_default() += 1;
        Some(TunnelPermit {
            limit: self,
            ends,
            machine,
        })
    }
}

impl CallingMachine {
    /// Identifies the calling machine. Remote machines share their mesh gateway's address, so they are distinguished by
    /// certificate. Local machines are identified by address only, because one machine can request many certificates.
    pub(super) fn new(
        address: Option<IpAddr>,
        chain: &[CertificateDer<'_>],
        caller: &SpiffeId,
        called: &SpiffeId,
    ) -> Self {
        let is_remote = caller.trust_domain() != called.trust_domain()
            || datacenter(caller) != datacenter(called);
        let leaf = chain.first().filter(|_| is_remote);
        Self {
            address,
            signature: leaf.and_then(|leaf| leaf.last_chunk().copied()),
        }
    }
}

impl Drop for TunnelPermit<'_> {
    fn drop(&mut self) {
        let mut open = self.limit.0.borrow_mut();
        let Some(counts) = open.get_mut(&self.ends) else {
            return;
        };
        counts.all -= 1;
        match counts.by_machine.get_mut(&self.machine) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.by_machine.remove(&self.machine),
        }
        if counts.all == 0 {
            open.remove(&self.ends);
        }
    }
}

fn datacenter(id: &SpiffeId) -> Option<&str> {
    match id {
        SpiffeId::Service { datacenter, .. } | SpiffeId::MeshGateway { datacenter, .. } => {
            Some(datacenter)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Returns how many of 70,000 tunnels from `datacenter` are accepted, given the number of distinct addresses and
    /// certificates.
    fn accepted(datacenter: &str, addresses: u32, certificates: u32) -> usize {
        let id = |datacenter| {
            SpiffeId::parse(&format!("spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/{datacenter}/svc/web")).unwrap()
        };
        let limit = TunnelLimit::default();
        let caller = id(datacenter);
        let called = id("dc1");
        let permits = (0..70_000).filter_map(|number: u32| {
            let address = Some(Ipv4Addr::from(number % addresses).into());
            let chain = [(number % certificates).to_be_bytes().repeat(8).into()];
            let ends = TunnelEnds {
                caller: caller.clone(),
                service: "db".into(),
            };
            limit.try_acquire(ends, CallingMachine::new(address, &chain, &caller, &called))
        });
        let permits: Vec<_> = permits.collect();
        let count = permits.len();
        drop(permits);
        assert!(limit.0.borrow().is_empty());
        count
    }

    #[test]
    fn tunnel_limit_applies_in_total_and_per_machine() {
        assert_eq!(accepted("dc1", 10_000, 10_000), 65_536);
        assert_eq!(accepted("dc1", 1, 10_000), 256);
    }

    #[test]
    fn machines_behind_mesh_gateway_are_limited_separately() {
        assert_eq!(accepted("dc2", 1, 10_000), 65_536);
        assert_eq!(accepted("dc2", 1, 2), 512);
    }
}
