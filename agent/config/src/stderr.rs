//! Writes user-facing messages to standard error.
//!
//! Write errors are ignored, unlike with `eprintln!`, which panics if standard error is closed.

/// Writes a line, as `eprintln!` does, but never panics.
#[macro_export]
macro_rules! note {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        // Ignore the error if standard error is closed.
        let _ = writeln!(std::io::stderr(), "{}", $crate::stderr::printable(&format!($($words)*)));
    }};
}

pub use note;
pub use weft_base::terminal::{printable, printable_line};
