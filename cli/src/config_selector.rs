//! Selects a config entry on the command line, and suggests a correction if its kind or name does not exist.

use weft_api::config_entries::ConfigEntryHeader;
use weft_base::ShellCommand;
use weft_catalog::config_entry::{BOUND_API_GATEWAY, Kind};
use weft_proto::service_name::ServiceName;

use crate::absent_objects::{closest_existing, with_closest};
use crate::client::AgentHttpClient;
use crate::config_entry::has_namespaces;
use crate::failure::{CliExit, CliFailure};
use crate::service_names::locate;

/// Error message that weft and Consul return for an unsupported kind.
const UNKNOWN_KIND: &str = "invalid config entry kind";

#[derive(Default, clap::Args)]
pub(crate) struct ConfigSelectorArgs {
    /// Entry as KIND/NAME or KIND/NAMESPACE/NAME, or only its kind if NAME follows
    #[arg(value_name = "KIND/NAME")]
    entry: Option<String>,
    /// Name of the entry, if the first argument is only a kind
    #[arg(value_name = "NAME")]
    entry_name: Option<String>,
    /// Kind of the entry, instead of the argument
    #[arg(long)]
    kind: Option<String>,
    /// Name of the entry, instead of the argument
    #[arg(long)]
    name: Option<String>,
}

/// A config entry selected on the command line. The entry may not exist.
pub(crate) struct SelectedConfigEntry {
    /// A client for the entry's namespace.
    pub(crate) client: AgentHttpClient,
    pub(crate) kind: String,
    /// Name of the entry, qualified with its namespace unless the namespace is `default`.
    pub(crate) key: String,
}

impl ConfigSelectorArgs {
    /// Selects an entry that is given as one argument.
    pub(crate) fn of_entry(entry: &str) -> Self {
        Self {
            entry: Some(entry.to_owned()),
            ..Self::default()
        }
    }

    pub(crate) async fn select(
        &self,
        client: &AgentHttpClient,
    ) -> Result<SelectedConfigEntry, CliFailure> {
        let (kind, name) = self.kind_and_name()?;
        let (client, key) = if has_namespaces(kind) {
            locate(client, name).await
        } else {
            (client.without_namespace(), name.to_owned())
        };
        let kind = kind.to_owned();
        Ok(SelectedConfigEntry { client, kind, key })
    }

    fn kind_and_name(&self) -> Result<(&str, &str), CliFailure> {
        let words = [&self.kind, &self.entry, &self.entry_name, &self.name];
        let words: Vec<&str> = words.into_iter().filter_map(Option::as_deref).collect();
        match words[..] {
            [word] if self.entry.is_some() => parse_entry(word),
            [kind] if self.kind.is_some() => Err(missing_name(kind)),
            [kind, name] if self.kind.is_some() || !kind.contains('/') => Ok((kind, name)),
            [] | [_] => Err(missing_kind(
                "the kind and name of a config entry are required",
            )),
            _ => Err(CliFailure::usage("too many arguments for one config entry")
                .hint("use either KIND/NAME, or KIND NAME, or -kind and -name")),
        }
    }
}

/// Parses `KIND/NAME`, or a kind that has only one entry.
fn parse_entry(word: &str) -> Result<(&str, &str), CliFailure> {
    if let Some(kind_and_name) = word.split_once('/') {
        return Ok(kind_and_name);
    }
    if let Ok(kind) = Kind::parse(word) {
        let name = kind.fixed_name().ok_or_else(|| missing_name(word))?;
        return Ok((word, name));
    }
    let failure = missing_kind(&format!("{word:?} is not of the form KIND/NAME"));
    let closest = closest_kind(word).map(|kind| {
        let name = Kind::parse(&kind).ok().and_then(Kind::fixed_name);
        format!("{kind}/{}", name.unwrap_or("NAME"))
    });
    Err(with_closest(failure, closest))
}

fn missing_kind(message: &str) -> CliFailure {
    CliFailure::usage(message)
        .hint("specify an entry such as service-defaults/web; weft config list shows all entries")
}

fn missing_name(kind: &str) -> CliFailure {
    let list = ShellCommand::new("weft config list").arg(kind);
    CliFailure::usage(format!("the name of the {kind} entry is required"))
        .hint(format!("use {kind}/NAME or -name; {list} shows the names"))
}

