//! Names of the test network's namespaces and devices, and detection of installed programs.

pub(crate) const SERVERS_BRIDGE: &str = "servers";

pub(crate) fn namespace(server: u8) -> String {
    format!("s{server}")
}

/// Returns the name of the bridge-side device of a server's link.
pub(crate) fn link_of(server: u8) -> String {
    format!("to-{}", namespace(server))
}

/// Returns `true` if `program` is found in `PATH`.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}
