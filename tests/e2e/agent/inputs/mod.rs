//! Tests that every setting in an input file either takes effect or is reported.

mod file_mutations;
mod files;
