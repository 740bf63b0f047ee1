//! Handlers for the `/v1/` API, organized by path.

pub(crate) mod acl;
pub(crate) mod agent;
pub(crate) mod catalog;
pub(crate) mod catalog_permissions;
pub(crate) mod config;
pub(crate) mod connect;
pub(crate) mod coordinate;
pub(crate) mod event;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod namespace;
pub(crate) mod openapi;
pub(crate) mod operator;
pub(crate) mod peered_services;
pub(crate) mod peering;
pub(crate) mod prepared_query;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod txn;
pub(crate) mod ui;
mod version_origin;
