//! Determines the origin of an input file or directory. The origin is the same in every checkout of a Git repository.
//!
//! Does not run `git`, which is often missing from CI images. Credentials are stripped from remote URLs.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The origin of standard input and other pipes.
pub(super) const STDIN: &str = "stdin";

/// The origin of a path passed on the command line.
pub(super) struct InputOrigin {
    /// Location such as `example.com/acme/shop//deploy/mesh.hcl` if the path is in a Git repository with a remote.
    /// Otherwise, the absolute path.
    pub(super) location: String,
    /// Names of the files in the parent directory, or `None` if unknown.
    pub(super) siblings: Option<BTreeSet<String>>,
}

impl InputOrigin {
    pub(super) fn of(path: &str) -> Self {
        let Some(path) = fs::canonicalize(path).ok().filter(|_| path != "-") else {
            return Self {
                location: STDIN.to_owned(),
                siblings: None,
            };
        };
        let listed = path.parent().and_then(|parent| fs::read_dir(parent).ok());
        Self {
            location: location_in_repository(&path).unwrap_or_else(|| path.display().to_string()),
            siblings: listed.map(|all| {
                all.flatten()
                    .map(|one| one.file_name().to_string_lossy().into_owned())
                    .collect()
            }),
        }
    }
}

/// Returns the repository part of a location.
pub(super) fn repository(location: &str) -> Option<&str> {
    Some(location.split_once("//")?.0)
}

/// Returns the file name of `other` if it is in the same directory as `location`.
pub(super) fn sibling_name<'a>(location: &str, other: &'a str) -> Option<&'a str> {
    let (directory, own) = location.rsplit_once('/')?;
    let (other_directory, name) = other.rsplit_once('/')?;
    // The root of a repository has an empty name, and no siblings.
    (directory == other_directory && !own.is_empty() && !name.is_empty()).then_some(name)
}

fn location_in_repository(path: &Path) -> Option<String> {
    let root = path
        .ancestors()
        .find(|directory| directory.join(".git").exists())?;
    let mut git = root.join(".git");
    // Submodules and worktrees link to their repository; see gitrepository-layout(5).
    if let Ok(link) = fs::read_to_string(&git) {
        git = root.join(link.strip_prefix("gitdir:")?.trim());
    }
    if let Ok(common) = fs::read_to_string(git.join("commondir")) {
        git.push(common.trim());
    }
    let remote = remote(&fs::read_to_string(git.join("config")).ok()?)?;
    Some(format!(
        "{remote}//{}",
        path.strip_prefix(root).ok()?.display()
    ))
}

/// Returns the host and path of the Git remote `origin`. The result is the same for SSH and HTTPS URLs.
fn remote(config: &str) -> Option<String> {
    let section = config
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != "[remote \"origin\"]")
        .skip(1);
    let mut settings = section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    let url = settings
        .find(|(key, _)| key.trim() == "url")?
        .1
        .trim()
        .trim_matches('"');
    let (separator, address) = url
        .split_once("://")
        .map_or((':', url), |(_, address)| ('/', address));
    let address = address.rsplit('@').next()?.split('?').next()?;
    let (host, path) = address.split_once(separator).unwrap_or(("", address));
    let path = path
        .trim_end_matches('/')
        .trim_end_matches(".git")
        .trim_matches('/');
    Some(format!("{}/{path}", host.split(':').next()?).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_ignores_url_scheme_and_credentials() {
        for url in [
            "https://ci:s3cret@example.com/acme/shop.git",
            "git@example.com:acme/shop.git",
            "ssh://git@example.com:2222/Acme/shop/",
        ] {
            let checkout = tempfile::tempdir().unwrap();
            let [git, deploy] = [".git", "deploy"].map(|name| checkout.path().join(name));
            fs::create_dir(&git).unwrap();
            fs::create_dir(&deploy).unwrap();
            fs::write(
                git.join("config"),
                format!("[remote \"fork\"]\n\turl = other\n[remote \"origin\"]\n\turl = {url}\n"),
            )
            .unwrap();
            assert_eq!(
                InputOrigin::of(deploy.to_str().unwrap()).location,
                "example.com/acme/shop//deploy"
            );
        }
    }
}
