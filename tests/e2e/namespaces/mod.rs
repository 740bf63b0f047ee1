//! Namespaces: the same names twice in one cluster.

mod access;
mod discovery;
mod routing;
mod tools;
mod trust;
