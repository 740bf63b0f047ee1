//! Collects the configuration sources and merges them in order of precedence.
//!
//! Defines which files are read, the names of the environment variables, and the settings implied by `-dev`. The caller
//! parses the command line and passes the flags as key/value pairs.
//!
//! See Consul's "Agent configuration" docs, and Consul's Docker image for variables such as `CONSUL_LOCAL_CONFIG`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_identity::Secret;

use super::build::{MachineFacts, build};
use super::hcl::tree::{EntrySyntax, HclEntry, HclNode, HclValue, SourceSpan, SourceText};
use super::hcl::{self, ConfigFormat};
use super::merge::{MergedConfig, text_node};
use super::problem::{AgentConfigProblem, AgentConfigProblems, ProblemCode};
use super::runtime::RuntimeConfig;
use super::schema::{self, KeyEffect, ValueKind};
use super::skipped_files::skipped_item_warning;
use super::text_file::read_text;

/// Name of the systemd credential that contains the key for sealing secrets on disk. Used as the default for
/// `sealing_key_file`.
const SEALING_CREDENTIAL: &str = "weft-sealing-key";

/// Maximum number of files in a configuration directory.
const FILES_PER_DIRECTORY_MAX: usize = 10_000;

/// Settings implied by `-dev`; every other source may override them (Consul docs, "-dev").
const DEV_DEFAULTS: &str = r#"
server = true
bootstrap = true
bind_addr = "127.0.0.1"
log_level = "DEBUG"
ports { grpc = 8502 }
gossip_lan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "50ms" suspicion_mult = 3 }
"#;

/// A setting from the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagSetting {
    /// The flag as written by the user, such as `-http-port`.
    pub name: String,
    /// Dotted path of the key that the flag sets, such as `ports.http`; for an entry of a map, the path of the map.
    pub key: &'static str,
    /// The flag's value. For a map entry, the format is `key:value`.
    pub value: String,
}

/// The sources of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigSources {
    pub dev: bool,
    /// JSON settings received together with the agent's certificate. All other sources except `dev` override them.
    pub enrolled: Option<Secret<String>>,
    /// Files and directories, in order. From a directory, its `*.hcl` and `*.json` files are read in lexical order,
    /// without subdirectories.
    pub paths: Vec<PathBuf>,
    /// Format of files that have neither a `.hcl` nor a `.json` extension.
    pub format: Option<ConfigFormat>,
    /// Values of the `-hcl` flags.
    pub hcl: Vec<String>,
    /// Environment variables; only `CONSUL_*`, `WEFT_*` and `CREDENTIALS_DIRECTORY` are used.
    pub env: Vec<(String, String)>,
    /// Flags in command-line order.
    pub flags: Vec<FlagSetting>,
}

/// Reads and merges every source, then validates the result.
///
/// The order of increasing precedence is: defaults, `-dev`, files, `-hcl`, environment, flags.
///
/// # Errors
///
/// Returns all errors, followed by the warnings. If a source cannot be read or parsed, the remaining validation is
/// skipped.
pub fn load(
    request: &ConfigSources,
    machine: &MachineFacts,
) -> Result<RuntimeConfig, AgentConfigProblems> {
    let mut merged = MergedConfig::default();
    merge_credentials(&mut merged, &request.env);
    if request.dev {
        merge_text(
            &mut merged,
            &SourceText::text("-dev", DEV_DEFAULTS),
            ConfigFormat::Hcl,
        );
    }
    if let Some(text) = &request.enrolled {
        let source = SourceText::text("identity/enrolled.json", text.reveal().as_str());
        merge_text(&mut merged, &source, ConfigFormat::Json);
    }
    for path in &request.paths {
        merge_path(&mut merged, path, request.format);
    }
    for text in &request.hcl {
        merge_text(
            &mut merged,
            &SourceText::text("-hcl", text),
            ConfigFormat::Hcl,
        );
    }
    merge_env(&mut merged, &request.env);
    for flag in &request.flags {
        merge_flag(&mut merged, flag);
    }
    let unread = |problem: &AgentConfigProblem| {
        matches!(problem.code, ProblemCode::Unreadable | ProblemCode::Syntax)
    };
    if merged.problems.iter().any(unread) {
        // Skip the remaining checks: a setting that seems to be missing may be in the source that could not be read.
        let mut problems = std::mem::take(&mut merged.problems);
        problems.sort_by_key(|problem| problem.code.is_warning());
        return Err(AgentConfigProblems(problems));
    }
    let mut config = build(&mut merged, machine, request.dev).map_err(AgentConfigProblems)?;
    if config.written_settings.0["auto_reload_config"] == true {
        let tls = [
            &config.tls.internal_rpc,
            &config.tls.https,
            &config.tls.grpc,
        ];
        let files = tls
            .into_iter()
            .flat_map(|tls| [&tls.ca_file, &tls.ca_path, &tls.cert_file, &tls.key_file]);
        config.watched_paths = request
            .paths
            .iter()
            .chain(files.flatten())
            .cloned()
            .collect();
    }
    Ok(config)
}

