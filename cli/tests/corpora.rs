//! Replays the inputs found by the fuzz targets in `tests/fuzz/`.

#[path = "../../tests/fuzz/checks/cli.rs"]
pub mod checks;
#[path = "../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn replay_command_line_fuzz_corpus() {
    replay("command_line", checks::command_line);
}
