//! Migrates the data directory of a Consul agent that weft replaces.
//!
//! Defines which of Consul's files weft copies, and where weft stores its data if both programs share a `data_dir`.
//! Consul's files are never modified, so that a rollback to Consul remains possible.

use std::collections::BTreeMap;
use std::fs::{self};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde_json::json;
use sha2::{Digest as _, Sha256};
use weft_base::durable_file;
use weft_base::platform;

/// `Kind` of a check status imported from Consul. Such a status applies regardless of the check's definition.
pub const INHERITED_STATUS: &str = "status in Consul";
/// `Kind` of a saved object with the tags that a service had in Consul's catalog.
pub const INHERITED_TAGS: &str = "tags in Consul";

/// Name of weft's subdirectory inside Consul's data directory.
const SUBDIRECTORY: &str = "weft-data";
/// File in weft's subdirectory that stores the [`last_run_fingerprint`] value at the time Consul's data was copied.
const ORIGIN_FILE: &str = "copied-from-consul";
const KEYRING_FILE: &str = "serf/local.keyring";
const WAN_KEYRING_FILE: &str = "serf/remote.keyring";
const REGISTRATION_FOLDERS: [&str; 3] = ["services", "checks", "checks/state"];

/// Returns the effective data directory for the `configured` `data_dir`. This is a subdirectory if `configured` belongs
/// to Consul.
pub(crate) fn effective_data_dir(configured: PathBuf) -> PathBuf {
    let inside = configured.join(SUBDIRECTORY);
    // Older weft versions wrote directly to Consul's directory. Keep using it if it contains weft's `registrations`.
    let is_consuls = || {
        !configured.join("registrations").exists() && last_run_fingerprint(&configured).is_some()
    };
    if inside.join(ORIGIN_FILE).exists() || is_consuls() {
        inside
    } else {
        configured
    }
}

/// Returns a fingerprint that changes whenever a Consul agent runs in `directory`, or `None` if Consul has never run
/// there.
fn last_run_fingerprint(directory: &Path) -> Option<String> {
    let members = fs::read_to_string(directory.join("serf/local.snapshot")).ok()?;
    // Only Consul's `local.snapshot` contains these lines. weft's file of the same name does not.
    let is_consuls = members
        .lines()
        .any(|line| line.starts_with("clock: ") || line == "leave");
    is_consuls.then(|| {
        Sha256::digest(members)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    })
}

/// Returns the Consul data directory that contains weft's `data_dir`, if Consul has run there more recently than weft.
#[must_use]
pub fn newer_consul_directory(data_dir: &Path) -> Option<&Path> {
    let consul = data_dir
        .parent()
        .filter(|_| data_dir.ends_with(SUBDIRECTORY))?;
    let run = last_run_fingerprint(consul)?;
    let is_newer = fs::read_to_string(data_dir.join(ORIGIN_FILE))
        .map_or_else(|_| !data_dir.exists(), |copied| copied != run);
    is_newer.then_some(consul)
}

/// Recreates `data_dir` from the files in [`newer_consul_directory`]. Does nothing if there is no such directory.
pub fn take_over(data_dir: &Path) -> io::Result<()> {
    let Some(consul) = newer_consul_directory(data_dir) else {
        return Ok(());
    };
    let mut files = ConsulAgentFiles::read(consul, None)?;
    files.0.insert(
        ORIGIN_FILE.into(),
        last_run_fingerprint(consul).unwrap_or_default().into(),
    );
    set_aside(data_dir)?;
    files.write(data_dir, None)
}

/// Renames an outdated weft data directory to `NAME.previous`, replacing any earlier backup. Does nothing if the
/// directory does not exist.
pub fn set_aside(data_dir: &Path) -> io::Result<()> {
    if !data_dir.exists() {
        return Ok(());
    }
    let previous = data_dir.with_extension("previous");
    unless_missing(fs::remove_dir_all(&previous))?;
    platform::rename(data_dir, &previous)
}

/// Files copied from a Consul data directory, keyed by relative path. They contain the node ID, the gossip keys, and
/// the state that was registered or set through the API.
pub struct ConsulAgentFiles(BTreeMap<PathBuf, Vec<u8>>);

impl ConsulAgentFiles {
    /// Reads the files from Consul's data directory. If `owner` is set, every file must belong to that user ID, because
    /// a link could otherwise expose any file on the machine.
    pub fn read(directory: &Path, owner: Option<u32>) -> io::Result<Self> {
        let in_context = |name: &Path, why: io::Error| {
            io::Error::new(
                why.kind(),
                format!("{}: {why}", directory.join(name).display()),
            )
        };
        let mut names = ["node-id", "acl-tokens.json", KEYRING_FILE, WAN_KEYRING_FILE]
            .map(PathBuf::from)
            .to_vec();
        for folder in REGISTRATION_FOLDERS.map(Path::new) {
            let entries = unless_missing(fs::read_dir(directory.join(folder)))
                .map_err(|why| in_context(folder, why))?;
            for entry in entries.into_iter().flatten() {
                names.push(folder.join(entry?.file_name()));
            }
        }
        let mut files = BTreeMap::new();
        for name in names {
            let content =
                read_file(&directory.join(&name), owner).map_err(|why| in_context(&name, why))?;
            files.extend(content.map(|content| (name, content)));
        }
        Ok(Self(files))
    }

