//! The weft binary: parses the arguments and starts the agent or a command.
#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod cli;

use std::process::ExitCode;

/// mimalloc is faster than the system allocator for the many short-lived buffers used by the log and the API. Huge
/// pages are disabled, because an idle server uses little of each page and they increased its memory usage sixfold.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Git commit of this build, or an empty string if unknown.
const REVISION: &str = env!("WEFT_REVISION");

fn main() -> ExitCode {
    weft_base::platform::run_main(run)
}

fn run() -> ExitCode {
    match cli::main(std::env::args_os()) {
        cli::Invocation::RunAgent(start) => {
            weft_agent::run(start.config, start.local_registration, start.load, REVISION)
        }
        cli::Invocation::Finished(code) => code,
    }
}
