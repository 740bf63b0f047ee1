//! Mutations that keep the structure of an input. Changes of bytes alone rarely get past the syntax of JSON or the lengths
//! of protobuf, so that the code behind them would hardly run.
//!
//! Owns: the interface to libFuzzer, whose own mutations still get a share of the inputs.

pub mod json;
pub mod protobuf;

use fastrand::Rng;

/// One in so many mutations changes bytes regardless of the structure.
const UNSTRUCTURED_ONE_IN: u8 = 4;
/// Maximum number of bytes that a mutation adds to a single value.
const GROWTH_BYTES_MAX: usize = 64;

/// Changes an input. `None`: it does not have the expected structure.
pub type Mutation = fn(&[u8], &mut Rng) -> Option<Vec<u8>>;
/// Adds a part of the second input to the first. `None`: one of them does not have the expected structure.
pub type Crossover = fn(&[u8], &[u8], &mut Rng) -> Option<Vec<u8>>;

/// Makes a fuzz target use the mutations of the module `json` or `protobuf`.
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

/// Mutates the first `size` bytes of `data`. Returns their new number, which is at most `max`.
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

/// Writes a combination of two inputs to `out`. Returns its size; 0 makes libFuzzer try another mutation.
pub fn cross(crossover: Crossover, one: &[u8], other: &[u8], out: &mut [u8], seed: u32) -> usize {
    match crossover(one, other, &mut Rng::with_seed(seed.into())) {
        Some(crossed) if crossed.len() <= out.len() => {
            out[..crossed.len()].copy_from_slice(&crossed);
            crossed.len()
        }
        _ => 0,
    }
}

/// A single value after a mutation by libFuzzer, which knows what the code has compared it with.
fn mutated_bytes(bytes: &[u8]) -> Vec<u8> {
    let max = bytes.len() + GROWTH_BYTES_MAX;
    let mut data = bytes.to_vec();
    data.resize(max, 0);
    let size = libfuzzer_sys::fuzzer_mutate(&mut data, bytes.len(), max);
    data.truncate(size);
    data
}
