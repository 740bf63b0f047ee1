//! Access control and secrets.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod login;
mod matrix;
mod planted_secrets;
mod sealing;
mod tokens;
