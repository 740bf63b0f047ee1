//! Replays the inputs found by the fuzz targets in `fuzz/`.

#[path = "../../fuzz/checks/cli.rs"]
pub mod checks;
#[path = "../../fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn replay_command_line_fuzz_corpus() {
    replay("command_line", checks::command_line);
}
