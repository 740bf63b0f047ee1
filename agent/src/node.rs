//! This node's identity (ID, catalog record and gossip tags) and its data directory lock.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use weft_base::platform::{self, FileLock};
use weft_catalog::CLUSTER_VERSION_MAX;
use weft_client::views::{VIEWS_DIRECTORY, migrate_stored_views};
use weft_cluster::member_tags;
use weft_config::RuntimeConfig;
use weft_config::runtime::BootstrapSetting;
use weft_proto::v1;

/// The Consul version that weft reports; compatible clients check it.
pub const CONSUL_VERSION: &str = "1.22.0";

/// Commit that the binary was built from. Set at startup instead of at build time, so that a new commit does not
/// recompile this crate.
pub(crate) static REVISION: std::sync::OnceLock<&str> = std::sync::OnceLock::new();

/// Returns the commit that the binary was built from, or an empty string if it is unknown.
pub(crate) fn revision() -> &'static str {
    REVISION.get().copied().unwrap_or_default()
}

/// Gossip tag that advertises a server's WAN gossip port.
pub(crate) const WAN_PORT_TAG: &str = "wan_join_port";

/// Gossip tag that advertises a server's cluster peering port. Omitted if the default port is used.
const PEERING_PORT_TAG: &str = "grpc_tls_port";
const DEFAULT_PEERING_PORT: u16 = 8_503;

/// Subdirectories of `data_dir` that may contain world-readable files from older versions and must be made private.
const PRIVATE_DIRECTORIES: [&str; 4] = ["raft", "serf", VIEWS_DIRECTORY, "proxy"];

/// Files with modification times closer than this are assumed to have been written during the same startup, or copied
/// together.
const SAME_START_WITHIN: Duration = Duration::from_secs(5);

