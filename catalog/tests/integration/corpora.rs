//! Replays the corpora of the fuzz targets in `tests/fuzz/`.

#[path = "../../../tests/fuzz/checks/catalog.rs"]
pub mod checks;
#[path = "../../../tests/fuzz/checks/replay.rs"]
pub mod replay;
#[path = "../../../tests/fuzz/checks/states.rs"]
pub mod states;
#[path = "../../../tests/fuzz/checks/view_pair.rs"]
pub mod view_pair;
#[path = "../../../tests/fuzz/checks/views.rs"]
pub mod views;

use replay::replay;

#[test]
fn filter_fuzz_corpus_passes() {
    replay("filter", checks::filter);
}

#[test]
fn config_entry_fuzz_corpus_passes() {
    replay("config_entry", checks::config_entry);
}

#[test]
fn transaction_fuzz_corpus_passes() {
    replay("transaction", checks::transaction);
}

#[test]
fn command_fuzz_corpus_passes() {
    replay("commands", checks::commands);
}

#[test]
fn snapshot_fuzz_corpus_passes() {
    replay("snapshot", checks::snapshot);
}

#[test]
fn view_fuzz_corpus_passes() {
    replay("views", views::views);
}