    /// Returns the primary gossip key, which the agent encrypts with. After a key rotation, it differs from the
    /// `encrypt` setting.
    #[must_use]
    pub fn gossip_key(&self) -> Option<String> {
        let keys: Vec<String> =
            serde_json::from_slice(self.0.get(Path::new(KEYRING_FILE))?).ok()?;
        keys.into_iter().next()
    }

    /// Removes the keyring files, so that the `encrypt` setting determines the gossip key.
    pub fn remove_gossip_keys(&mut self) {
        self.0.remove(Path::new(KEYRING_FILE));
        self.0.remove(Path::new(WAN_KEYRING_FILE));
    }

    /// Adds the initial status of a check, which applies until its first result. Consul itself persists the status only
    /// for TTL checks.
    pub fn add_status(&mut self, check_id: &str, status: &str, output: &str) {
        self.add_state(&json!({"Kind": INHERITED_STATUS, "CheckID": check_id, "Status": status, "Output": output}));
    }

    /// Adds a service's tags from Consul's catalog, which override the tags in its registration.
    pub fn add_tags(&mut self, service_id: &str, tags: &[String]) {
        let id = format!("_tags_in_consul:{service_id}");
        self.add_state(
            &json!({"Kind": INHERITED_TAGS, "CheckID": id, "ServiceID": service_id, "Tags": tags}),
        );
    }

    fn add_state(&mut self, object: &serde_json::Value) {
        self.0.insert(
            format!("checks/state/inherited-{}", self.0.len()).into(),
            object.to_string().into(),
        );
    }

    /// Atomically creates the data directory `target`. `owner` contains the user and group IDs to assign.
    pub fn write(&self, target: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
        let staging = target.with_extension("new");
        unless_missing(fs::remove_dir_all(&staging))?;
        let folders = ["", "serf"]
            .into_iter()
            .chain(REGISTRATION_FOLDERS)
            .map(|name| staging.join(name));
        let (user, group) = owner.unzip();
        for folder in folders.clone() {
            platform::private_dir().create(folder)?;
        }
        for (name, content) in &self.0 {
            durable_file::write_with_mode(&staging.join(name), content, 0o600)?;
            platform::set_owner(&staging.join(name), user, group)?;
        }
        folders
            .rev()
            .try_for_each(|folder| platform::set_owner(&folder, user, group))?;
        platform::rename(&staging, target)
    }
}

/// Reads a file. Returns `None` if `path` does not exist or is not a regular file.
fn read_file(path: &Path, owner: Option<u32>) -> io::Result<Option<Vec<u8>>> {
    // Open in non-blocking mode, because opening a named pipe would block.
    let opened = platform::open_without_blocking(platform::FileOptions::new().read(true), path);
    let Some(mut file) = unless_missing(opened)? else {
        return Ok(None);
    };
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(None);
    }
    if owner.is_some_and(|owner| platform::file_owner(&metadata) != owner) {
        return Err(io::Error::other(
            "it does not belong to Consul's user; change its owner",
        ));
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    Ok(Some(content))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, name: &str, content: &str) {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), content).unwrap();
    }

    #[test]
    fn data_is_copied_again_after_consul_runs_on_shared_volume() {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        let start = || {
            let own = effective_data_dir(root.to_owned());
            take_over(&own).unwrap();
            fs::read_to_string(own.join("services/web")).unwrap()
        };
        write(root, "serf/local.snapshot", "clock: 3\n");
        write(root, "services/web", "first");
        assert_eq!(start(), "first");
        write(root, "weft-data/services/web", "changed by weft");
        assert_eq!(start(), "changed by weft");
        assert_eq!(
            fs::read_to_string(root.join("services/web")).unwrap(),
            "first"
        );

        write(root, "serf/local.snapshot", "clock: 3\nclock: 9\n");
        write(root, "services/web", "changed by Consul");
        assert_eq!(start(), "changed by Consul");
        assert!(root.join("weft-data.previous/services/web").exists());

        for folder in ["serf", "services"] {
            fs::remove_dir_all(root.join(folder)).unwrap();
        }
        assert_eq!(start(), "changed by Consul");
    }

    #[test]
    fn existing_weft_data_directory_is_used_unchanged() {
        for (members, other) in [
            ("incarnation: 7\n", "services/web"),
            ("clock: 3\n", "registrations/log"),
        ] {
            let volume = tempfile::tempdir().unwrap();
            write(volume.path(), "serf/local.snapshot", members);
            write(volume.path(), other, "");
            assert_eq!(effective_data_dir(volume.path().to_owned()), volume.path());
        }
    }

    #[test]
    fn file_owned_by_other_user_is_rejected_with_path_in_error() {
        let volume = tempfile::tempdir().unwrap();
        write(volume.path(), KEYRING_FILE, r#"["new", "old"]"#);
        let user = platform::file_owner(&volume.path().metadata().unwrap());
        let files = ConsulAgentFiles::read(volume.path(), Some(user)).unwrap();
        assert_eq!(files.gossip_key().as_deref(), Some("new"));
        let why = ConsulAgentFiles::read(volume.path(), Some(user + 1))
            .err()
            .unwrap();
        assert!(why.to_string().contains(KEYRING_FILE), "{why}");
    }
}
