//! Differential tests: runs the same scenarios against Consul and weft and compares the responses.
//!
//! Contains the test cases (`cases/*.case`), the normalizer, the comparison and the list of known differences. Treats
//! both servers as black boxes and does not decide which is correct. Uses only loopback addresses and leaves no
//! processes running.
#![forbid(unsafe_code)]

mod cli;
mod compare;
mod differences;
mod distinct;
mod dns;
mod http;
mod normal;
mod outcome;
mod report;
mod runner;
mod script;
mod side;
mod stopwatch;
#[cfg(test)]
mod tests;

fn main() -> anyhow::Result<std::process::ExitCode> {
    cli::main()
}
