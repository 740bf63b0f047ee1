//! Warns about items of a configuration directory that look like configuration, but are not read.
//!
//! Such directories usually also contain certificates, tokens and environment files, which must not cause warnings.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use crate::problem::{AgentConfigProblem, ProblemCode};
use crate::schema;

/// Extensions of configuration files. They also match in the middle of a name, as in `acl.hcl.txt`.
const CONFIG_EXTENSIONS: [&str; 11] = [
    "cfg", "conf", "config", "hcl", "ini", "json", "json5", "jsonc", "toml", "yaml", "yml",
];
/// Extensions of certificates, keys, environment files and editors' swap files.
const OTHER_EXTENSIONS: [&str; 8] = ["cer", "crt", "csr", "env", "key", "pem", "swo", "swp"];
/// Maximum number of bytes read when looking for a file's first key.
const INSPECTED_BYTES_MAX: u64 = 4_096;
/// Maximum number of entries inspected in a subdirectory.
const INSPECTED_ITEMS_MAX: usize = 100;

/// Returns the warning for a skipped item of a configuration directory, if the item looks like configuration.
pub(crate) fn skipped_item_warning(path: &Path) -> Option<AgentConfigProblem> {
    let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
    let (why, hint) = if path.is_dir() {
        // Ignore hidden directories, because Kubernetes mounts ConfigMap files as symlinks into them.
        if name.starts_with('.') || !contains_configuration(path) {
            return None;
        }
        (
            "subdirectories are not read",
            "add -config-dir for the subdirectory, or move its files",
        )
    } else if !looks_like_configuration(path, &name) {
        return None;
    } else if path.is_file() {
        (
            "only .hcl and .json files are read",
            "convert the file to HCL or JSON, or move it out of the directory",
        )
    } else {
        (
            "it is a broken link or not a regular file",
            "repair or remove it",
        )
    };
    let message = format!("skipped {}: {why}", path.display());
    Some(AgentConfigProblem::new(ProblemCode::Advice, message).hint(hint))
}

fn looks_like_configuration(path: &Path, name: &str) -> bool {
    let extensions: Vec<&str> = name.trim_end_matches('~').split('.').skip(1).collect();
    let last = extensions.last();
    if last.is_some_and(|last| OTHER_EXTENSIONS.contains(last)) || name.starts_with(".env") {
        return false;
    }
    let is_config = |extension: &&str| CONFIG_EXTENSIONS.contains(extension);
    extensions.iter().any(is_config) || starts_with_agent_key(path)
}

fn contains_configuration(directory: &Path) -> bool {
    let items = std::fs::read_dir(directory).into_iter().flatten().flatten();
    items.take(INSPECTED_ITEMS_MAX).any(|item| {
        let path = item.path();
        let extension = path.extension().unwrap_or_default();
        (extension == "hcl" || extension == "json") && starts_with_agent_key(&path)
    })
}

fn starts_with_agent_key(path: &Path) -> bool {
    // Inspect only regular files, because opening a named pipe would block.
    if !path.is_file() {
        return false;
    }
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(INSPECTED_BYTES_MAX).read_to_end(&mut bytes));
    let text = String::from_utf8_lossy(&bytes);
    read.is_ok()
        && first_key(&text).is_some_and(|key| schema::TOP.iter().any(|known| known.name == key))
}

/// Returns the first word after any comments, if it is followed by a value or a block.
fn first_key(text: &str) -> Option<&str> {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '{' | '"');
    let mut lines = text.lines().map(|line| line.trim_start_matches(is_padding));
    let line = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '/']))?;
    let (key, rest) = line.split_at(line.find(|c: char| !c.is_ascii_lowercase() && c != '_')?);
    rest.trim_start()
        .starts_with(['=', ':', '{', '"'])
        .then_some(key)
}
