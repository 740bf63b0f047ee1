//! The values of `-o`.
//!
//! A command only chooses between text and structured data ([`OutputFormat`]). The process-wide [`OutputStyle`] decides
//! whether structured data is written as JSON or YAML, and whether tables have their additional columns.

use std::sync::OnceLock;

use clap::ValueEnum as _;
use clap::builder::{EnumValueParser, TypedValueParser as _};

static SELECTED_STYLE: OnceLock<OutputStyle> = OnceLock::new();

/// Whether a command prints text or structured data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutputFormat {
    /// Human-readable text: `-o table` or `-o wide`.
    #[default]
    Table,
    /// Machine-readable output, also used for errors: `-o json` or `-o yaml`.
    Json,
}

/// A value of `-o`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputStyle {
    /// Text for users
    #[default]
    #[value(alias = "pretty", alias = "text")]
    Table,
    /// Text, with additional columns in tables that have them
    Wide,
    /// JSON for programs, including errors
    Json,
    /// YAML, with the same data as JSON
    #[value(alias = "yml")]
    Yaml,
}

impl OutputStyle {
    /// Parses a value of `-o`.
    pub fn parse(value: &str) -> Option<Self> {
        Self::from_str(value, false).ok()
    }

    /// Sets the process-wide output style. Only the first call has an effect.
    pub fn select(self) {
        SELECTED_STYLE.get_or_init(|| self);
    }

    pub(crate) fn selected() -> Self {
        SELECTED_STYLE.get().copied().unwrap_or_default()
    }

    pub fn format(self) -> OutputFormat {
        match self {
            Self::Table | Self::Wide => OutputFormat::Table,
            Self::Json | Self::Yaml => OutputFormat::Json,
        }
    }
}

/// The output flag that all commands share.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct FormatArgs {
    /// Output format
    #[arg(
        short = 'o',
        long = "output",
        visible_alias = "format",
        value_parser = EnumValueParser::<OutputStyle>::new().map(OutputStyle::format),
        default_value = "table"
    )]
    pub output: OutputFormat,
}

/// Returns `true` if tables should include their additional columns (`-o wide`).
pub fn is_wide() -> bool {
    OutputStyle::selected() == OutputStyle::Wide
}
