//! The report printed at the end of an import, which compares the two clusters.

use serde::Serialize;
use serde_json::json;

use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, row};

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ImportReport {
    compared: Vec<ComparedKind>,
    /// Records that should have been imported but are missing in weft.
    missing: Vec<ImportRemark>,
    /// Records that the import cannot copy and intentionally omits.
    left_out: Vec<ImportRemark>,
    /// Records that were created in weft, or deleted in Consul after an earlier import. The import does not delete
    /// them.
    only_in_weft: Vec<ImportRemark>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ComparedKind {
    kind: &'static str,
    in_consul: usize,
    /// Number of Consul records that are identical in weft.
    in_weft: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ImportRemark {
    kind: String,
    name: String,
    why: String,
}

impl ImportRemark {
    fn new(kind: &str, name: &str, why: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
            why: why.to_owned(),
        }
    }
}

impl ImportReport {
    pub(super) fn count(&mut self, kind: &'static str, in_consul: usize, in_weft: usize) {
        self.compared.push(ComparedKind {
            kind,
            in_consul,
            in_weft,
        });
    }

    pub(super) fn add_missing(&mut self, kind: &str, name: &str, why: &str) {
        self.missing.push(ImportRemark::new(kind, name, why));
    }

    pub(super) fn add_omitted(&mut self, kind: &str, name: &str, why: &str) {
        self.left_out.push(ImportRemark::new(kind, name, why));
    }

    pub(super) fn add_only_in_weft(&mut self, kind: &str, name: &str, why: &str) {
        self.only_in_weft.push(ImportRemark::new(kind, name, why));
    }

    /// Prints the report. Returns an error if any record is missing in weft.
    pub(super) fn print(&self, format: OutputFormat) -> CliResult {
        if format == OutputFormat::Json {
            output::json(&json!(self))?;
        } else {
            self.print_tables()?;
        }
        match self.missing.len() {
            0 => Ok(()),
            count => Err(CliFailure::new(
                CliExit::Negative,
                format!("{count} records are missing in weft; all others are copied"),
            )
            .hint("fix the listed problems, and run the command again")),
        }
    }

    fn print_tables(&self) -> CliResult {
        let mut rows = vec![row(["Kind", "In Consul", "Identical in weft"])];
        rows.extend(self.compared.iter().map(|one| {
            row([
                one.kind,
                &one.in_consul.to_string(),
                &one.in_weft.to_string(),
            ])
        }));
        output::table(&rows)?;
        let lists = [
            ("Omitted", &self.left_out),
            ("Only in weft", &self.only_in_weft),
            ("Missing", &self.missing),
        ];
        for (title, remarks) in lists.into_iter().filter(|(_, remarks)| !remarks.is_empty()) {
            let mut rows = vec![row([title, "Name", "Reason"])];
            rows.extend(
                remarks
                    .iter()
                    .map(|one| row([&one.kind, &one.name, &one.why])),
            );
            output::line("")?;
            output::table(&rows)?;
        }
        Ok(())
    }
}
