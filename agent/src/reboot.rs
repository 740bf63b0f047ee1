//! Handles the first startup after a machine reboot, when no local application can still be running.
//!
//! This module distinguishes a reboot from an agent restart. After a reboot, it keeps the node marked as failed until
//! the new check statuses are synced to the catalog.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weft_base::platform;
use weft_cluster::member_tags;
use weft_gossip::Gossip;
use weft_local::LocalState;

/// Maximum time to wait for the catalog sync. A registration that the servers deny must not keep the whole node marked
/// as failed.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(10);
const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Represents the agent's first startup since the machine booted. Requires a data directory.
pub(crate) struct NewBoot {
    file: PathBuf,
    id: String,
    /// True if a previous boot ID was recorded. Older versions did not record a boot ID, and an upgrade must not mark
    /// services as critical.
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

    /// Removes the [`member_tags::BOOTING`] tag once the local state is synced or the wait times out, then records the
    /// boot ID.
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
