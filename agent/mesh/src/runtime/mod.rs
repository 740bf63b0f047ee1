//! The runtimes that can run a proxy: the agent's threads, its proxy process, Envoy, a sidecar task, or another
//! program.

pub(crate) mod envoy;
pub(crate) mod envoy_connection;
pub(crate) mod external_proxy;
pub(crate) mod proxy_process;
pub(crate) mod proxy_runtime;
pub(crate) mod registration_fingerprint;
pub(crate) mod sidecar_connection;
pub(crate) mod sidecar_tasks;
pub(crate) mod visible_plan;
