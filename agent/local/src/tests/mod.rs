//! Tests of the agent's local state with real files and sockets, and an in-memory catalog.

mod alias;
mod checks;
mod corpora;
mod expectations;
mod kinds;
mod permissions;
mod persistence;
mod rounds;
mod scripts;
mod sidecar;
mod supervised;
mod sync;
mod tag_checks;
mod tags;
mod updates;
mod world;
