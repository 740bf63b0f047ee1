//! The known-addresses file (`serf/local.snapshot`), which lets a restarted node rejoin the pool.
//!
//! It is a text file that is written atomically. Malformed lines are skipped, because the file can always be rebuilt.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::error::GossipError;

/// Maximum size of the file, in bytes. A larger file is treated as empty.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// Contents of the known-addresses file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownAddresses {
    /// The last incarnation that this node used. The next start uses a higher incarnation.
    pub incarnation: u64,
    /// Address of this node at its last start.
    pub address: Option<SocketAddr>,
    /// ID of this node's cluster, or an empty string if unknown.
    pub cluster: String,
    /// Names and addresses of other members.
    pub addresses: Vec<(String, SocketAddr)>,
}

impl KnownAddresses {
    /// Reads the file. A missing file is treated as empty.
    ///
    /// Returns [`GossipError::KnownFile`] if the file exists but cannot be read.
    pub fn load(path: &Path) -> Result<Self, GossipError> {
        let failed = |cause| GossipError::KnownFile {
            action: "read",
            path: path.display().to_string(),
            cause,
        };
        match std::fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(failed(error)),
            Ok(meta) if meta.len() > FILE_MAX_BYTES => return Ok(Self::default()),
            Ok(_) => {}
        }
        let bytes = std::fs::read(path).map_err(failed)?;
        Ok(Self::parse(&String::from_utf8_lossy(&bytes)))
    }

    fn parse(text: &str) -> Self {
        let mut known = Self::default();
        for line in text.lines() {
            if let Some(n) = line.strip_prefix("incarnation: ") {
                known.incarnation = n.parse().unwrap_or_default();
            } else if let Some(cluster) = line.strip_prefix("cluster: ") {
                cluster.clone_into(&mut known.cluster);
            } else if let Some(address) = line.strip_prefix("address: ") {
                known.address = address.parse().ok();
            } else if let Some((name, address)) = line
                .strip_prefix("alive: ")
                .and_then(|l| l.rsplit_once(' '))
                && let Ok(address) = address.parse()
            {
                known.addresses.push((name.to_owned(), address));
            }
        }
        known
    }

    /// Returns `true` if the file should be rewritten, given its `saved` contents and their `age`. Minor changes are
    /// throttled, because members change constantly in a large fleet and a few addresses are enough to rejoin.
    pub(crate) fn is_worth_saving(&self, saved: &Self, age: Duration) -> bool {
        /// Number of leading addresses for which a change is saved immediately. Servers are sorted first, so this
        /// covers the servers.
        const FIRST_ADDRESSES: usize = 16;
        let is_urgent = (self.incarnation, &self.cluster) != (saved.incarnation, &saved.cluster)
            || self
                .addresses
                .iter()
                .take(FIRST_ADDRESSES)
                .ne(saved.addresses.iter().take(FIRST_ADDRESSES));
        is_urgent || (self != saved && age.as_secs() >= self.addresses.len() as u64)
    }

    fn text(&self) -> String {
        let mut text = format!("incarnation: {}\n", self.incarnation);
        if let Some(address) = self.address {
            text.push_str(&format!("address: {address}\n"));
        }
        if !self.cluster.is_empty() {
            text.push_str(&format!("cluster: {}\n", self.cluster));
        }
        for (name, address) in &self.addresses {
            let name = name.replace(['\n', '\r'], " ");
            text.push_str(&format!("alive: {name} {address}\n"));
        }
        text
    }

    /// Writes the file atomically and durably.
    ///
    /// On failure, returns [`GossipError::KnownFile`] and leaves the old file in place.
    pub fn save(&self, path: &Path) -> Result<(), GossipError> {
        let failed = |cause| GossipError::KnownFile {
            action: "write",
            path: path.display().to_string(),
            cause,
        };
        self.write(path).map_err(failed)
    }

    fn write(&self, path: &Path) -> std::io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("."));
        std::fs::create_dir_all(directory)?;
        weft_base::durable_file::write(path, self.text().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_addresses_round_trip_and_malformed_lines_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("serf/local.snapshot");
        assert_eq!(
            KnownAddresses::load(&path).unwrap(),
            KnownAddresses::default()
        );
        let known = KnownAddresses {
            cluster: "c1".to_owned(),
            incarnation: 7,
            address: Some(([10, 0, 0, 3], 8301).into()),
            addresses: vec![
                ("a b".into(), ([10, 0, 0, 1], 8301).into()),
                ("c".into(), "[::1]:9".parse().unwrap()),
            ],
        };
        known.save(&path).unwrap();
        assert_eq!(KnownAddresses::load(&path).unwrap(), known);
        std::fs::write(
            &path,
            "incarnation: x\nalive: a\nrubbish\nalive: n 10.0.0.9:1\n",
        )
        .unwrap();
        assert_eq!(
            KnownAddresses::load(&path).unwrap().addresses,
            [("n".to_owned(), ([10, 0, 0, 9], 1).into())]
        );
    }

    #[test]
    fn saving_long_list_is_throttled_unless_first_addresses_change() {
        let with = |ports: std::ops::Range<u16>| KnownAddresses {
            addresses: ports
                .map(|port| (port.to_string(), ([10, 0, 0, 1], port).into()))
                .collect(),
            ..KnownAddresses::default()
        };
        for (ports, seconds, expected) in [
            (0..1_000, 5_000, false),
            (0..999, 5, false),
            (0..999, 999, true),
            (1..1_000, 0, true),
        ] {
            assert_eq!(
                with(ports).is_worth_saving(&with(0..1_000), Duration::from_secs(seconds)),
                expected
            );
        }
    }
}
