//! The order in which servers are tried.
//!
//! The list is shuffled to spread agents across the servers, and a server that fails is moved to the end. This module
//! does not open connections or read the clock.
//!
//! See "Consul Architecture" in the Consul docs: a client picks a server at random and keeps using it.

use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::config::ServerAddress;

/// The known servers, in the order in which they are tried.
#[derive(Debug)]
pub(crate) struct ServerOrder {
    order: Vec<ServerAddress>,
    rng: SmallRng,
}

impl ServerOrder {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            order: Vec::new(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Replaces the usable servers and returns the removed servers. Existing servers keep their order, and new servers
    /// are inserted at random positions.
    pub(crate) fn set(&mut self, now: &[ServerAddress]) -> Vec<ServerAddress> {
        let (stay, gone) = std::mem::take(&mut self.order)
            .into_iter()
            .partition(|server| now.contains(server));
        self.order = stay;
        for server in now {
            if !self.order.contains(server) {
                let at = self.rng.random_range(0..=self.order.len());
                self.order.insert(at, server.clone());
            }
        }
        gone
    }

    /// Returns the servers in the order in which they are tried.
    pub(crate) fn order(&self) -> &[ServerAddress] {
        &self.order
    }

    /// Moves the `preferred` servers to the front, preserving the relative order within both groups.
    pub(crate) fn prefer(&mut self, preferred: &[ServerAddress]) {
        let others = self.order.extract_if(.., |one| !preferred.contains(one));
        let others: Vec<_> = others.collect();
        self.order.extend(others);
    }

    /// Moves a server that did not respond to the end.
    pub(crate) fn move_to_end(&mut self, address: &str) {
        if let Some(at) = self.order.iter().position(|one| one.address == address) {
            let server = self.order.remove(at);
            self.order.push(server);
        }
    }

    /// Returns the servers in random order, so that each server is equally likely to be first.
    pub(crate) fn shuffled(&mut self) -> Vec<ServerAddress> {
        let mut order = self.order.clone();
        order.shuffle(&mut self.rng);
        order
    }

    /// Moves a server that responds to the front.
    pub(crate) fn move_to_front(&mut self, address: &str) {
        if let Some(at) = self.order.iter().position(|one| one.address == address) {
            self.order[..=at].rotate_right(1);
        }
    }

    /// Returns a random duration between zero and `most`.
    pub(crate) fn jitter(&mut self, most: std::time::Duration) -> std::time::Duration {
        most.mul_f64(self.rng.random_range(0.0..1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(names: &[&str]) -> Vec<ServerAddress> {
        let one = |name: &&str| ServerAddress {
            address: format!("{name}:8300"),
            name: (*name).to_owned(),
        };
        names.iter().map(one).collect()
    }

    fn names(servers: &ServerOrder) -> String {
        servers
            .order()
            .iter()
            .map(|one| one.name.as_str())
            .collect()
    }

    #[test]
    fn failed_server_moves_to_end_without_reordering_other_servers() {
        let mut list = ServerOrder::new(1);
        assert_eq!(list.set(&servers(&["a", "b", "c"])), []);
        let first = list.order()[0].clone();
        list.move_to_end(&first.address);
        assert_eq!(list.order()[2], first);
        let before = names(&list);
        let gone = list.set(&servers(&["a", "b", "c", "d"]));
        assert_eq!(gone, []);
        assert_eq!(names(&list).replace('d', ""), before);
        let gone = list.set(&servers(&["b", "d"]));
        assert_eq!(gone.len(), 2);
        list.move_to_front("d:8300");
        assert_eq!(names(&list), "db");
        list.move_to_end("unknown:8300");
        assert_eq!(names(&list), "db");
    }

    #[test]
    fn agents_are_distributed_evenly_across_servers() {
        let mut first = std::collections::BTreeMap::new();
        for seed in 0..300 {
            let mut list = ServerOrder::new(seed);
            list.set(&servers(&["a", "b", "c"]));
            *first.entry(list.order()[0].name.clone()).or_insert(0) += 1;
        }
        assert!(
            first.values().all(|count| (70..130).contains(count)),
            "{first:?}"
        );
    }
}
