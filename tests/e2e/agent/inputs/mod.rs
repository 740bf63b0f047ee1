//! Everything in a file either takes effect or is reported.

mod file_mutations;
mod files;
