//! Tests behavior on a full disk: writes are rejected with a clear error, reads still work, and writes resume once
//! space is freed.
//!
//! Requires root, because it mounts a small ext4 file system on a loop device.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use weft_harness::{World, cannot_run};

const MIB: u64 = 1 << 20;

#[test]
#[ignore = "needs root, to mount a disk"]
fn nearly_full_disk_rejects_writes_and_serves_reads() {
    let mut w = World::servers(1);
    let disk = SmallDisk::mount(&w.path("disk"), 512 * MIB);
    w.keep_data_in(1, &disk.at.join("s1"));
    let w = Guarded {
        world: w.start(),
        _disk: disk,
    };
    let at = w.world.at(1);
    let dir = w.world.path("disk").join("mnt");
    at.kv_put("color", "red");

    let ballast = dir.join("ballast");
    fill(&dir, &ballast, 2);
    let refused = w.world.until("writes to be refused", || {
        let reply = at.put("/v1/kv/color", "blue").unwrap();
        (reply.status != 200).then_some(reply)
    });
    assert_eq!(refused.status, 500);
    for expected in [
        "disk nearly full",
        "reads still work",
        dir.to_str().unwrap(),
    ] {
        assert!(
            refused.text().contains(expected),
            "{expected:?} is missing: {}",
            refused.text()
        );
    }
    let value = at.kv_get("color", "").unwrap();
    assert!(value == "red" || value == "blue", "{value}");
    assert_eq!(
        at.kv_get("color", "stale"),
        Some(value.clone()),
        "reads go on"
    );
    assert!(
        at.put("/v1/kv/color", "green")
            .unwrap()
            .text()
            .contains("disk nearly full")
    );
    assert_eq!(
        at.kv_get("color", ""),
        Some(value),
        "a refused write changes nothing"
    );

    std::fs::remove_file(&ballast).unwrap();
    w.world.until("writes to go on", || {
        at.put("/v1/kv/color", "green")
            .ok()
            .filter(|reply| reply.status == 200)
    });
    assert_eq!(at.kv_get("color", "").as_deref(), Some("green"));
}

#[test]
#[ignore = "needs root, to mount a disk"]
fn leader_with_nearly_full_disk_transfers_leadership() {
    let mut w = World::servers(3);
    let disk = SmallDisk::mount(&w.path("disk"), 512 * MIB);
    let dir = disk.at.clone();
    w.keep_data_in(1, &dir.join("s1"));
    let guarded = Guarded {
        world: w.start(),
        _disk: disk,
    };
    let w = &guarded.world;
    if w.leader() != 1 {
        let servers = w.raft_servers(1);
        let id = &servers
            .iter()
            .find(|server| server["Node"] == "s1")
            .unwrap()["ID"];
        w.at(1)
            .request(
                "POST",
                &format!(
                    "/v1/operator/raft/transfer-leader?id={}",
                    id.as_str().unwrap()
                ),
                b"",
            )
            .unwrap()
            .ok();
    }
    w.confirmed_leader(&[1]);
    fill(&dir, &dir.join("ballast"), 3);
    w.at(w.confirmed_leader(&[2, 3])).kv_put("color", "red");
    assert!(w.log(1).contains("raft.leader_unfit"));
}

