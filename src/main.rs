//! The weft binary: parses the arguments and starts the agent or a command.
#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod cli;

use std::process::ExitCode;

/// mimalloc is faster than the system's allocator for the many short-lived buffers of the log and the API. It runs
/// without huge pages: an idle server touches little of each page, and they made its memory six times as large.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The commit that was built; empty if the build did not know it.
const REVISION: &str = env!("WEFT_REVISION");

fn main() -> ExitCode {
    match cli::main(std::env::args_os()) {
        cli::Invocation::RunAgent(start) => {
            weft_agent::run(start.config, start.local_registration, start.load, REVISION)
        }
        cli::Invocation::Finished(code) => code,
    }
}
