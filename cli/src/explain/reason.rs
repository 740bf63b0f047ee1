//! Looks up the meaning of a reason ID or error code.
//!
//! The descriptions are parsed from the error reference in the user guide, which is embedded in the binary.

use serde_json::{Map, Value, json};

use crate::catalog_names::closest_name;
use crate::failure::CliResult;
use crate::output::{self, OutputFormat};

const ERRORS_PAGE: &str = include_str!("../../../docs/src/reference/errors-and-exit-codes.md");

pub(super) fn is_known(reason: &str) -> bool {
    !find(reason).is_empty()
}

/// Suggests the closest reason ID. If no ID is similar, lists the IDs with the same prefix.
pub(super) fn similar_ids_hint(reason: &str) -> Option<String> {
    if let Some(closest) = closest_name(reason, names()) {
        return Some(format!("did you mean {closest}?"));
    }
    let family = format!("{}.", reason.split('.').next().unwrap_or_default());
    let similar: Vec<&str> = names().filter(|name| name.starts_with(&family)).collect();
    (!similar.is_empty()).then(|| format!("similar reason ids: {}", similar.join(", ")))
}

/// Prints the description of a known reason ID.
pub(super) fn show(reason: &str, format: OutputFormat) -> CliResult {
    let found = find(reason);
    if format == OutputFormat::Json {
        let meanings = found.iter().map(|one| {
            let facts = one.facts.iter();
            let facts = facts.map(|(name, text)| (name.clone(), Value::from(text.clone())));
            json!({"Area": one.area, "Facts": facts.collect::<Map<_, _>>()})
        });
        let meanings: Vec<Value> = meanings.collect();
        return output::json(&json!({"Reason": reason, "Meanings": meanings}));
    }
    for one in found {
        output::line(format!("{reason} ({})", one.area))?;
        for (name, text) in &one.facts {
            output::line(format!("  {name}: {text}"))?;
        }
    }
    Ok(())
}

/// A table row from the error reference page.
struct ReasonTableRow<'a> {
    /// The heading above the table.
    area: &'a str,
    /// Column headers.
    heads: Vec<&'a str>,
    cells: Vec<&'a str>,
}

struct ReasonMeaning {
    area: String,
    /// Column header and text of each non-empty cell.
    facts: Vec<(String, String)>,
}

fn cells(line: &str) -> Option<Vec<&str>> {
    let inner = line.strip_prefix("| ")?.strip_suffix('|')?;
    Some(inner.split(" |").map(str::trim).collect())
}

fn rows() -> impl Iterator<Item = ReasonTableRow<'static>> {
    let mut area = "";
    let mut heads = Vec::new();
    ERRORS_PAGE.lines().filter_map(move |line| {
        if let Some(heading) = line.strip_prefix("## ") {
            area = heading;
        }
        let Some(cells) = cells(line) else {
            // The table has ended, so reset the header row for the next table.
            if !line.starts_with('|') {
                heads.clear();
            }
            return None;
        };
        if heads.is_empty() {
            heads = cells;
            return None;
        }
        let heads = heads.clone();
        Some(ReasonTableRow { area, heads, cells })
    })
}

/// Returns the reason IDs in a row's first cell, such as "`raft.stopped`, `raft.disk_full`".
fn reasons(row: &ReasonTableRow<'static>) -> impl Iterator<Item = &'static str> {
    let first = row.cells.first().copied().unwrap_or_default();
    first.split(", ").map(|name| name.trim_matches('`'))
}

fn names() -> impl Iterator<Item = &'static str> {
    rows().flat_map(|row| reasons(&row).collect::<Vec<_>>())
}

/// Finds the rows for a reason ID. Falls back to the wildcard row for its prefix, such as `session.…`.
fn find(reason: &str) -> Vec<ReasonMeaning> {
    let is_family = |name: &str| {
        let begin = name.strip_suffix(['…', '*']);
        begin.is_some_and(|begin| !begin.is_empty() && reason.starts_with(begin))
    };
    let by_name = rows().filter(|row| reasons(row).any(|name| name == reason));
    let mut found: Vec<ReasonTableRow<'static>> = by_name.collect();
    if found.is_empty() {
        found.extend(rows().find(|row| reasons(row).any(is_family)));
    }
    found.iter().map(ReasonMeaning::of).collect()
}

impl ReasonMeaning {
    fn of(row: &ReasonTableRow<'static>) -> Self {
        let facts = row.heads.iter().zip(&row.cells).skip(1);
        let facts = facts.map(|(head, cell)| ((*head).to_owned(), markdown_to_text(cell)));
        Self {
            area: row.area.to_owned(),
            facts: facts.filter(|(_, text)| !text.is_empty()).collect(),
        }
    }
}

/// Converts Markdown to plain text: `[a root](certificates.md)` becomes `a root`.
fn markdown_to_text(markdown: &str) -> String {
    let mut out = String::new();
    let mut rest = markdown;
    while let Some((before, link)) = rest.split_once('[') {
        out.push_str(before);
        let Some((text, after)) = link.split_once("](") else {
            out.push('[');
            rest = link;
            continue;
        };
        out.push_str(text);
        rest = after.split_once(')').map_or("", |(_, after)| after);
    }
    out.push_str(rest);
    out.replace("**", "").replace('`', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_reason_match_takes_precedence_over_prefix_match() {
        let text = |reason: &str| {
            let found = &find(reason)[0];
            format!("{}: {:?}", found.area, found.facts)
        };
        assert!(text("raft.outcome_unknown").contains("perhaps: read before you retry"));
        assert!(text("proxy.listen").contains("another program has the port"));
        assert!(text("session.ttl").contains("the session's fields"));
        assert!(text("WFT2004").contains("an unknown key"));
        assert!(find("no.such").is_empty());
        // `proxy.limit` is documented twice: as an HTTP response reason and as a proxy problem.
        assert_eq!(find("proxy.limit").len(), 2);
        assert!(names().count() > 200);
    }

    #[test]
    fn markdown_formatting_is_stripped() {
        assert_eq!(
            markdown_to_text("**no**; see [a `root`](x.md#y), [sic]"),
            "no; see a root, [sic]"
        );
    }
}
