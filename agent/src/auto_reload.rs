//! Reloads the configuration when a configuration file changes (`auto_reload_config`).
//!
//! The files are polled, because file system notifications miss a symlink being pointed at a new target. Kubernetes and
//! many deployment tools replace files that way.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weft_base::platform::FileRevision;
use weft_http::ProcessControl as _;

use crate::agent::RunningAgent;
use crate::process_control::AgentProcess;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

type FileVersions = Vec<(PathBuf, Option<FileRevision>)>;

/// Polls the files until `auto_reload_config` is disabled. `at_start` holds the file versions from before startup, so
/// that changes made during startup are detected.
pub(crate) async fn run(
    agent: Arc<RunningAgent>,
    process: Arc<AgentProcess>,
    at_start: FileVersions,
) {
    let mut loaded = Some(at_start);
    let mut seen = None;
    while !agent.config().watched_paths.is_empty() {
        let config = agent.config();
        let current = tokio::task::spawn_blocking(move || versions(&config.watched_paths))
            .await
            .ok();
        // Reload only once the files have stopped changing, because a certificate and its key are not written
        // atomically.
        if loaded.is_some() && current != loaded && current == seen {
            match process.reload().await {
                Ok(()) => tracing::info!("a file has changed: configuration reloaded"),
                Err(why) => {
                    tracing::error!(reason = %why, "a file has changed: reload refused, the old configuration stays in effect")
                }
            }
            loaded = None;
        }
        loaded = loaded.or_else(|| current.clone());
        seen = current;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

pub(crate) fn versions(paths: &[PathBuf]) -> FileVersions {
    let mut files: Vec<_> = paths.iter().flat_map(|path| files_of(path)).collect();
    files.sort();
    let version = |file: &Path| file.metadata().ok().map(|facts| FileRevision::of(&facts));
    files
        .into_iter()
        .map(|file| (file.clone(), version(&file)))
        .collect()
}

fn files_of(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else {
        return vec![path.to_owned()];
    };
    // Only watch configuration and certificate files, because a log file or data directory in the same directory
    // changes constantly.
    let is_read = |file: &PathBuf| {
        file.extension().is_some_and(|ending| {
            ["hcl", "json", "pem", "crt"]
                .iter()
                .any(|known| ending.eq_ignore_ascii_case(known))
        })
    };
    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(is_read)
        .collect()
}
