//! Fault cases for the agent checks.

use serde_json::json;

use super::{Fault, at, counted, set_gauge};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["agent.answers"], |facts| {
        for answer in facts.responses.values_mut() {
            *answer = Err("connection refused".into());
        }
    }),
    (&["agent.permissions"], |facts| {
        let refusal = "the agent returned 403: Permission denied: …".to_owned();
        facts.responses.insert(paths::KEYRING.into(), Err(refusal));
    }),
    (&["agent.version"], |facts| {
        at(facts, paths::SELF)["Member"]["Tags"]["build"] = "1.22.0:weft-0.0.1".into();
    }),
    (&["agent.exposed"], |facts| {
        at(facts, paths::SELF)["DebugConfig"]["Exposed"] = json!(["the HTTP API is open"]);
    }),
    (&["agent.duplicate_keys"], |facts| {
        at(facts, paths::SELF)["DuplicateConfigKeys"] = json!(["a.hcl:2: key is set twice"]);
    }),
    (&["agent.secrets"], |facts| {
        set_gauge(facts, "weft_agent_clear_text_secrets", 2);
    }),
    (&["agent.in_sync"], |facts| {
        set_gauge(facts, "weft_agent_out_of_sync", 2)
    }),
    (&["agent.lost_registrations"], |facts| {
        set_gauge(facts, "weft_agent_held_entries", 2);
    }),
    (&["agent.checks"], |facts| {
        at(facts, paths::CHECKS)["web"]["Status"] = "critical".into();
        super::repeat(facts, paths::HISTORY, paths::LATER_HISTORY);
        super::repeat(facts, paths::CHECKS, paths::LATER_CHECKS);
    }),
    (&["agent.address"], |facts| {
        at(facts, paths::HISTORY)["Addresses"] =
            json!({"Lost": ["10.0.0.21"], "Present": ["10.0.0.121"]});
    }),
    (&["agent.responsive"], |facts| {
        counted(
            facts,
            "weft_process_signs_of_life_missed_total",
            json!({}),
            1,
        );
    }),
    (&["agent.memory"], |facts| {
        at(facts, paths::HOST)["Memory"]["available"] = 4.into();
    }),
    (&["agent.disk"], |facts| {
        at(facts, paths::HOST)["Disk"]["free"] = 4.into();
    }),
    (&["agent.inodes"], |facts| {
        at(facts, paths::HOST)["Disk"]["inodesFree"] = 4.into();
    }),
    (&["agent.files"], |facts| {
        set_gauge(facts, "process_open_fds", 1_000);
    }),
    (&["agent.connections"], |facts| {
        let labels = json!({"bound": "limits.http_max_conns"});
        counted(facts, "weft_http_connections_refused_total", labels, 3);
    }),
    (&["agent.blocking_queries"], |facts| {
        set_gauge(facts, "weft_http_blocking_queries", 16_000);
    }),
    (&["agent.rate_limits"], |facts| {
        let labels = json!({"limit": "limits.source_limits", "mode": "permissive"});
        counted(facts, "weft_http_rate_limited_total", labels, 3);
    }),
    (&["agent.waiting_checks"], |facts| {
        set_gauge(facts, "weft_agent_checks_waiting", 40);
    }),
    (&["agent.watches"], |facts| {
        for (outcome, count) in [("ok", 4), ("failed", 6)] {
            let labels = json!({"handler": "script", "outcome": outcome});
            counted(facts, "weft_watch_handler_runs_total", labels, count);
        }
    }),
    (&["agent.telemetry"], |facts| {
        let labels = json!({"form": "statsd", "outcome": "failed"});
        counted(facts, "weft_telemetry_pushes_total", labels, 6);
    }),
    (&["agent.loopback_services"], |facts| {
        at(facts, paths::SERVICES)["api"] = json!({"ID": "api", "Address": "127.0.0.1"});
    }),
];
