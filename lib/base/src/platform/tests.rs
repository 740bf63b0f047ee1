//! Contract tests for the platform implementations. On Linux, they run against both the native and the portable
//! implementation.

use super::*;

macro_rules! contract_tests {
    ($module:ident, $system:path $(, $process_test:meta)?) => {
        mod $module {
            use std::io::{ErrorKind, Read as _, Seek as _, Write as _};
            use std::net::{TcpListener, TcpStream, UdpSocket};
            use std::time::Duration;

            use $system as system;

            use crate::platform::{file_mode, link_flags, own_pid, pid_of};

            #[test]
            fn unnamed_file_is_private_and_can_be_reopened() {
                let dir = tempfile::tempdir().unwrap();
                let mut file = system::unnamed_file(dir.path()).unwrap();
                file.write_all(b"secret").unwrap();
                system::sync_data(&file).unwrap();
                file.rewind().unwrap();
                let reopened = std::fs::read(system::path_of_open_file(&file)).unwrap();
                assert_eq!(reopened, b"secret");
                assert_eq!(file_mode(&system::path_of_open_file(&file)).unwrap(), 0o600);
                assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
            }

            #[test]
            fn locked_name_cannot_be_locked_again() {
                let name = format!("weft-test-{}-{}", stringify!($module), own_pid());
                let lock = system::NameLock::try_acquire(&name).unwrap();
                assert!(lock.is_some());
                assert!(system::NameLock::try_acquire(&name).unwrap().is_none());
            }

            #[test]
            fn loopback_interface_is_listed() {
                let all = system::network_interfaces().unwrap();
                let found = all
                    .iter()
                    .find(|entry| entry.address.to_string() == "127.0.0.1");
                let found = found.unwrap();
                assert_eq!((found.prefix, found.up), (8, true));
                assert_ne!(found.link_flags & link_flags::LOOPBACK, 0);
            }

            #[test]
            fn accepted_connection_is_nonblocking() {
                let listener = TcpListener::bind("127.0.0.1:0").unwrap();
                let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                let (mut stream, peer) = system::accept_nonblocking(&listener).unwrap();
                assert_eq!(peer, client.local_addr().unwrap());
                assert_eq!(
                    stream.read(&mut [0]).unwrap_err().kind(),
                    ErrorKind::WouldBlock
                );
                assert!(system::is_listening(&listener));
                assert!(!system::is_listening(
                    &std::os::fd::OwnedFd::from(stream).into()
                ));
            }

            #[test]
            fn datagrams_are_sent_in_order() {
                let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
                let to = socket.local_addr().unwrap();
                let payloads: [&[u8]; 3] = [b"a", b"b", b"c"];
                let mut rest = &payloads[..];
                while !rest.is_empty() {
                    let datagrams = rest.iter().map(|payload| (*payload, to));
                    rest = &rest[system::send_datagrams(&socket, datagrams).unwrap()..];
                }
                for payload in payloads {
                    let mut received = [0];
                    socket.recv(&mut received).unwrap();
                    assert_eq!(received, payload);
                }
            }

            #[tokio::test]
            async fn disconnect_watch_reports_close_but_ignores_data() {
                let listener = TcpListener::bind("127.0.0.1:0").unwrap();
                let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                let (stream, _) = system::accept_nonblocking(&listener).unwrap();
                let watch = system::DisconnectWatch::new().unwrap();
                let mut left = std::pin::pin!(async {
                    tokio::select! {
                        () = watch.client_left(&stream) => {}
                        ended = watch.run() => panic!("{ended:?}"),
                    }
                });
                client.write_all(b"data").unwrap();
                let early = tokio::time::timeout(Duration::from_millis(20), &mut left);
                assert!(early.await.is_err());
                drop(client);
                left.await;
            }

            #[test]
            $(#[$process_test])?
            fn child_is_listed_with_its_parent() {
                let mut child = std::process::Command::new("/bin/sh")
                    .stdin(std::process::Stdio::piped())
                    .spawn()
                    .unwrap();
                let all = system::list_processes();
                drop(child.stdin.take());
                child.wait().unwrap();
                let found = all
                    .iter()
                    .find(|process| Some(process.pid) == pid_of(child.id()));
                assert_eq!(found.unwrap().parent, Some(own_pid()));
                assert_eq!(system::own_process().unwrap().pid, own_pid());
            }

            #[test]
            fn open_file_count_and_uptime_are_reported() {
                assert!(system::open_file_count().unwrap() >= 3);
                assert!(system::uptime() > Duration::ZERO);
            }
        }
    };
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
contract_tests!(linux, crate::platform::linux);
#[cfg(not(target_os = "macos"))]
contract_tests!(portable, crate::platform::portable, ignore = "needs ps");
#[cfg(target_os = "macos")]
contract_tests!(macos, crate::platform::macos);

#[test]
fn unsupported_feature_error_includes_platform_name() {
    let error = UnsupportedFeature(PlatformFeature::ProxyProcess).to_string();
    let expected = format!("a separate proxy process is not supported on {PLATFORM_NAME}");
    assert_eq!(error, expected);
}
