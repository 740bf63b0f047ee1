//! Tests of membership. They are one program, so that what they share is compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

pub mod corpora;
mod driver;
mod sim;
