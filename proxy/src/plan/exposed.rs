//! Paths of an application that clients without a certificate may request, such as those for metrics and health checks.
//!
//! Source: Consul docs, "Expose paths configuration reference".

use std::io;
use std::net::SocketAddr;

use crate::control::{self, socket};

/// One path, at a port of its own or beside other paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExposedPathPlan {
    pub bind: SocketAddr,
    /// Matches exactly, with any query.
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
