//! Describes keys that occur more than once in a configuration source.

use std::fmt;

use weft_base::excerpt;

use super::tree::{HclEntry, HclNode, HclValue, SourceSpan};

/// A key that is overwritten by a later occurrence in the same source.
#[derive(Clone, Debug, PartialEq)]
pub struct DuplicateKey {
    /// The keys of the enclosing blocks, outermost first.
    pub parents: Vec<String>,
    /// The earlier occurrence, with the overwritten value.
    pub replaced: HclEntry,
    /// Position of the later occurrence.
    pub span: SourceSpan,
}

impl DuplicateKey {
    /// Builds a document that contains only the overwritten entry, nested in its enclosing blocks.
    pub(crate) fn replaced_document(&self) -> HclNode {
        let object = |entry: HclEntry| {
            self.replaced
                .node
                .with_value(HclValue::Object(entry.into()))
        };
        let parents = self.parents.iter().rev();
        parents.fold(object(self.replaced.clone()), |node, key| {
            object(HclEntry {
                key: key.clone(),
                ..self.replaced.with_node(node)
            })
        })
    }
}

impl fmt::Display for DuplicateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("key \"")?;
        for parent in &self.parents {
            write!(f, "{}.", excerpt(parent))?;
        }
        let lines = both_lines(&self.replaced.span, &self.span);
        write!(f, "{}\" is set twice{lines}", excerpt(&self.replaced.key))
    }
}

/// Formats the line numbers of both occurrences as a message suffix, such as `, in lines 2 and 5`.
#[must_use]
pub fn both_lines(first: &SourceSpan, second: &SourceSpan) -> String {
    let lines = [first, second].map(|span| span.line_column().0);
    let first_line = lines[0].min(lines[1]);
    let second_line = lines[0].max(lines[1]);
    if first_line == second_line {
        format!(" in line {first_line}")
    } else {
        format!(", in lines {first_line} and {second_line}")
    }
}
