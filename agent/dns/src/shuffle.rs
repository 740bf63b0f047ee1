//! Shuffles and deduplicates the instances in a response, and parses their addresses.
//!
//! The work is done lazily, only for the instances that the response includes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rand::RngExt as _;

use super::lookup::WeightedInstance;

/// A registered address as a string, along with the parsed IP address unless it is a host name.
#[derive(Clone, Copy)]
pub(crate) struct RegisteredAddress<'s> {
    pub(crate) text: &'s str,
    pub(crate) ip: Option<IpAddr>,
}

impl<'s> RegisteredAddress<'s> {
    pub(crate) fn of(text: &'s str) -> Self {
        Self {
            text,
            ip: text.parse().ok(),
        }
    }
}

/// Iterates over instances in the given or in random order. It shuffles lazily: taking three instances needs three
/// random numbers.
pub(crate) struct InstanceOrder<'a, 'd, R> {
    all: Vec<WeightedInstance<'a>>,
    taken: usize,
    shuffle_rng: Option<&'d mut R>,
}

impl<'a, 'd, R: rand::Rng> InstanceOrder<'a, 'd, R> {
    pub(crate) fn new(all: Vec<WeightedInstance<'a>>, rng: Option<&'d mut R>) -> Self {
        Self {
            all,
            taken: 0,
            shuffle_rng: rng,
        }
    }

    pub(crate) fn shuffled(all: Vec<WeightedInstance<'a>>, rng: &'d mut R) -> Self {
        Self::new(all, Some(rng))
    }
}

/// Number of permutations of five instances (5!). It is a multiple of the number of permutations of any smaller set.
pub(crate) const ORDERS: usize = 120;

/// Applies the permutation with index `order`, which must be less than [`ORDERS`], and returns the number of possible
/// permutations. Returns `None` without reordering if there are more than five instances.
pub(crate) fn arrange<T>(all: &mut [T], mut order: usize) -> Option<usize> {
    if all.len() > 5 {
        return None;
    }
    for at in 0..all.len() {
        let choices = all.len() - at;
        all.swap(at, at + order % choices);
        order /= choices;
    }
    Some((1..=all.len()).product())
}

impl<'a, R: rand::Rng> Iterator for InstanceOrder<'a, '_, R> {
    type Item = WeightedInstance<'a>;

    fn next(&mut self) -> Option<WeightedInstance<'a>> {
        let at = self.taken;
        if at >= self.all.len() {
            return None;
        }
        if let Some(rng) = &mut self.shuffle_rng {
            let chosen = rng.random_range(at..self.all.len());
            self.all.swap(at, chosen);
        }
        self.taken += 1;
        Some(self.all[at])
    }
}

/// Set of values that a response already contains. Stores the original strings, because comparing DNS names label by
/// label is slow.
pub(crate) struct SeenValues<T> {
    few: Vec<T>,
    many: BTreeSet<T>,
}

/// Up to this size, searching a list is faster than building a tree.
const LINEAR_SEARCH_MAX: usize = 16;

impl<T> Default for SeenValues<T> {
    fn default() -> Self {
        Self {
            few: Vec::new(),
            many: BTreeSet::new(),
        }
    }
}

impl<T: Ord + Copy> SeenValues<T> {
    /// Adds a value; returns false if it was already in the set.
    pub(crate) fn insert(&mut self, one: T) -> bool {
        if self.few.contains(&one) {
            return false;
        }
        if self.few.len() < LINEAR_SEARCH_MAX {
            self.few.push(one);
            return true;
        }
        self.many.insert(one)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;
    use weft_proto::v1::{Node, Service};

    use super::*;

    /// Returns the ports of `count` instances, shuffled if `seed` is set.
    fn ports(count: u16, seed: Option<u64>) -> Vec<u16> {
        let node = Arc::new(Node::default());
        let service = Arc::new(Service::default());
        let all = (0..count).map(|port| WeightedInstance {
            node: &node,
            service: &service,
            weight: 1,
            port,
            origin: None,
        });
        let mut rng = seed.map(SmallRng::seed_from_u64);
        let order = InstanceOrder::new(all.collect(), rng.as_mut());
        order.map(|one| one.port).collect()
    }

    #[test]
    fn order_is_preserved_without_rng() {
        assert_eq!(ports(5, None), [0, 1, 2, 3, 4]);
        assert_eq!(ports(0, Some(1)), [0_u16; 0]);
    }

    #[test]
    fn shuffle_yields_each_instance_once_with_uniform_first_pick() {
        let mut first = BTreeMap::new();
        for seed in 0..4_000 {
            let mut order = ports(4, Some(seed));
            *first.entry(order[0]).or_insert(0) += 1;
            order.sort_unstable();
            assert_eq!(order, [0, 1, 2, 3]);
        }
        assert!(
            first.len() == 4 && first.values().all(|times| (850..1_150).contains(times)),
            "{first:?}"
        );
    }

    #[test]
    fn small_and_large_sets_detect_duplicates() {
        let mut seen = SeenValues::default();
        for round in [true, false] {
            for n in 0..3 * LINEAR_SEARCH_MAX {
                assert_eq!(seen.insert(n), round, "{n}");
            }
        }
    }
}
