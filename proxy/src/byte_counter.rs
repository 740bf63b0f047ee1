//! Counts bytes while they flow, so that the metrics have those of open connections and streams.
//!
//! Owns: the numbers that connections add to. Never: knows services; the shard's recorder collects the numbers.

use std::cell::Cell;
use std::rc::Rc;

/// Bytes from callers and bytes to them, since they were last collected.
pub(crate) type UncollectedBytes = Rc<Cell<(u64, u64)>>;

/// Where a connection or a request adds its bytes. The default counts nothing.
#[derive(Clone, Debug, Default)]
pub struct ByteCounter {
    /// A call between two services of one node counts for both.
    totals: [Option<UncollectedBytes>; 2],
    /// Whether the local application is the called one.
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

    /// Also counts for the called service, which `inbound` belongs to.
    pub(crate) fn set_inbound(&mut self, inbound: Self) {
        [_, self.totals[1]] = inbound.totals;
    }

    /// Adds bytes from the caller, and bytes to it.
    pub(crate) fn add(&self, request: u64, response: u64) {
        for total in self.totals.iter().flatten() {
            total.update(|(from, to)| (from + request, to + response));
        }
    }

    /// Adds bytes from the local application, and bytes to it.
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
    fn bytes_are_counted_from_the_side_of_the_caller() {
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
