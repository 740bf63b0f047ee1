//! Reserves unique loopback address ranges, so that multiple tests and checkouts can run concurrently.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// A loopback /24 that stays reserved until this value is dropped.
pub(crate) struct LoopbackNet {
    /// The first three octets.
    pub(crate) prefix: String,
    _reservation: TcpListener,
}

impl LoopbackNet {
    /// Reserves a free /24 by binding port 8299 on its last host address.
    pub(crate) fn reserve() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let first = std::process::id().wrapping_mul(7);
        loop {
            let n = NEXT.fetch_add(1, Ordering::Relaxed);
            assert!(n < 5_000, "no free loopback net");
            let at = first.wrapping_add(n) % (100 * 250);
            let prefix = format!("127.{}.{}", 20 + at / 250, at % 250);
            if let Ok(reservation) = TcpListener::bind(format!("{prefix}.254:8299")) {
                return Self {
                    prefix,
                    _reservation: reservation,
                };
            }
        }
    }
}
