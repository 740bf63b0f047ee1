//! Identifies the client that sent a request and the agent that forwarded the request.

use std::net::IpAddr;

/// The client that sent a request, and the agent that forwarded the request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOrigin<'a> {
    /// Client address, or `None` for Unix sockets and in-process connections.
    pub(crate) client: Option<IpAddr>,
    /// Node name of the agent that forwarded the request, or `None` if the client is connected to this agent.
    pub(crate) forwarded_by: Option<&'a str>,
}

impl RequestOrigin<'_> {
    /// Returns the origin of a request from a client that is connected to this agent.
    pub(crate) fn direct(client: Option<IpAddr>) -> Self {
        Self {
            client,
            forwarded_by: None,
        }
    }

    pub(crate) fn is_forwarded(self) -> bool {
        self.forwarded_by.is_some()
    }
}
