//! An address that is either a TCP address or the path of a Unix socket.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

use crate::control::{self, socket};
use crate::observe::access_log::logged_value::LoggedAddress;

/// An address to connect to or to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TcpOrUnixAddress {
    Tcp(SocketAddr),
    /// Path of a Unix socket, and the file mode to use when creating the socket.
    Unix(PathBuf, Option<u32>),
}

impl fmt::Display for TcpOrUnixAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path, _) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl LoggedAddress for TcpOrUnixAddress {
    fn write_to(&self, line: &mut Vec<u8>) {
        match self {
            Self::Tcp(address) => address.write_to(line),
            // Writing to a `Vec` cannot fail.
            Self::Unix(..) => drop(write!(line, "{self}")),
        }
    }

    fn is_ip(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }
}

impl From<&TcpOrUnixAddress> for control::AddressMessage {
    fn from(address: &TcpOrUnixAddress) -> Self {
        match address {
            TcpOrUnixAddress::Tcp(address) => Self {
                tcp: address.to_string(),
                ..Self::default()
            },
            TcpOrUnixAddress::Unix(path, mode) => Self {
                path: path.to_string_lossy().into_owned(),
                mode: *mode,
                ..Self::default()
            },
        }
    }
}

pub(crate) fn address_from_message(
    message: Option<control::AddressMessage>,
) -> io::Result<TcpOrUnixAddress> {
    let message = message.unwrap_or_default();
    if message.path.is_empty() {
        return socket(&message.tcp).map(TcpOrUnixAddress::Tcp);
    }
    Ok(TcpOrUnixAddress::Unix(message.path.into(), message.mode))
}
