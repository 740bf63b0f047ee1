//! Stand-ins for Unix sockets, which tokio does not support on Windows.
//!
//! Every constructor fails, and the types have no values. Code that offers Unix sockets as an option therefore compiles
//! unchanged, and reports the unsupported feature when the option is used.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::windows::io::AsSocket;
use std::path::Path;
use std::time::Duration;

use super::{BorrowedFd, OwnedFd};
use crate::platform::{PlatformFeature, UnsupportedFeature};

fn unsupported<T>() -> io::Result<T> {
    Err(UnsupportedFeature(PlatformFeature::UnixSockets).into())
}

/// Declares a type without values. Its constructors fail, and its methods cannot be called.
macro_rules! stand_in {
    (
        $name:ident;
        constructors { $(fn $new:ident($($new_argument:ty),*) -> $created:ty;)* }
        methods { $(fn $method:ident($($argument:ty),*) -> $result:ty;)* }
    ) => {
        #[derive(Debug)]
        pub struct $name(std::convert::Infallible);

        impl $name {
            $(pub fn $new($(_: $new_argument),*) -> io::Result<$created> {
                unsupported()
            })*

            $(pub fn $method(&self, $(_: $argument),*) -> $result {
                match self.0 {}
            })*
        }

        impl AsSocket for $name {
            fn as_socket(&self) -> BorrowedFd<'_> {
                match self.0 {}
            }
        }
    };
}

stand_in! {
    UnixAddress;
    constructors {}
    methods { fn as_pathname() -> Option<&Path>; }
}

stand_in! {
    UnixStream;
    constructors {
        fn connect(impl AsRef<Path>) -> Self;
        fn pair() -> (Self, Self);
    }
    methods {
        fn try_clone() -> io::Result<Self>;
        fn set_nonblocking(bool) -> io::Result<()>;
        fn set_read_timeout(Option<Duration>) -> io::Result<()>;
        fn set_write_timeout(Option<Duration>) -> io::Result<()>;
        fn shutdown(Shutdown) -> io::Result<()>;
    }
}

stand_in! {
    UnixListener;
    constructors { fn bind(impl AsRef<Path>) -> Self; }
    methods {
        fn try_clone() -> io::Result<Self>;
        fn set_nonblocking(bool) -> io::Result<()>;
        fn local_addr() -> io::Result<UnixAddress>;
    }
}

stand_in! {
    UnixDatagram;
    constructors { fn unbound() -> Self; }
    methods {
        fn set_nonblocking(bool) -> io::Result<()>;
        fn send_to(&[u8], impl AsRef<Path>) -> io::Result<usize>;
    }
}

macro_rules! blocking_io {
    ($($stream:ty),*) => {$(
        impl Read for $stream {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                match self.0 {}
            }
        }

        impl Write for $stream {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                match self.0 {}
            }

            fn flush(&mut self) -> io::Result<()> {
                match self.0 {}
            }
        }
    )*};
}

blocking_io!(UnixStream, &UnixStream);

/// Stand-ins for tokio's Unix sockets.
pub mod async_unix {
    use std::future::{Ready, ready};
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

    use super::{AsSocket, BorrowedFd, Path, UnixAddress, io, unsupported};

    stand_in! {
        UnixStream;
        constructors {
            fn from_std(super::UnixStream) -> Self;
            fn pair() -> (Self, Self);
        }
        methods {
            fn into_std() -> io::Result<super::UnixStream>;
            fn try_write_vectored(&[io::IoSlice<'_>]) -> io::Result<usize>;
        }
    }

    impl UnixStream {
        pub fn connect(_: impl AsRef<Path>) -> Ready<io::Result<Self>> {
            ready(unsupported())
        }

        #[must_use]
        pub const fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
            match self.0 {}
        }

        pub const fn reunite(self, _: Self) -> io::Result<Self> {
            match self.0 {}
        }
    }

    pub type OwnedReadHalf = UnixStream;
    pub type OwnedWriteHalf = UnixStream;

    stand_in! {
        UnixListener;
        constructors {
            fn bind(impl AsRef<Path>) -> Self;
            fn from_std(super::UnixListener) -> Self;
        }
        methods { fn accept() -> Ready<io::Result<(UnixStream, UnixAddress)>>; }
    }

    stand_in! {
        UnixDatagram;
        constructors { fn unbound() -> Self; }
        methods {
            fn send_to(&[u8], impl AsRef<Path>) -> Ready<io::Result<usize>>;
        }
    }

    impl AsyncRead for UnixStream {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            match self.0 {}
        }
    }

    impl AsyncWrite for UnixStream {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &[u8],
        ) -> Poll<io::Result<usize>> {
            match self.0 {}
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            match self.0 {}
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            match self.0 {}
        }
    }
}

pub fn remove_socket(_path: &Path) -> io::Result<()> {
    unsupported()
}

pub async fn bind_unix_listener(
    _path: &Path,
    _mode: Option<u32>,
) -> io::Result<async_unix::UnixListener> {
    unsupported()
}

pub fn listen_privately(_path: &Path) -> io::Result<UnixListener> {
    unsupported()
}

pub fn unix_listener_from(_socket: OwnedFd) -> io::Result<UnixListener> {
    unsupported()
}

pub const fn take_passed_unix_listener(
    _passed: &mut listenfd::ListenFd,
    _index: usize,
) -> io::Result<Option<UnixListener>> {
    Ok(None)
}

pub fn send_descriptors(to: &UnixStream, _descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    match to.0 {}
}

pub fn receive_descriptors(from: &UnixStream, _count: usize) -> io::Result<Vec<OwnedFd>> {
    match from.0 {}
}

pub fn standard_input_socket() -> io::Result<UnixStream> {
    unsupported()
}

#[must_use]
pub const fn socket_as_input(socket: UnixStream) -> std::process::Stdio {
    match socket.0 {}
}

pub fn peer_user(_stream: &async_unix::UnixStream) -> io::Result<u32> {
    unsupported()
}
