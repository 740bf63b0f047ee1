//! Counts bytes as they are transferred, so that metrics include connections and streams that are still open.
//!
//! The counters are not tied to services here. The shard's recorder collects them.

use std::cell::Cell;
use std::rc::Rc;

/// Bytes received from callers and bytes sent to callers since the last collection.
pub(crate) type UncollectedBytes = Rc<Cell<(u64, u64)>>;

/// Handle for counting the bytes of a connection or request. The default value is a no-op.
#[derive(Clone, Debug, Default)]
pub struct ByteCounter {
    /// Outbound and inbound totals. Traffic between two services on the same node is added to both.
    totals: [Option<UncollectedBytes>; 2],
    /// True if the local application is the destination of the traffic.
    is_inbound: bool,
}

impl ByteCounter {
    pub(crate) const fn new(total: UncollectedBytes, is_inbound: bool) -> Self {
        let totals = if is_inbound {
            [None, Some(total)]
        } else {
            [Some(total), None]
        };
        Self { totals, is_inbound }
    }

    /// Makes this counter also add to the destination service's totals, taken from `inbound`.
    pub(crate) fn set_inbound(&mut self, inbound: Self) {
        [_, self.totals[1]] = inbound.totals;
    }

    /// Adds `request` bytes received from the caller and `response` bytes sent to the caller.
    pub(crate) fn add(&self, request: u64, response: u64) {
        for total in self.totals.iter().flatten() {
            total.update(|(from, to)| (from + request, to + response));
        }
    }

    /// Adds the bytes `sent` and `received` by the local application.
    pub(crate) fn add_local(&self, sent: u64, received: u64) {
        if self.is_inbound {
            self.add(received, sent)
        } else {
            self.add(sent, received)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_counted_from_caller_perspective() {
        let outbound = UncollectedBytes::default();
        let inbound = UncollectedBytes::default();
        let mut caller = ByteCounter::new(outbound.clone(), false);
        let called = ByteCounter::new(inbound.clone(), true);
        called.add_local(3, 5);
        assert_eq!(inbound.take(), (5, 3));
        caller.set_inbound(called);
        caller.add_local(3, 5);
        assert_eq!([outbound.get(), inbound.get()], [(3, 5); 2]);
    }
}
