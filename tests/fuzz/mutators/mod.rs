//! Structure-aware mutators for libFuzzer. Byte-level mutations rarely produce valid JSON or protobuf, so they would
//! seldom reach the code behind the parser.
//!
//! A fraction of the inputs is still handled by libFuzzer's built-in mutations.

pub mod json;
pub mod protobuf;

use fastrand::Rng;

/// On average, one in this many mutations uses libFuzzer's byte-level mutator.
const UNSTRUCTURED_ONE_IN: u8 = 4;
/// Maximum number of bytes that a mutation adds to a single value.
const GROWTH_BYTES_MAX: usize = 64;

/// A function that mutates an input. Returns `None` if the input does not have the expected structure.
pub type Mutation = fn(&[u8], &mut Rng) -> Option<Vec<u8>>;
/// A function that merges part of the second input into the first. Returns `None` if either input does not have the
/// expected structure.
pub type Crossover = fn(&[u8], &[u8], &mut Rng) -> Option<Vec<u8>>;

/// Installs the `json` or `protobuf` mutators in a fuzz target.
#[macro_export]
macro_rules! structured {
    ($format:ident) => {
        libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max: usize, seed: u32| {
            $crate::mutators::mutate($crate::mutators::$format::mutate, data, size, max, seed)
        });
        libfuzzer_sys::fuzz_crossover!(|one: &[u8], other: &[u8], out: &mut [u8], seed: u32| {
            $crate::mutators::cross($crate::mutators::$format::cross, one, other, out, seed)
        });
    };
}

/// Mutates the first `size` bytes of `data` in place. Returns the new size, which is at most `max`.
pub fn mutate(mutation: Mutation, data: &mut [u8], size: usize, max: usize, seed: u32) -> usize {
    let mut rng = Rng::with_seed(seed.into());
    if rng.u8(..UNSTRUCTURED_ONE_IN) > 0
        && let Some(mutated) = mutation(&data[..size], &mut rng)
        && (1..=max).contains(&mutated.len())
    {
        data[..mutated.len()].copy_from_slice(&mutated);
        return mutated.len();
    }
    libfuzzer_sys::fuzzer_mutate(data, size, max)
}

/// Writes a combination of two inputs to `out` and returns its size. A size of 0 makes libFuzzer try another mutation.
pub fn cross(crossover: Crossover, one: &[u8], other: &[u8], out: &mut [u8], seed: u32) -> usize {
    match crossover(one, other, &mut Rng::with_seed(seed.into())) {
        Some(crossed) if crossed.len() <= out.len() => {
            out[..crossed.len()].copy_from_slice(&crossed);
            crossed.len()
        }
        _ => 0,
    }
}

/// Mutates a single value with libFuzzer's built-in mutator, which makes use of the comparisons observed in the target.
fn mutated_bytes(bytes: &[u8]) -> Vec<u8> {
    let max = bytes.len() + GROWTH_BYTES_MAX;
    let mut data = bytes.to_vec();
    data.resize(max, 0);
    let size = libfuzzer_sys::fuzzer_mutate(&mut data, bytes.len(), max);
    data.truncate(size);
    data
}
