//! Owner and group of the agent's unix sockets (`unix_sockets`).

use anyhow::Context as _;
use weft_base::platform;
use weft_config::RuntimeConfig;
use weft_config::runtime::{ListenAddr, UnixSocketsConfig};

/// Changes the owner and group of the Unix sockets, which must already exist.
pub(crate) fn apply(config: &RuntimeConfig) -> anyhow::Result<()> {
    let (user, group) = ids(&config.unix_sockets)?;
    for listener in config.network.http.iter().chain(&config.network.grpc) {
        if let (ListenAddr::Unix(path), Some(_)) = (listener, user.or(group)) {
            platform::set_owner(path, user, group).with_context(|| {
                format!(
                    "unix_sockets: cannot change the owner of {}",
                    path.display()
                )
            })?;
        }
    }
    Ok(())
}

/// Returns the numeric IDs of the configured user and group.
pub(crate) fn ids(sockets: &UnixSocketsConfig) -> anyhow::Result<(Option<u32>, Option<u32>)> {
    let look_up = |name: &Option<String>, key: &str, file: &str| {
        let id = name.as_deref().filter(|name| !name.is_empty()).map(|name| {
            let listed = || id_in(&std::fs::read_to_string(file).ok()?, name);
            name.parse().ok().or_else(listed).with_context(|| {
                format!("unix_sockets.{key}: {file} has no {name:?}; use the numeric id")
            })
        });
        id.transpose()
    };
    Ok((
        look_up(&sockets.user, "user", "/etc/passwd")?,
        look_up(&sockets.group, "group", "/etc/group")?,
    ))
}

/// Looks up the ID of `name` in the contents of `/etc/passwd` or `/etc/group`. Lines in both files start with
/// `name:password:id`.
fn id_in(table: &str, name: &str) -> Option<u32> {
    let line = table
        .lines()
        .find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(2)?.parse().ok()
}