impl SelectedConfigEntry {
    /// Returns `KIND/NAME`, as shown in command output.
    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.kind, self.key)
    }

    /// Returns the `KIND/NAME` label of the most similarly named existing entry of the same kind.
    pub(crate) async fn closest(&self) -> Option<String> {
        Some(format!("{}/{}", self.kind, self.closest_key().await?))
    }

    pub(crate) async fn closest_key(&self) -> Option<String> {
        let path = format!("/v1/config/{}", self.kind);
        let entries: Vec<ConfigEntryHeader> = self.client.get_as(&path, &[]).await.ok()?;
        // Compare names without the namespace. The allowed edit distance grows with length, so the prefix would make
        // short names match too loosely.
        let namespace = self.client.namespace();
        let written = ServiceName::from_key(namespace, &self.key);
        let name = closest_existing(written.name(), entries.into_iter().map(|entry| entry.name))?;
        Some(ServiceName::new(namespace, &name).key().into_owned())
    }

    /// Adds a spelling suggestion for the kind or name to a failed request for this entry.
    pub(crate) async fn with_suggestion(&self, failure: CliFailure) -> CliFailure {
        if failure.has_exit(CliExit::NotFound) {
            return with_closest(failure, self.closest().await);
        }
        with_kind_suggestion(failure, &self.kind)
    }
}

/// Returns `true` if a request failed because the agent does not support the kind.
pub(crate) fn is_unknown_kind(failure: &CliFailure) -> bool {
    failure.message().contains(UNKNOWN_KIND)
}

/// Adds a hint to an "unknown kind" error. The hint suggests the closest kind, or lists all kinds if no kind is
/// similar.
pub(crate) fn with_kind_suggestion(failure: CliFailure, kind: &str) -> CliFailure {
    if !is_unknown_kind(&failure) {
        return failure;
    }
    if Kind::parse(kind).is_ok() {
        return failure.hint("this agent's version does not support the kind");
    }
    let all: Vec<&str> = Kind::ALL.iter().map(|kind| kind.as_str()).collect();
    let failure = failure.hint(format!(
        "`weft config list` shows the entries of all kinds, which are {}",
        all.join(", ")
    ));
    with_closest(failure, closest_kind(kind))
}

/// Returns the kind that best matches `written`. Handles typos, plurals, and short forms such as `routers`.
fn closest_kind(written: &str) -> Option<String> {
    let kinds = || Kind::ALL.iter().map(|kind| kind.as_str());
    let lowercase = written.to_lowercase();
    let by_last_word = kinds().find(|kind| {
        let last_word = kind.rsplit('-').next().unwrap_or_default();
        last_word.trim_end_matches('s') == lowercase.trim_end_matches('s')
    });
    let by_spelling = || {
        let names = kinds().chain([BOUND_API_GATEWAY]).map(str::to_owned);
        closest_existing(written, names)
    };
    by_last_word.map(str::to_owned).or_else(by_spelling)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct SelectorTestCommand {
        #[command(flatten)]
        selector: ConfigSelectorArgs,
    }

    fn select(line: &str) -> String {
        let words = std::iter::once("read").chain(line.split_whitespace());
        let command = SelectorTestCommand::parse_from(words);
        match command.selector.kind_and_name() {
            Ok((kind, name)) => format!("{kind} {name}"),
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn arguments_and_flags_select_the_same_entry() {
        for line in [
            "service-defaults/shop/web",
            "service-defaults shop/web",
            "service-defaults --name shop/web",
            "--kind service-defaults shop/web",
            "--kind service-defaults --name shop/web",
        ] {
            assert_eq!(select(line), "service-defaults shop/web", "{line}");
        }
        assert_eq!(select("mesh"), "mesh mesh");
        assert_eq!(select("proxy-defaults"), "proxy-defaults global");
    }

    #[test]
    fn incomplete_or_conflicting_selectors_are_rejected() {
        for (line, expected) in [
            ("", "kind and name"),
            ("--name web", "kind and name"),
            ("web", "KIND/NAME"),
            ("service-router", "name of the service-router entry"),
            ("--kind mesh", "name of the mesh entry"),
            ("service-router/web service-router/db", "too many"),
            ("service-router/web --name db", "too many"),
            ("--kind mesh --name mesh other", "too many"),
        ] {
            assert!(select(line).contains(expected), "{line}: {}", select(line));
        }
    }

    #[test]
    fn misspelled_kind_suggests_closest_kind() {
        for (written, expected) in [
            ("service-default", Some("service-defaults")),
            ("ServiceRouter", Some("service-router")),
            ("intentions", Some("service-intentions")),
            ("splitters", Some("service-splitter")),
            ("web", None),
        ] {
            assert_eq!(closest_kind(written).as_deref(), expected, "{written}");
        }
    }
}
