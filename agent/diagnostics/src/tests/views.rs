//! Fault cases for the cached view checks.

use serde_json::json;

use super::{Fault, at, counted, set_gauge};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["views.served"], |facts| {
        set_gauge(facts, "weft_autonomy_seconds", 30)
    }),
    (&["views.current"], |facts| {
        at(facts, paths::VIEWS)[0]["State"] = "stale".into();
    }),
    (&["views.refused"], |facts| {
        at(facts, paths::VIEWS)[0]["Refused"] = "unknown kind".into();
    }),
    (&["views.undamaged"], |facts| {
        counted(facts, "weft_view_damaged_files_total", json!({}), 1);
    }),
    (&["views.limits"], |facts| {
        let labels = json!({"reason": "full"});
        counted(facts, "weft_view_ended_total", labels, 2);
    }),
    (&["views.consistent"], |facts| {
        counted(facts, "weft_view_mismatches_total", json!({}), 1);
    }),
];
