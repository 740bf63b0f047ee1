//! Namespace tests, which use the same names in several namespaces of one cluster.

mod access;
mod discovery;
mod routing;
mod tools;
mod trust;
