//! Suggests replacements for an unknown command, based on synonyms and spelling.

use clap::Command;
use weft_base::platform::PlatformFeature;
use weft_base::{likely_edits, nearest_name};

use super::summary_of;

const SUGGESTIONS_MAX: usize = 4;

/// Maps common terms and commands from other tools to the equivalent weft commands. Plural forms also match.
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (
        &["health", "healthcheck"],
        &["status", "check", "explain health"],
    ),
    (
        &[
            "doctor", "diagnose", "analyze", "verify", "finding", "problem",
        ],
        &["check", "explain"],
    ),
    (
        &["cluster", "cluster-info", "overview", "summary", "state"],
        &["status"],
    ),
    (
        &["leader", "raft", "quorum", "server"],
        &["status", "operator raft list-peers"],
    ),
    (
        &["ps", "svc", "instance", "endpoint", "app"],
        &["services list"],
    ),
    (
        &["ls", "list", "get", "show"],
        &["services list", "nodes", "config list", "kv get"],
    ),
    (
        &["describe", "inspect", "why"],
        &["explain", "services list"],
    ),
    (&["host", "vm"], &["nodes"]),
    (
        &["pod", "docker", "compose"],
        &["services list", "containers"],
    ),
    (&["log", "tail"], &["monitor", "tap"]),
    (
        &["metric", "traffic", "graph", "topology", "viz", "latency"],
        &["edges", "stat", "top"],
    ),
    (&["trace", "request"], &["tap", "explain request"]),
    (&["history", "diff"], &["changes", "apply"]),
    (&["token"], &["acl token", "join-token"]),
    (
        &["permission", "rbac", "auth", "user"],
        &["acl", "acl why", "login"],
    ),
    (&["whoami"], &["acl token read"]),
    (
        &["allow", "deny", "block", "authz", "firewall"],
        &["intention create"],
    ),
    (&["backup", "dump"], &["snapshot save"]),
    (
        &["start", "serve", "up", "dev", "daemon"],
        &["agent", "run"],
    ),
    (
        &["stop", "down", "kill"],
        &["services deregister", "maint", "leave"],
    ),
    (&["shutdown", "quit"], &["leave"]),
    (&["install", "bootstrap", "new"], &["init", "setup"]),
    (&["drain", "cordon", "uncordon", "maintenance"], &["maint"]),
    (
        &["rollout", "rollback", "deploy", "split", "release"],
        &["canary", "apply"],
    ),
    (
        &["route", "gateway", "ingress", "timeout", "retry"],
        &["apply", "config list"],
    ),
    (&["cert", "certificate"], &["ca", "tls cert", "acme"]),
    (&["key", "value", "store"], &["kv", "keyring"]),
    (&["ns", "project"], &["namespace"]),
    (&["dc", "datacenter"], &["catalog datacenters"]),
    (&["peer", "multicluster", "federation"], &["peering"]),
    (
        &["inject", "mesh", "envoy"],
        &["run", "proxy status", "connect envoy"],
    ),
    (&["dns", "dig", "resolve", "lookup"], &["explain dns"]),
    (&["lint", "configtest"], &["validate"]),
    (
        &["rm", "remove", "delete"],
        &[
            "services deregister",
            "config delete",
            "intention delete",
            "kv delete",
        ],
    ),
];

/// Groups of synonymous subcommand verbs. Within a group, earlier verbs are suggested first.
const VERBS: &[&[&str]] = &[
    &["list", "ls", "list-peers", "status"],
    &[
        "read", "get", "show", "describe", "inspect", "info", "cat", "view", "status", "list",
    ],
    &[
        "create", "add", "new", "register", "put", "write", "set", "make", "generate", "start",
        "allow", "deny",
    ],
    &["update", "edit", "change", "modify", "set", "write", "put"],
    &[
        "delete",
        "rm",
        "remove",
        "del",
        "deregister",
        "unregister",
        "destroy",
        "revoke",
        "remove-peer",
    ],
    &["save", "backup", "create", "take", "dump", "export"],
    &["restore", "load", "import"],
    &["abort", "rollback", "cancel", "stop", "undo"],
];

/// A command and its path from the root of the command tree.
#[derive(Clone)]
struct CommandPath<'a> {
    names: Vec<&'a str>,
    command: &'a Command,
}

impl<'a> CommandPath<'a> {
    fn children(&self) -> impl Iterator<Item = Self> {
        let visible = self
            .command
            .get_subcommands()
            .filter(|command| !command.is_hide_set() && is_available(command));
        visible.map(|command| Self {
            names: [&self.names[..], &[command.get_name()]].concat(),
            command,
        })
    }

    fn child(&self, name: &str) -> Option<Self> {
        self.children()
            .find(|child| child.command.get_name() == name)
    }

    /// Returns all visible descendants in breadth-first order, so that shorter paths come first.
    fn descendants(&self) -> Vec<Self> {
        let mut found: Vec<Self> = self.children().collect();
        let mut next = 0;
        while let Some(path) = found.get(next) {
            let children: Vec<Self> = path.children().collect();
            found.extend(children);
            next += 1;
        }
        found
    }

