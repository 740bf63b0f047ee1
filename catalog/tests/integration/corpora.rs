//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../../fuzz/checks/catalog.rs"]
pub mod checks;
#[path = "../../../fuzz/checks/replay.rs"]
pub mod replay;
#[path = "../../../fuzz/checks/states.rs"]
pub mod states;
#[path = "../../../fuzz/checks/view_pair.rs"]
pub mod view_pair;
#[path = "../../../fuzz/checks/views.rs"]
pub mod views;

use replay::replay;

#[test]
fn filters() {
    replay("filter", checks::filter);
}

#[test]
fn config_entries() {
    replay("config_entry", checks::config_entry);
}

#[test]
fn transactions() {
    replay("transaction", checks::transaction);
}

#[test]
fn commands() {
    replay("commands", checks::commands);
}

#[test]
fn snapshots() {
    replay("snapshot", checks::snapshot);
}

#[test]
fn views() {
    replay("views", views::views);
}
