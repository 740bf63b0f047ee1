//! A port of a container that is called by its number. It takes the place of a port's name: `@19092`, or `@172.18.0.2:19092`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// As the port of a target, it stands for the number that the application has called. No named port begins with it.
pub const CALLED_PORT: &str = "@";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NumberedPort {
    /// `None`: the address of the service.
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
