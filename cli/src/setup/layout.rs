//! Installation paths, and embedded copies of the files in `deploy/` that the OS packages install.

use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

pub(super) const SERVICE: &str = "weft.service";
pub(super) const CONFIG_DIRECTORY: &str = "/etc/weft.d";
pub(super) const DATA_DIRECTORY: &str = "/var/lib/weft";
pub(super) const DROP_IN_DIRECTORY: &str = "/etc/systemd/system/weft.service.d";
pub(super) const DEFAULTS_FILE: &str = "/etc/weft.d/00-defaults.hcl";
pub(super) const ENVIRONMENT_FILE: &str = "/etc/weft.d/weft.env";
pub(super) const TOKEN_FILE: &str = "/etc/weft.d/join-token";
pub(super) const TOKEN_SETTING_FILE: &str = "/etc/weft.d/join.hcl";
pub(super) const SEALING_KEY_FILE: &str = "/etc/weft.d/sealing.key";
pub(super) const SEALING_SETTING_FILE: &str = "/etc/weft.d/sealing.hcl";
pub(super) const RESOLVER_FILE: &str = "/etc/systemd/resolved.conf.d/weft.conf";

/// File that stores the node ID. Every agent creates it on first start.
pub(super) const NODE_ID_FILE: &str = "/var/lib/weft/node-id";
/// File that stores the Raft ID. It exists only on servers.
pub(super) const RAFT_ID_FILE: &str = "/var/lib/weft/raft/raft-id";
/// Certificate of a client agent that joined with a join token.
pub(super) const AGENT_CERTIFICATE_FILE: &str = "/var/lib/weft/identity/agent.pem";
pub(super) const AGENT_CA_FILE: &str = "/var/lib/weft/identity/ca.pem";

pub(super) const PACKAGED_PROGRAM: &str = "/usr/bin/weft";
pub(super) const PACKAGED_UNIT: &str = "/usr/lib/systemd/system/weft.service";

pub(super) const DEFAULTS: &str = include_str!("../../../deploy/weft.d/00-defaults.hcl");
pub(super) const RESOLVER: &str = include_str!("../../../deploy/dns/systemd-resolved.conf");

macro_rules! unit {
    ($name:literal) => {
        (
            concat!("/etc/systemd/system/", $name),
            include_str!(concat!("../../../deploy/systemd/", $name)),
        )
    };
}

/// The systemd files that `weft setup` writes when no OS package is installed, as `(path, content)` pairs.
pub(super) const SYSTEMD_FILES: [(&str, &str); 10] = [
    unit!("weft.service"),
    unit!("weft-proxy.service"),
    unit!("weft-proxy.socket"),
    unit!("weft-capture.service"),
    unit!("weft-snapshot.service"),
    unit!("weft-snapshot.timer"),
    unit!("weft-http.socket"),
    unit!("weft-dns.socket"),
    (
        "/etc/sysusers.d/weft.conf",
        include_str!("../../../deploy/systemd/sysusers.d/weft.conf"),
    ),
    (
        "/etc/tmpfiles.d/weft.conf",
        include_str!("../../../deploy/systemd/tmpfiles.d/weft.conf"),
    ),
];

const CHECKSUM_PREFIX: &str =
    "# Written by `weft setup`, which updates this file unless you edit it. Checksum: ";

/// Prepends a checksum line, which lets later versions distinguish an outdated file from a file edited by the user.
pub(super) fn with_checksum(text: &str) -> String {
    let checksum = hex::encode(&Sha256::digest(text)[..8]);
    format!("{CHECKSUM_PREFIX}{checksum}\n{text}")
}

pub(super) fn is_unedited(content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    text.split_once('\n')
        .is_some_and(|(_, body)| with_checksum(body) == text)
}

/// Resolves the absolute installation path `path` under the root directory `root`.
pub(super) fn path_under_root(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns `true` if the agent would load `path` as a configuration file, based on its extension.
pub(super) fn is_config_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| {
        extension.eq_ignore_ascii_case("hcl") || extension.eq_ignore_ascii_case("json")
    })
}
