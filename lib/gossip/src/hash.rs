//! The FNV-1a hash used for digests of datacenter names, events and states.
//!
//! Members compare these digests, so the hash function must not change. It is not cryptographic. Frames are
//! authenticated by the keyring.

/// Computes the 64-bit FNV-1a hash of `bytes`.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
