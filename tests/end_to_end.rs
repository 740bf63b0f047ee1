//! The end-to-end tests: real `weft` processes, one module per feature.
//!
//! They are one program, so that `support` is compiled and the libraries are linked only once.
//! `cargo test --test end_to_end sessions::` runs the tests of one module.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod support;

mod acl;
mod acl_login;
mod acl_matrix;
mod acme;
mod bad_input;
mod bad_starts;
mod canary;
mod certificates;
mod chaos;
mod check;
mod checks;
mod cli;
mod client_agents;
mod cloud_join;
mod cluster;
mod clusters_in_namespaces;
mod config_entries;
mod consul_tools;
mod coordinates;
mod copied_data;
mod crashes;
mod cut_off;
mod datacenters;
mod deadlines;
mod disk_full;
mod dns;
mod dns_in_namespaces;
mod dns_malformed;
mod early_signals;
mod envoy;
mod events;
mod formats;
mod garbage;
mod gateways;
mod gossip;
mod handshakes;
mod index_resets;
mod intentions;
mod joining;
mod limits;
mod locks;
mod membership;
mod mesh;
mod mesh_bad_input;
mod mesh_drain;
mod mesh_gateways;
mod mesh_http;
mod mesh_in_namespaces;
mod mesh_process;
mod mesh_rotation;
mod named_ports;
mod peering;
mod planted_secrets;
mod pool_in_namespaces;
mod prepared_queries;
mod recover;
mod reload;
mod restart;
mod sealing;
mod secondary;
mod service_manager;
mod sessions;
mod settings;
mod snapshots;
mod telemetry;
mod terminating;
mod tls;
mod tokens_in_the_mesh;
mod trouble;
mod views;
mod watches;
mod wrong_clocks;

/// Cargo does not look for files in this folder, so the tests of one that is missing above would never run.
#[test]
fn every_file_is_a_module() {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests")).unwrap();
    for entry in folder {
        let file = entry.unwrap().file_name().into_string().unwrap();
        if let Some(name) = file
            .strip_suffix(".rs")
            .filter(|name| *name != "end_to_end")
        {
            let line = format!("\nmod {name};\n");
            let is_listed = include_str!("end_to_end.rs").contains(&line);
            assert!(is_listed, "add `mod {name};` to tests/end_to_end.rs");
        }
    }
}
