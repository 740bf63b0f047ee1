//! Finds and parses the config entry files specified on the command line.

use std::path::Path;
use std::sync::Arc;

use weft_catalog::config_entry::Kind;
use weft_config::hcl::SyntaxError;
use weft_config::hcl::tree::{HclNode, SourceText};
use weft_config::{AgentConfigProblem, ProblemCode};

use super::problems::PROBLEMS_MAX;
use super::resource;
use crate::failure::{CliExit, CliFailure};
use crate::object_file::{self, ParsedFile, has_extension, is_yaml};

/// The parsed content of the paths on a command line.
#[derive(Default)]
pub(crate) struct EntryFiles {
    pub(super) documents: Vec<EntryDocument>,
    /// Syntax errors and warnings about skipped files.
    pub(super) problems: Vec<AgentConfigProblem>,
}

/// A file, a YAML document, or an item of a top-level list.
pub(super) struct EntryDocument {
    /// Index of the command-line path that this document was read from.
    pub(super) input: usize,
    pub(super) node: HclNode,
}

impl EntryFiles {
    pub(crate) fn read(paths: &[String]) -> Result<Self, CliFailure> {
        let mut files = Self::default();
        for (input, path) in paths.iter().enumerate() {
            if Path::new(path).is_dir() {
                files.read_directory(input, path)?;
            } else {
                files.add(input, &object_file::source(path, CliExit::Negative)?);
            }
        }
        Ok(files)
    }

    /// Returns `true` if each of the `count` input paths contains exactly one Consul-style config entry or Kubernetes
    /// resource.
    pub(crate) fn has_one_entry_each(&self, count: usize) -> bool {
        let has_kind = |one: &EntryDocument| {
            one.node.member("Kind").is_some() && resource::list_items(&one.node).is_none()
        };
        self.problems.is_empty()
            && self.documents.iter().map(|one| one.input).eq(0..count)
            && self.documents.iter().all(has_kind)
    }

    /// Returns the name of the first file that appears to contain config entries.
    pub(crate) fn first_with_entries(&self) -> Option<String> {
        let document = self
            .documents
            .iter()
            .find(|one| resembles_entries(&one.node))?;
        Some(document.node.span.source.name.clone())
    }

    /// Returns `true` if all files appear to contain config entries rather than agent configuration.
    pub(crate) fn has_only_entries(&self) -> bool {
        let nodes = self.documents.iter().map(|one| &one.node);
        let mut nodes = nodes
            .filter(|node| node.members().next().is_some())
            .peekable();
        let mut broken = self
            .problems
            .iter()
            .filter_map(|problem| problem.span.as_ref());
        (nodes.peek().is_some() || broken.any(|span| is_yaml(&span.source.name)))
            && nodes.all(|node| resembles_entries(node) || node.member("apiVersion").is_some())
    }

    fn read_directory(&mut self, input: usize, path: &str) -> Result<(), CliFailure> {
        let failed = |why: &str| CliFailure::new(CliExit::Negative, format!("{path}: {why}"));
        let listed = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut listed = listed.map_err(|why| failed(&why.to_string()))?;
        listed.sort_by_key(std::fs::DirEntry::file_name);
        let mut has_files = false;
        for item in listed {
            let file = item.path().to_string_lossy().into_owned();
            let is_hidden = item.file_name().as_encoded_bytes().starts_with(b".");
            let is_supported = is_yaml(&file) || has_extension(&file, ["hcl", "json"]);
            let why = match (is_hidden, is_supported) {
                // Silently skip hidden items such as `.git`.
                (true, false) => continue,
                (true, true) => "hidden files are not read",
                _ if item.path().is_dir() => "subdirectories are not read",
                (false, false) => "only .hcl, .json, .yaml and .yml files are read",
                (false, true) => {
                    let source = object_file::source(&file, CliExit::Negative)?;
                    match object_file::parse(&source) {
                        // Skip unrelated YAML files, such as Compose files.
                        Ok(ParsedFile { documents, .. })
                            if is_yaml(&file)
                                && !documents.is_empty()
                                && !documents.iter().any(resembles_entries) =>
                        {
                            "it contains no config entries"
                        }
                        parsed => {
                            self.add_parsed(input, &source, parsed);
                            has_files = true;
                            continue;
                        }
                    }
                }
            };
            self.problems.push(AgentConfigProblem::new(
                ProblemCode::Advice,
                format!("skipped {file}: {why}"),
            ));
        }
        if has_files {
            return Ok(());
        }
        Err(failed(
            "no .hcl, .json, .yaml or .yml file with config entries; subdirectories are not read",
        ))
    }

    pub(super) fn add(&mut self, input: usize, source: &Arc<SourceText>) {
        self.add_parsed(input, source, object_file::parse(source));
    }

    /// Adds the documents of a parsed file and records its problems. Documents are added even if the file is too large
    /// or has duplicate keys, so that `weft validate` can still distinguish config entries from agent configuration.
    fn add_parsed(
        &mut self,
        input: usize,
        source: &SourceText,
        parsed: Result<ParsedFile, SyntaxError>,
    ) {
        if let Some(message) = object_file::size_refusal(source) {
            let problem = AgentConfigProblem::new(ProblemCode::Unreadable, message);
            self.problems
                .push(problem.hint("split the file, and apply the parts separately"));
        }
        let parsed = parsed.unwrap_or_else(|error| {
            let problem = AgentConfigProblem::new(ProblemCode::Syntax, error.message);
            self.problems.push(problem.at(&error.span));
            ParsedFile::default()
        });
        for duplicate in parsed.duplicates.iter().take(PROBLEMS_MAX) {
            let is_header =
                duplicate.parents.is_empty() && duplicate.replaced.key.eq_ignore_ascii_case("Kind");
            let hint = if is_header {
                "use one file for each entry, or in YAML separate entries with a line \"---\""
            } else {
                "set the key once"
            };
            self.problems
                .push(AgentConfigProblem::from(duplicate).hint(hint));
        }
        let documents = parsed.documents.into_iter();
        self.documents
            .extend(documents.map(|node| EntryDocument { input, node }));
    }
}

/// Returns `true` if a document appears to be input for `weft apply`, even if it contains typos.
fn resembles_entries(node: &HclNode) -> bool {
    let has = |name| node.member(name).is_some();
    if let Some(items) = resource::list_items(node) {
        return items.iter().any(resembles_entries);
    }
    if has("apiVersion") {
        return resource::resembles_entry(node);
    }
    has("Kind")
        || has("SourceName")
        || (has("Name") && !has("services"))
        || node
            .members()
            .any(|entry| nearest_kind(&entry.key).is_some())
}

/// Returns the config entry kind (or `intention`) that is most similar to `word`.
pub(super) fn nearest_kind(word: &str) -> Option<&'static str> {
    let kinds = Kind::ALL
        .iter()
        .map(|kind| kind.as_str())
        .chain(["intention"]);
    let word = word.to_ascii_lowercase().replace('_', "-");
    weft_base::nearest_name(
        &word,
        kinds.map(|kind| (kind, kind)),
        (word.len() / 4).min(2),
    )
}
