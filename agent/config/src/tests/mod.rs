//! Tests that load configurations for a fixed mock machine. Each submodule covers one part of the result.

mod access;
mod definitions;
mod duplicates;
mod network;
mod platform_limits;
mod problems;
mod settings;
mod sources;

use crate::address_template::InterfaceAddress;
use crate::{AgentConfigProblems, ConfigSources, FlagSetting, MachineFacts, RuntimeConfig, load};

fn machine() -> MachineFacts {
    let one = |name: &str, address: &str, prefix, has_default_route| InterfaceAddress {
        link_flags: Default::default(),
        name: name.into(),
        address: address.parse().unwrap(),
        prefix,
        up: true,
        has_default_route,
    };
    MachineFacts {
        resolve: Some(|name| (name == "dns.example:53").then(|| ([192, 0, 2, 53], 53).into())),
        host_name: "vm-7".into(),
        unsupported_features: &[],
        interfaces: vec![
            one("lo", "127.0.0.1", 8, false),
            one("eth0", "10.0.0.7", 24, true),
        ],
        ..MachineFacts::default()
    }
}

/// Writes `files` (name and contents) to a temporary directory and loads them together with `flags` (key and value).
/// Returns the result and the directory's path.
fn load_files(
    files: &[(&str, &str)],
    flags: &[(&'static str, &str)],
) -> (Result<RuntimeConfig, AgentConfigProblems>, String) {
    load_files_on(&machine(), files, flags)
}

fn load_files_on(
    machine: &MachineFacts,
    files: &[(&str, &str)],
    flags: &[(&'static str, &str)],
) -> (Result<RuntimeConfig, AgentConfigProblems>, String) {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let flags = flags.iter().map(|(key, value)| FlagSetting {
        name: format!("-{key}"),
        key,
        value: (*value).into(),
    });
    let request = ConfigSources {
        paths: vec![directory.path().into()],
        flags: flags.collect(),
        ..ConfigSources::default()
    };
    (
        load(&request, machine),
        directory.path().join("").display().to_string(),
    )
}

#[track_caller]
fn ok(text: &str) -> RuntimeConfig {
    let (result, _) = load_files(&[("a.hcl", text)], &[("data_dir", "/d")]);
    result.unwrap_or_else(|problems| panic!("{problems}"))
}

/// Loads an invalid configuration and returns the rendered problems, with the directory path removed.
#[track_caller]
fn errors(text: &str) -> String {
    let (result, directory) = load_files(&[("a.hcl", text)], &[("data_dir", "/d")]);
    result.expect_err(text).to_string().replace(&directory, "")
}

#[track_caller]
fn check_error(text: &str, expected: &str) {
    let all = errors(text);
    assert!(
        all.contains(expected),
        "{text}\nwanted: {expected}\ngot: {all}"
    );
}
