//! Application paths that are exposed to clients without a certificate, such as metrics and health check endpoints.
//!
//! See "Expose paths configuration reference" in the Consul docs.

use std::io;
use std::net::SocketAddr;

use crate::control::{self, socket};

/// An exposed path. It may have a dedicated port or share a port with other paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExposedPathPlan {
    pub bind: SocketAddr,
    /// Request path to match exactly. The query string is ignored.
    pub path: String,
    pub application: SocketAddr,
    pub uses_http2: bool,
}

impl From<&ExposedPathPlan> for control::ExposedPathMessage {
    fn from(plan: &ExposedPathPlan) -> Self {
        Self {
            bind: plan.bind.to_string(),
            path: plan.path.clone(),
            application: plan.application.to_string(),
            uses_http2: plan.uses_http2,
        }
    }
}

impl TryFrom<control::ExposedPathMessage> for ExposedPathPlan {
    type Error = io::Error;

    fn try_from(message: control::ExposedPathMessage) -> io::Result<Self> {
        Ok(Self {
            bind: socket(&message.bind)?,
            application: socket(&message.application)?,
            path: message.path,
            uses_http2: message.uses_http2,
        })
    }
}