/// Uses the credentials that systemd passes to the service (systemd.exec(5), "Credentials").
fn merge_credentials(merged: &mut MergedConfig, env: &[(String, String)]) {
    let name = "CREDENTIALS_DIRECTORY";
    let Some((_, directory)) = env.iter().find(|(key, _)| key == name) else {
        return;
    };
    let path = Path::new(directory).join(SEALING_CREDENTIAL);
    if let Some(path) = path.to_str().filter(|_| path.is_file()) {
        merged.set("sealing_key_file", text_node(name, path));
    }
}

fn merge_text(merged: &mut MergedConfig, source: &Arc<SourceText>, format: ConfigFormat) {
    match hcl::read_with_duplicates(source, format) {
        Ok(document) => merged.merge_document(document),
        Err(error) => merged
            .problems
            .push(AgentConfigProblem::new(ProblemCode::Syntax, error.message).at(&error.span)),
    }
}

fn merge_path(merged: &mut MergedConfig, path: &Path, format: Option<ConfigFormat>) {
    if !path.is_dir() {
        merge_file(merged, path, format, true);
        return;
    }
    match directory(path) {
        Ok(files) => files
            .iter()
            .for_each(|file| merge_file(merged, file, format, false)),
        Err(error) => merged.problems.push(unreadable(path, &error)),
    }
}

/// Returns all entries of a directory in lexical order, including entries that are not configuration files.
fn directory(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        files.push(entry?.path());
        if files.len() > FILES_PER_DIRECTORY_MAX {
            let text = format!("the directory has more than {FILES_PER_DIRECTORY_MAX} files");
            return Err(std::io::Error::other(text));
        }
    }
    files.sort();
    Ok(files)
}