    fn has_name(&self, word: &str) -> bool {
        singular(self.command.get_name()) == singular(word)
    }

    /// Returns the subcommands that are named by a synonym of `word`.
    fn children_by_verb(&self, word: &str) -> Vec<Self> {
        let synonyms = VERBS
            .iter()
            .filter(|verbs| verbs.contains(&word))
            .flat_map(|verbs| *verbs);
        synonyms.filter_map(|verb| self.child(verb)).collect()
    }

    /// Extends the path with each of `words` in turn, stopping at the first word that matches no subcommand.
    fn extended(self, words: &[&str]) -> Self {
        let Some((word, rest)) = words.split_first() else {
            return self;
        };
        let child = self
            .child(word)
            .or_else(|| self.children_by_verb(word).into_iter().next());
        child.map_or(self, |child| child.extended(rest))
    }

    fn text(&self) -> String {
        [&["weft"], &self.names[..]].concat().join(" ")
    }
}

/// Outside Windows, `weft service` can only be a misspelling of `weft services`.
fn is_available(command: &Command) -> bool {
    let manages_windows_service =
        command.get_name() == "service" && command.find_subcommand("install").is_some();
    !manages_windows_service || PlatformFeature::WindowsServices.is_supported()
}

fn singular(word: &str) -> String {
    match word.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None if word.ends_with("us") || word.len() < 4 => word.to_owned(),
        None => word.strip_suffix('s').unwrap_or(word).to_owned(),
    }
}

/// Returns the error message for an unknown command, including suggestions.
pub(in crate::cli) fn unknown_command_message(root: &Command, argv: &[String]) -> String {
    let words: Vec<&str> = argv
        .iter()
        .skip(1)
        .map(String::as_str)
        .take_while(|word| !word.starts_with('-'))
        .collect();
    let root = CommandPath {
        names: Vec::new(),
        command: root,
    };
    let mut parent = root.clone();
    let mut remaining = &words[..];
    while let Some(child) = remaining.first().and_then(|word| parent.child(word)) {
        parent = child;
        remaining = &remaining[1..];
    }
    let unknown =
        weft_base::terminal::printable_line(remaining.first().copied().unwrap_or_default());
    let mut message = format!("error: unrecognized subcommand '{unknown}'\n\n");
    let suggestions = suggest(&root, &parent, remaining);
    if !suggestions.is_empty() {
        let width = suggestions
            .iter()
            .map(|path| path.text().len())
            .max()
            .unwrap_or_default();
        message.push_str("Did you mean:\n");
        for path in &suggestions {
            message.push_str(&format!(
                "  {:<width$}  {}\n",
                path.text(),
                summary_of(path.command)
            ));
        }
        message.push('\n');
    }
    if parent.names.is_empty() {
        message + "`weft help --all` lists all commands."
    } else {
        let names: Vec<&str> = parent
            .children()
            .map(|child| child.command.get_name())
            .collect();
        message
            + &format!(
                "The subcommands of `{}` are: {}.",
                parent.text(),
                names.join(", ")
            )
    }
}

/// Returns the suggested commands. The first element of `words` is the unknown subcommand of `parent`.
fn suggest<'a>(
    root: &CommandPath<'a>,
    parent: &CommandPath<'a>,
    words: &[&str],
) -> Vec<CommandPath<'a>> {
    let lowercase: Vec<String> = words.iter().map(|word| word.to_lowercase()).collect();
    let words: Vec<&str> = lowercase.iter().map(String::as_str).collect();
    let mut found = match words[..] {
        // Handle kubectl's verb-noun order, as in `get nodes` and `delete intention`.
        [verb, noun, ..] if VERBS.iter().any(|verbs| verbs.contains(&verb)) => {
            let lists = verb == "get" && noun.ends_with('s');
            let verb = if lists { "list" } else { verb };
            by_synonym(root, parent, noun)
                .into_iter()
                .map(|path| path.extended(&[verb]))
                .collect()
        }
        _ => Vec::new(),
    };
    if let (true, Some((word, rest))) = (found.is_empty(), words.split_first()) {
        found = by_synonym(root, parent, word);
        if found.is_empty() {
            found = by_spelling(root, parent, word);
        }
        // The unknown word may be an argument for `list`, as in `weft services orders`.
        if found.is_empty() {
            found.extend(
                parent
                    .child("list")
                    .filter(|list| list.command.get_positionals().next().is_some()),
            );
        }
        found = found.into_iter().map(|path| path.extended(rest)).collect();
    }
    let mut seen = std::collections::BTreeSet::new();
    found.retain(|path| seen.insert(path.text()));
    found.truncate(SUGGESTIONS_MAX);
    found
}

