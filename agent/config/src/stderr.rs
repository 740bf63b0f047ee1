//! Messages for users on standard error.
//!
//! Owns: ignoring write errors. `eprintln!` panics when standard error is closed.

/// Writes a line, as `eprintln!` does, but never panics.
#[macro_export]
macro_rules! note {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        // A closed standard error is no reason to fail.
        let _ = writeln!(std::io::stderr(), "{}", $crate::stderr::printable(&format!($($words)*)));
    }};
}

pub use note;
pub use weft_base::terminal::{printable, printable_line};