/// Reads and merges one file. `named` is true if the user specified the file explicitly, and false if it was found in a
/// directory.
pub(super) fn merge_file(
    merged: &mut MergedConfig,
    path: &Path,
    format: Option<ConfigFormat>,
    named: bool,
) {
    let ending = path.extension().and_then(|ending| ending.to_str());
    let own = match ending.map(str::to_ascii_lowercase).as_deref() {
        Some("hcl") => Some(ConfigFormat::Hcl),
        Some("json") => Some(ConfigFormat::Json),
        _ => None,
    };
    // Skip unrecognized directory entries. A file that the user specified explicitly is never skipped.
    if !named && (own.or(format).is_none() || !path.is_file()) {
        return merged.problems.extend(skipped_item_warning(path));
    }
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) => return merged.problems.push(unreadable(path, &error)),
    };
    let Some(format) = own.or(format) else {
        let message = format!(
            "{}: the file name does not end in .hcl or .json",
            path.display()
        );
        let problem = AgentConfigProblem::new(ProblemCode::Unreadable, message);
        let hint = "add -config-format=hcl or -config-format=json";
        return merged.problems.push(problem.hint(hint));
    };
    if text.trim().is_empty() {
        // Empty files are valid, as in Consul, even for JSON. The warning helps if a full disk truncated the file.
        let message = format!("{} is empty: it sets nothing", path.display());
        return merged
            .problems
            .push(AgentConfigProblem::new(ProblemCode::Advice, message));
    }
    let source = SourceText::text(path.display().to_string(), text);
    let before = merged.problems.len();
    merge_text(merged, &source, format);
    if matches!(ending, Some("yaml" | "yml"))
        && let Some(problem) = merged.problems.get_mut(before)
        && problem.code == ProblemCode::Syntax
    {
        problem.hint =
            Some("YAML is only for config entries; write this file in HCL or JSON".to_owned());
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> AgentConfigProblem {
    AgentConfigProblem::new(
        ProblemCode::Unreadable,
        format!("{}: {error}", path.display()),
    )
}

fn merge_env(merged: &mut MergedConfig, env: &[(String, String)]) {
    let find = |name: &str| {
        env.iter()
            .find(|(key, value)| key == name && !value.is_empty())
    };
    for name in ["CONSUL_LOCAL_CONFIG", "WEFT_LOCAL_CONFIG"] {
        if let Some((_, text)) = find(name) {
            merge_text(merged, &SourceText::text(name, text), ConfigFormat::Hcl);
        }
    }
    for (name, key) in [
        ("CONSUL_BIND_INTERFACE", "bind_addr"),
        ("CONSUL_CLIENT_INTERFACE", "client_addr"),
    ] {
        if let Some((_, interface)) = find(name) {
            let template = format!("{{{{ GetInterfaceIP \"^{interface}$\" }}}}");
            merged.set(key, text_node(name, &template));
        }
    }
    if let Some((name, path)) = find("CONSUL_DATA_DIR") {
        merged.set("data_dir", text_node(name, path));
    }
    let mut known = Vec::new();
    for (path, key) in schema::walk() {
        if key.effect != KeyEffect::Honoured || !has_text_form(key.kind) {
            continue;
        }
        let name = format!("WEFT_{}", path.replace('.', "_").to_uppercase());
        if let Some((_, value)) = find(&name) {
            merge_env_value(merged, &path, key.kind, &name, value);
        }
        known.push(name);
    }
    let misspelt = env
        .iter()
        .filter_map(|(name, _)| misspelt_variable(name, &known));
    merged.problems.extend(misspelt);
}

/// Returns a warning if `name` looks like a misspelling of a known variable. Other unknown `WEFT_*` variables are
/// ignored, because commands, scripts and Kubernetes also set them.
fn misspelt_variable(name: &str, known: &[String]) -> Option<AgentConfigProblem> {
    let edits_max = (name.strip_prefix("WEFT_")?.len() / 6).min(2);
    let names = known.iter().map(|known| (known, known));
    let nearest =
        weft_base::nearest_name(name, names, edits_max).filter(|nearest| *nearest != name)?;
    let message = format!("the variable {name} has no effect; did you mean {nearest}?");
    Some(AgentConfigProblem::new(ProblemCode::Advice, message))
}

/// Returns `true` if a value of this kind can be written as a single string.
fn has_text_form(kind: ValueKind) -> bool {
    matches!(
        kind,
        ValueKind::Bool
            | ValueKind::Int
            | ValueKind::Float
            | ValueKind::Text
            | ValueKind::Duration
            | ValueKind::TextList
    )
}

/// Sets a key from the environment; lists are separated by commas.
fn merge_env_value(
    merged: &mut MergedConfig,
    path: &str,
    kind: ValueKind,
    name: &str,
    value: &str,
) {
    if matches!(kind, ValueKind::TextList) {
        value
            .split(',')
            .map(str::trim)
            .for_each(|item| merged.set(path, text_node(name, item)));
    } else {
        merged.set(path, text_node(name, value));
    }
}

fn merge_flag(merged: &mut MergedConfig, flag: &FlagSetting) {
    let shown = format!("flag {}", flag.name);
    let is_map = schema::lookup(flag.key).is_some_and(|key| matches!(key.kind, ValueKind::TextMap));
    if !is_map {
        merged.set(flag.key, text_node(shown, &flag.value));
        return;
    }
    // As in Consul, the first colon separates key and value; without a colon the value is empty.
    let (key, value) = flag.value.split_once(':').unwrap_or((&flag.value, ""));
    let source = SourceText::flag(shown.clone(), flag.value.clone());
    let span = SourceSpan::whole(&source);
    let entry = HclEntry {
        key: key.to_owned(),
        span: span.clone(),
        form: EntrySyntax::Attribute,
        node: text_node(shown, value),
    };
    let map = HclNode {
        span,
        value: HclValue::Object(entry.into()),
    };
    merged.set(flag.key, map);
}