/// Finds commands by name or synonym. Tries the matching rules in order and returns the first non-empty result.
fn by_synonym<'a>(
    root: &CommandPath<'a>,
    parent: &CommandPath<'a>,
    word: &str,
) -> Vec<CommandPath<'a>> {
    let from_table = || {
        let rows = SYNONYMS
            .iter()
            .filter(|(words, _)| words.iter().any(|known| singular(known) == singular(word)));
        let commands = rows.flat_map(|(_, commands)| *commands);
        commands
            .filter_map(|names| {
                names
                    .split(' ')
                    .try_fold(root.clone(), |path, name| path.child(name))
            })
            .collect()
    };
    let with_name = |paths: Vec<CommandPath<'a>>| {
        paths
            .into_iter()
            .filter(|path| path.has_name(word))
            .collect()
    };
    let from_table_below_parent = || {
        let mut paths: Vec<CommandPath<'a>> = from_table();
        paths.retain(|path| path.names.starts_with(&parent.names));
        paths
    };
    let is_top_level = parent.names.is_empty();
    let rules: [&dyn Fn() -> Vec<CommandPath<'a>>; 6] = [
        &|| with_name(parent.children().collect()),
        &|| {
            if is_top_level {
                from_table()
            } else {
                parent.children_by_verb(word)
            }
        },
        &|| with_name(parent.descendants()),
        &from_table_below_parent,
        &|| with_name(root.children().collect()),
        &from_table,
    ];
    rules
        .iter()
        .map(|rule| rule())
        .find(|paths| !paths.is_empty())
        .unwrap_or_default()
}

fn by_spelling<'a>(
    root: &CommandPath<'a>,
    parent: &CommandPath<'a>,
    word: &str,
) -> Vec<CommandPath<'a>> {
    let children = parent
        .children()
        .map(|child| (child.command.get_name(), child));
    if let Some(nearest) = nearest_name(word, children, likely_edits(word)) {
        return vec![nearest];
    }
    let abbreviated: Vec<_> = parent
        .children()
        .filter(|child| word.len() > 1 && child.command.get_name().starts_with(word))
        .collect();
    if !abbreviated.is_empty() {
        return abbreviated;
    }
    let descendants = parent.descendants();
    let known_words = SYNONYMS.iter().flat_map(|(words, _)| *words).copied();
    let known_words = known_words.chain(descendants.iter().map(|path| path.command.get_name()));
    // Allow fewer edits here, because with so many candidates any short word would match something.
    let corrected = nearest_name(
        word,
        known_words.map(|known| (known, known)),
        word.len() / 5,
    );
    corrected
        .map(|corrected| by_synonym(root, parent, corrected))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::built_command;

    fn suggestions_for(root: &Command, line: &str) -> Vec<String> {
        let argv: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let message = unknown_command_message(root, &argv);
        let lines = message
            .lines()
            .filter_map(|line| line.strip_prefix("  weft "));
        lines
            .map(|line| line.split("  ").next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn intended_command_is_suggested_first() {
        let root = built_command();
        for (line, expected) in [
            ("weft logs", "monitor"),
            ("weft health", "status"),
            ("weft helth", "status"),
            ("weft token", "acl token"),
            ("weft tokens ls", "acl token list"),
            ("weft policies", "acl policy"),
            ("weft node", "nodes"),
            ("weft service list", "services list"),
            ("weft intentions add web db", "intention create"),
            ("weft get nodes", "nodes"),
            ("weft get services", "services list"),
            ("weft get intentions", "intention list"),
            ("weft delete intention web db", "intention delete"),
            ("weft create token", "acl token create"),
            ("weft register web.hcl", "services register"),
            ("weft restore backup.snap", "snapshot restore"),
            ("weft backup", "snapshot save"),
            ("weft services rm web", "services deregister"),
            ("weft services ls", "services list"),
            ("weft kv set a b", "kv put"),
            ("weft kv ls", "kv get"),
            ("weft config get", "config read"),
            ("weft config apply", "apply"),
            ("weft snapshot create", "snapshot save"),
            ("weft intention allow web db", "intention create"),
            ("weft acl tokens", "acl token"),
            ("weft operator list-peers", "operator raft list-peers"),
            ("weft stop cache", "services deregister"),
            ("weft services orders", "services list"),
            ("weft stauts", "status"),
            ("weft Members", "members"),
            ("weft snap save", "snapshot save"),
            ("weft kv dleete", "kv delete"),
        ] {
            assert_eq!(
                suggestions_for(&root, line).first().map(String::as_str),
                Some(expected),
                "{line}"
            );
        }
    }

    #[test]
    fn unknown_subcommand_without_match_lists_available_subcommands() {
        let root = built_command();
        assert!(suggestions_for(&root, "weft xylophone").is_empty());
        let argv = ["weft", "kv", "xylophone"].map(str::to_owned);
        assert!(
            unknown_command_message(&root, &argv)
                .ends_with("`weft kv` are: count, delete, diff, export, get, history, import, persist, put, renew, rollback.")
        );
    }

    #[test]
    fn synonym_table_refers_only_to_existing_commands() {
        let root = built_command();
        for (words, commands) in SYNONYMS {
            assert!(
                words
                    .iter()
                    .all(|word| root.find_subcommand(word).is_none()),
                "{words:?}"
            );
            for names in *commands {
                let command = names
                    .split(' ')
                    .try_fold(&root, |command, name| command.find_subcommand(name));
                assert!(command.is_some(), "{names}");
            }
        }
    }
}
