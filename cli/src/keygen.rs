//! `weft keygen`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::json;

use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs};

/// Length of a key in bytes, for AES-256.
const KEY_BYTES: usize = 32;

/// Create a gossip encryption key
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft keygen\n  weft agent -encrypt=\"$(weft keygen)\" -data-dir=/var/lib/weft"
)]
pub struct KeygenArgs {
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: KeygenArgs) -> CliResult {
    let key = random_key()?;
    output::print_result(args.format.output, &key, json!({"key": key}))
}

/// Generates a random base64-encoded key for gossip encryption or sealing.
pub(crate) fn random_key() -> Result<String, CliFailure> {
    let mut key = [0_u8; KEY_BYTES];
    SysRng.try_fill_bytes(&mut key).map_err(|error| {
        CliFailure::new(
            CliExit::Negative,
            format!("cannot read random numbers from the system: {error}"),
        )
    })?;
    Ok(STANDARD.encode(key))
}
