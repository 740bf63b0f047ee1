//! Starts after a reboot of the machine, which no application has survived.
//!
//! Owns: telling a reboot from a restart of the agent, and keeping the node failed until the catalog has the new status of its
//! checks.
//! Never: runs a check.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weft_base::platform;
use weft_cluster::member_tags;
use weft_gossip::Gossip;
use weft_local::LocalState;

/// Longest wait for the catalog. A registration that the servers deny must not keep the whole node failed.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(10);
const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The first start with a data directory since the machine has booted.
pub(crate) struct NewBoot {
    file: PathBuf,
    id: String,
    /// Whether an earlier boot is on record. Earlier versions recorded none, and an upgrade must not make services critical.
    pub(crate) is_reboot: bool,
}

impl NewBoot {
    pub(crate) fn detect(data_dir: Option<&Path>) -> Option<Self> {
        // The systemd unit hides the kernel's file, and passes the id without dashes.
        let id = std::env::var("SYSTEM_BOOT_ID")
            .ok()
            .or_else(platform::boot_id);
        let file = data_dir?.join("boot-id");
        let id = id?.trim().replace('-', "");
        let last = std::fs::read_to_string(&file).ok();
        (last.as_ref() != Some(&id)).then(|| Self {
            file,
            id,
            is_reboot: last.is_some(),
        })
    }

    /// Removes the tag [`member_tags::BOOTING`] in time, and records the boot.
    pub(crate) async fn complete(self, gossip: Arc<Gossip>, local: LocalState) {
        if self.is_reboot {
            tracing::info!("the machine has rebooted; each check is critical until it has passed");
            let synced = async {
                while local.counts().out_of_sync > 0 {
                    tokio::time::sleep(SYNC_CHECK_INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(SYNC_WAIT_MAX, synced).await;
            gossip.set_tag(member_tags::BOOTING, None).await;
        }
        tokio::task::spawn_blocking(move || {
            if let Err(error) = weft_base::durable_file::write(&self.file, self.id.as_bytes()) {
                tracing::warn!(%error, file.path = %self.file.display(), "cannot record the boot of this machine");
            }
        });
    }
}
