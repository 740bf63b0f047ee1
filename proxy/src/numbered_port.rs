//! A container port addressed by number. Used in place of a port name, in the form `@19092` or `@172.18.0.2:19092`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Prefix of numbered ports, which no named port starts with. Used alone as a target's port, it represents the port
/// that the application originally connected to.
pub const CALLED_PORT: &str = "@";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NumberedPort {
    /// IP address of the port. If `None`, the service's address is used.
    pub(crate) address: Option<IpAddr>,
    pub(crate) number: u16,
}

impl NumberedPort {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let text = name.strip_prefix(CALLED_PORT)?;
        match text.parse() {
            Ok(number) => Some(Self {
                address: None,
                number,
            }),
            Err(_) => text.parse::<SocketAddr>().ok().map(Self::from),
        }
    }

    pub(crate) fn name(self) -> Arc<str> {
        match self.address {
            Some(address) => {
                format!("{CALLED_PORT}{}", SocketAddr::new(address, self.number)).into()
            }
            None => format!("{CALLED_PORT}{}", self.number).into(),
        }
    }
}

impl From<SocketAddr> for NumberedPort {
    fn from(address: SocketAddr) -> Self {
        Self {
            address: Some(address.ip()),
            number: address.port(),
        }
    }
}
