//! Fuzz checks for the parsers in `weft_cli`: Go-style flags, and flag values with their own grammar.

use std::cell::RefCell;

use clap::{Args as _, Command};
use weft_cli::argv::{accept_go_booleans, normalize_flags};
use weft_cli::changes::ChangesArgs;
use weft_cli::explain::ExplainArgs;
use weft_cli::kv::KvArgs;
use weft_cli::lock::LockArgs;
use weft_cli::redirect::RedirectArgs;
use weft_cli::watch::WatchArgs;

/// Maximum size of an error message, excluding the input that it echoes. Some messages include a command's help text.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static COMMAND: RefCell<Command> = RefCell::new(command());
}

/// Checks that flag normalization is idempotent and that error messages have a bounded length. The input contains one
/// argument per line. No command is executed.
pub fn command_line(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let args = std::iter::once("weft").chain(text.split('\n'));
    let argv: Vec<String> = args.map(str::to_owned).collect();
    COMMAND.with_borrow_mut(|command| {
        let normal = normalize_flags(command, argv);
        assert_eq!(normalize_flags(command, normal.clone()), normal);
        if let Err(error) = command.try_get_matches_from_mut(normal) {
            let length = error.to_string().len();
            assert!(length <= MESSAGE_BYTES_MAX + 8 * bytes.len());
        }
    });
}

fn command() -> Command {
    let subcommands = [
        ChangesArgs::augment_args(Command::new("changes")),
        ExplainArgs::augment_args(Command::new("explain")),
        KvArgs::augment_args(Command::new("kv")),
        LockArgs::augment_args(Command::new("lock")),
        RedirectArgs::augment_args(Command::new("redirect")),
        WatchArgs::augment_args(Command::new("watch")),
    ];
    let mut command = accept_go_booleans(Command::new("weft").subcommands(subcommands));
    command.build();
    command
}