/// Holds the data directory lock until dropped.
pub struct DataDirLock(#[expect(dead_code, reason = "held but never read")] Option<FileLock>);

/// Creates `data_dir` if necessary and locks it.
///
/// Returns an error if the directory cannot be created or is locked by another process. The error includes that
/// process's pid.
pub(crate) fn lock_data_dir(data_dir: Option<&Path>) -> anyhow::Result<DataDirLock> {
    let Some(dir) = data_dir else {
        return Ok(DataDirLock(None));
    };
    let mut builder = platform::private_dir();
    builder.recursive(true);
    builder.create(dir).with_context(|| {
        format!(
            "cannot create data_dir {}; check its parent and owner",
            dir.display()
        )
    })?;
    if let Ok(Some(exposure)) = platform::restrict_data_directory(dir) {
        tracing::warn!(dir = %dir.display(), "data_dir {exposure}");
    }
    // Restrict the permissions, because the operator may have made `data_dir` world-readable and older versions relied
    // on the umask.
    for name in PRIVATE_DIRECTORIES {
        // Errors are ignored, because each component creates its own directory later and reports any failure.
        let _ = platform::set_mode(&dir.join(name), 0o700);
    }
    let path = dir.join("weft.lock");
    let mut file = platform::private_file()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .with_context(|| {
            format!(
                "cannot open {}; check the owner of data_dir",
                path.display()
            )
        })?;
    let Ok(lock) = FileLock::try_acquire(&file) else {
        let mut holder = String::new();
        let _ = file.read_to_string(&mut holder);
        let holder = holder.trim();
        bail!(
            "data_dir {} is in use by another weft process{}; stop that process, or set a different data_dir for this agent",
            dir.display(),
            if holder.is_empty() {
                String::new()
            } else {
                format!(" (pid {holder})")
            },
        );
    };
    let last_start = dir.join("last-start");
    if std::fs::read_to_string(&last_start).ok() != Some(start_stamp(&file)) {
        // Another version has run since the last start. Reset the upgrade time, so that an upgrade after a rollback
        // gets the full waiting period again.
        let _ = std::fs::remove_file(dir.join(weft_server::UPGRADED_AT_FILE));
    }
    // This check must run before the files that record the last running version are updated below.
    if has_version_before_0_2_run_last(&file, &last_start)
        && let Err(error) = migrate_stored_views(&dir.join(VIEWS_DIRECTORY))
    {
        tracing::warn!(%error, dir = %dir.display(), "cannot migrate the stored views; proxies deny calls until a server is reached");
    }
    // Ignore write errors such as a full disk, because the pid is only used in the error message above.
    let _ = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    let _ = weft_base::durable_file::write_unsynced(&last_start, start_stamp(&file).as_bytes());
    Ok(DataDirLock(Some(lock)))
}

/// Returns `true` if a version older than 0.2 was the last to use the data directory. Such versions write the lock file
/// on startup, but not `last_start`.
///
/// Unlike [`start_stamp`], this check also works on a copied data directory, where the modification times have changed.
fn has_version_before_0_2_run_last(lock: &File, last_start: &Path) -> bool {
    match std::fs::metadata(last_start).and_then(|file| file.modified()) {
        Ok(started) => lock
            .metadata()
            .and_then(|lock| lock.modified())
            .is_ok_and(|locked| locked > started + SAME_START_WITHIN),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Returns a stamp made of the cluster version and the lock file's modification time. Every version writes the lock
/// file, so the stamp changes if another version has run since the last start.
fn start_stamp(lock: &File) -> String {
    let written = lock
        .metadata()
        .map(|lock| platform::modification_time(&lock));
    let (seconds, nanos) = written.unwrap_or_default();
    format!("{CLUSTER_VERSION_MAX} {seconds}.{nanos:09}\n")
}

/// Returns the configured node ID, or else the ID that was generated on first start and stored in `data_dir/node-id`.
pub(crate) fn node_id(config: &RuntimeConfig) -> anyhow::Result<String> {
    if let Some(id) = &config.node.id {
        return Ok(id.clone());
    }
    let Some(dir) = &config.data_dir else {
        return Ok(weft_proto::ids::new_uuid());
    };
    let path = dir.join("node-id");
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            let id = text.trim().to_ascii_lowercase();
            uuid::Uuid::parse_str(&id).with_context(|| {
                format!(
                    "{} does not contain a UUID; remove it to get a new one, or set node_id",
                    path.display()
                )
            })?;
            Ok(id)
        }
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            let id = weft_proto::ids::new_uuid();
            weft_identity::files::write(&path, format!("{id}\n").as_bytes(), 0o600)
                .with_context(|| format!("cannot write {}", path.display()))?;
            Ok(id)
        }
        Err(cause) => Err(cause).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Builds this node's catalog record, which anti-entropy keeps up to date.
pub(crate) fn record(config: &RuntimeConfig, id: &str) -> v1::Node {
    let mut meta = config.node.meta.clone();
    meta.insert("consul-network-segment".into(), String::new());
    meta.insert("consul-version".into(), CONSUL_VERSION.into());
    v1::Node {
        id: id.to_owned(),
        name: config.node.name.clone(),
        address: config.network.advertise.to_string(),
        datacenter: config.datacenter.clone(),
        tagged_addresses: config.network.tagged_addresses.clone().into(),
        meta: meta.into(),
        ..v1::Node::default()
    }
}

/// Builds this node's gossip tags, using Consul's tag names where they exist. `raft_id` is `Some` on servers.
pub(crate) fn tags(
    config: &RuntimeConfig,
    id: &str,
    raft_id: Option<&str>,
) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::from(
        [
            ("role", raft_id.map_or("node", |_| "consul")),
            ("dc", &config.datacenter),
            ("id", id),
            (
                "build",
                &format!("{CONSUL_VERSION}:weft-{}", env!("CARGO_PKG_VERSION")),
            ),
            (member_tags::VERSION, &CLUSTER_VERSION_MAX.to_string()),
            ("vsn", "2"),
            ("vsn_min", "2"),
            ("vsn_max", "3"),
            ("segment", ""),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned())),
    );
    let Some(raft_id) = raft_id else {
        return tags;
    };
    tags.insert("raft_id".into(), raft_id.to_owned());
    tags.insert("raft_vsn".into(), "3".into());
    let port = config.network.advertise_rpc().port();
    tags.insert("port".into(), port.to_string());
    let peering = config.network.peering.first().map(SocketAddr::port);
    if let Some(port) = peering.filter(|port| *port != DEFAULT_PEERING_PORT) {
        tags.insert(PEERING_PORT_TAG.into(), port.to_string());
    }
    if let Some(wan) = config.network.serf_wan {
        tags.insert(WAN_PORT_TAG.into(), wan.port().to_string());
    }
    if config.read_replica {
        tags.insert("read_replica".into(), "1".into());
    }
    match config.bootstrap {
        BootstrapSetting::Expect(n) => drop(tags.insert("expect".into(), n.to_string())),
        BootstrapSetting::SingleServer => drop(tags.insert("bootstrap".into(), "1".into())),
        BootstrapSetting::Join => {}
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_timestamp_survives_restart_but_not_rollback() {
        let dir = tempfile::tempdir().unwrap();
        let upgraded_at = dir.path().join(weft_server::UPGRADED_AT_FILE);
        let start = || drop(lock_data_dir(Some(dir.path())).unwrap());
        start();
        std::fs::write(&upgraded_at, "1").unwrap();
        start();
        assert!(upgraded_at.exists());
        let lock = File::create(dir.path().join("weft.lock")).unwrap();
        lock.set_modified(std::time::UNIX_EPOCH).unwrap();
        start();
        assert!(!upgraded_at.exists());
    }

    #[test]
    fn old_version_is_detected_before_upgrade_and_after_rollback() {
        let dir = tempfile::tempdir().unwrap();
        let lock = File::create(dir.path().join("weft.lock")).unwrap();
        let last_start = dir.path().join("last-start");
        assert!(has_version_before_0_2_run_last(&lock, &last_start));
        drop(lock_data_dir(Some(dir.path())).unwrap());
        let started = last_start.metadata().unwrap().modified().unwrap();
        for (seconds_later, expected) in [(0, false), (1, false), (60, true)] {
            let locked = started + Duration::from_secs(seconds_later);
            lock.set_modified(locked).unwrap();
            let found = has_version_before_0_2_run_last(&lock, &last_start);
            assert_eq!(found, expected, "{seconds_later}");
        }
    }
}