#[test]
#[ignore = "needs root, to mount a disk"]
fn server_waits_for_disk_space_for_next_log_segment() {
    let mut w = World::servers(1).with("-hcl=raft_logstore { wal { segment_size_mb = 1 } }");
    let disk = SmallDisk::mount(&w.path("disk"), 64 * MIB);
    w.keep_data_in(1, &disk.at.join("s1"));
    let dir = disk.at.clone();
    let ballast = disk.at.join("ballast");
    let mut w = Guarded {
        world: w.start(),
        _disk: disk,
    };
    let at = w.world.at(1);
    at.kv_put("color", "red");
    // Deletions are accepted even on a full disk, and long keys fill the segment quickly.
    let keys: Vec<_> = (0..150)
        .map(|n| format!("{n}{}", "k".repeat(30_000)))
        .collect();
    for key in &keys {
        at.kv_put(key, "");
    }
    let keys = std::cell::RefCell::new(keys);
    let fill_segment = |world: &World, waits: usize| {
        fill(&dir, &ballast, 0);
        world.until("the log to wait for room", || {
            let deletion = format!("/v1/kv/{}", keys.borrow_mut().pop()?);
            at.within(Duration::from_secs(1)).delete(&deletion).ok();
            (world
                .log(1)
                .matches("raft log is waiting for disk space")
                .count()
                == waits)
                .then_some(())
        });
    };

    fill_segment(&w.world, 1);
    assert_eq!(at.kv_get("color", "stale").as_deref(), Some("red"));
    assert_eq!(at.kv_get("color", "").as_deref(), Some("red"));
    std::fs::remove_file(&ballast).unwrap();
    w.world.until("writes to go on", || {
        let reply = at.put("/v1/kv/color", "green").ok();
        reply.filter(|reply| reply.status == 200)
    });
    assert!(w.world.log(1).contains("raft log has disk space again"));

    // Waiting for disk space must not delay shutdown.
    fill_segment(&w.world, 2);
    let status = w.world.stop(1);
    assert!(status.success(), "{status}\n{}", w.world.log(1));
    std::fs::remove_file(&ballast).unwrap();
    w.world.restart(1);
    w.world.settle();
    assert_eq!(at.kv_get("color", "").as_deref(), Some("green"));
}

#[test]
#[ignore = "needs root, to mount a disk"]
fn client_agent_starts_on_full_disk() {
    let mut w = World::servers(1).clients(1);
    let disk = SmallDisk::mount(&w.path("disk"), 16 * MIB);
    w.keep_data_in(11, &disk.at.join("c11"));
    let ballast = disk.at.join("ballast");
    let mut w = Guarded {
        world: w.start(),
        _disk: disk,
    };
    w.world.kill(11);
    let filled = std::io::copy(
        &mut std::io::repeat(1),
        &mut std::fs::File::create(&ballast).unwrap(),
    );
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    w.world.restart(11);
    w.world.at(11).kv_put("color", "red");
}

/// Ensures that the `World`, and thus its processes, is dropped before the disk is unmounted.
struct Guarded {
    world: World,
    _disk: SmallDisk,
}

/// Fills the file system with a ballast file until only `percent` percent is free.
fn fill(dir: &Path, ballast: &Path, percent: u64) {
    let fs = rustix::fs::statvfs(dir).unwrap();
    let free = fs.f_bavail * fs.f_frsize;
    let total = fs.f_blocks * fs.f_frsize;
    // The file's own metadata needs some blocks.
    let length = free.saturating_sub((total * percent / 100).max(64 << 10));
    run(
        "fallocate",
        &["-l", &length.to_string(), ballast.to_str().unwrap()],
    )
    .unwrap();
}

/// A small dedicated ext4 file system that is unmounted on drop.
struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    fn mount(dir: &Path, bytes: u64) -> Self {
        if !rustix::process::geteuid().is_root() {
            cannot_run("mounting a small ext4 needs root");
        }
        let image = dir.join("image");
        let at = dir.join("mnt");
        std::fs::create_dir_all(&at).unwrap();
        std::fs::File::create(&image)
            .unwrap()
            .set_len(bytes)
            .unwrap();
        let image = image.to_str().unwrap();
        let mount = at.to_str().unwrap();
        // Reserve no blocks for root, so that all free space is available to the server.
        run("mkfs.ext4", &["-q", "-F", "-m", "0", image]).unwrap();
        if let Err(why) = run("mount", &["-o", "loop", image, mount]) {
            cannot_run(format!("may not mount here: {why}"));
        }
        Self { at }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(why) = run("umount", &[self.at.to_str().unwrap()]) {
            eprintln!("cannot unmount: {why}");
        }
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    // Admin tools are in `sbin`, which may be missing from a regular user's `PATH`.
    let path = format!(
        "{}:/usr/sbin:/sbin",
        std::env::var("PATH").unwrap_or_default()
    );
    let output = Command::new(program)
        .args(arguments)
        .env("PATH", path)
        .output()
        .map_err(|cause| format!("{program}: {cause}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(weft_harness::output_text(&output))
    }
}
