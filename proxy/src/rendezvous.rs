//! Weighted rendezvous hashing, which maps a hash value to one of several options without shared state.
//!
//! The option with the smallest distance to the hash value is selected. If an option is removed or its weight is
//! reduced, only the keys mapped to that option move.
//!
//! The distance function must never change: all proxies have to agree on it, and changing it would remap every client.
//!
//! See Thaler and Ravishankar, "Using Name-Based Mappings to Increase Hit Rates", and Steele, Lea and Flood,
//! "SplitMix".

/// Returns the distance between the hash value `number` and the option `id`. The distance is infinite if `weight` is 0.
pub(crate) fn distance(number: u64, id: u64, weight: u32) -> f64 {
    if weight == 0 {
        return f64::INFINITY;
    }
    let mixed = mix(number ^ mix(id));
    // Map the hash to the range (0, 1].
    let chance = ((mixed >> 11) + 1) as f64 / (1_u64 << 53) as f64;
    -chance.ln() / f64::from(weight)
}

/// Mixes the bits of `number`, so that similar inputs produce uniformly distributed outputs.
const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
