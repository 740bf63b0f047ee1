//! Selects, lists and compares versions. Shared by the history of keys and of config entries.

use similar::TextDiff;
use weft_api::history::VersionOrigin;

use super::failure::{CliExit, CliFailure};
use super::output::row;

/// The flags of a `diff` command.
#[derive(clap::Args)]
pub(super) struct VersionRangeArgs {
    /// Index of the old version; default: the version before -to
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Index of the new version; default: the current version
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
}

/// The versions of one record, newest first.
pub(super) struct VersionList<'a> {
    /// The record's name, for messages.
    pub(super) subject: &'a str,
    /// The command that lists the versions, for hints.
    pub(super) history_command: String,
    pub(super) origins: Vec<&'a VersionOrigin>,
}

impl VersionList<'_> {
    /// Returns the positions of the old and the new version.
    pub(super) fn range(&self, args: &VersionRangeArgs) -> Result<(usize, usize), CliFailure> {
        let new = args.to.map_or(Ok(0), |index| self.position(index))?;
        Ok((self.position_or_before(args.from, new)?, new))
    }

    /// Returns the position of the version `index`, or by default of the version before the position `newer`.
    pub(super) fn position_or_before(
        &self,
        index: Option<u64>,
        newer: usize,
    ) -> Result<usize, CliFailure> {
        match index {
            Some(index) => self.position(index),
            None if newer + 1 < self.origins.len() => Ok(newer + 1),
            None => Err(self.not_found("no earlier version")),
        }
    }

    fn position(&self, index: u64) -> Result<usize, CliFailure> {
        let position = self
            .origins
            .iter()
            .position(|origin| origin.modify_index == index);
        position.ok_or_else(|| self.not_found(&format!("no version {index}")))
    }

    fn not_found(&self, what: &str) -> CliFailure {
        CliFailure::new(
            CliExit::NotFound,
            format!("the history of {} has {what}", self.subject),
        )
        .hint(format!("{} lists the versions", self.history_command))
    }

    /// Returns a unified diff between the texts of the versions at two positions. The diff is empty if the texts are
    /// equal.
    pub(super) fn diff(&self, old: usize, new: usize, text_at: impl Fn(usize) -> String) -> String {
        let label = |position: usize| {
            let origin = self.origins[position];
            let deleted = if origin.deleted { " (deleted)" } else { "" };
            format!("{}@{}{deleted}", self.subject, origin.modify_index)
        };
        TextDiff::from_lines(text_at(old), text_at(new))
            .unified_diff()
            .missing_newline_hint(false)
            .header(&label(old), &label(new))
            .to_string()
    }
}

/// Returns the columns Version, Time and By.
pub(super) fn origin_cells(origin: &VersionOrigin) -> Vec<String> {
    // Strip the milliseconds from the timestamp.
    let time = origin
        .modify_time
        .get(..19)
        .map_or_else(|| "unknown".to_owned(), |seconds| format!("{seconds}Z"));
    let authors = [origin.author.as_str(), origin.accessor_id.as_str()];
    let author = authors.into_iter().find(|author| !author.is_empty());
    row([
        &origin.modify_index.to_string(),
        &time,
        author.unwrap_or("-"),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_list<T>(run: impl FnOnce(&VersionList<'_>) -> T) -> T {
        let origins = [9, 7, 4].map(|modify_index| VersionOrigin {
            modify_index,
            ..VersionOrigin::default()
        });
        run(&VersionList {
            subject: "k",
            history_command: String::new(),
            origins: origins.iter().collect(),
        })
    }

    #[test]
    fn range_defaults_to_the_last_change() {
        let range = |from, to| {
            with_list(|list| {
                list.range(&VersionRangeArgs { from, to })
                    .map_err(|failure| failure.message().to_owned())
            })
        };
        assert_eq!(range(None, None), Ok((1, 0)));
        assert_eq!(range(None, Some(7)), Ok((2, 1)));
        assert_eq!(range(Some(4), None), Ok((2, 0)));
        assert_eq!(
            range(None, Some(4)),
            Err("the history of k has no earlier version".to_owned())
        );
        assert_eq!(
            range(Some(5), None),
            Err("the history of k has no version 5".to_owned())
        );
    }

    #[test]
    fn diff_names_both_versions() {
        let texts = ["a\nc", "a\nb", "a\nb"];
        let diff =
            |old, new| with_list(|list| list.diff(old, new, |position| texts[position].to_owned()));
        assert_eq!(
            diff(1, 0),
            "--- k@7\n+++ k@9\n@@ -1,2 +1,2 @@\n a\n-b\n+c\n"
        );
        assert_eq!(diff(2, 1), "");
    }
}
