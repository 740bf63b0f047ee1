//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../../tests/fuzz/checks/config.rs"]
pub mod checks;
#[path = "../../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn replay_hcl_fuzz_corpus() {
    replay("hcl", checks::hcl);
}

#[test]
fn replay_agent_config_fuzz_corpus() {
    replay("agent_config", checks::agent_config);
}

#[test]
fn replay_definition_fuzz_corpus() {
    replay("definition", checks::definition);
}

#[test]
fn replay_acl_rules_fuzz_corpus() {
    replay("acl_rules", checks::acl_rules);
}

#[test]
fn replay_retry_join_fuzz_corpus() {
    replay("retry_join", checks::retry_join);
}

#[test]
fn replay_address_template_fuzz_corpus() {
    replay("address_template", checks::address_template);
}
