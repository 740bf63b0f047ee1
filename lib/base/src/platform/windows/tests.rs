use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::windows::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::net::UdpSocket;
use windows_sys::Win32::Storage::FileSystem::FILE_SHARE_READ;

use super::security::SecurityDescriptor;
use super::*;
use crate::durable_file;
use crate::platform::FileLock;
use crate::platform::{FileIdentity, link_flags, listen_udp};

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const SECOND_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Returns a directory that everyone can write to, as most directories below `C:\` are.
fn shared_directory() -> tempfile::TempDir {
    let dir = tempfile::Builder::new().prefix("a b").tempdir().unwrap();
    let everyone = SecurityDescriptor::parse("D:P(A;OICI;FA;;;WD)").unwrap();
    everyone.apply_to(dir.path()).unwrap();
    dir
}

fn is_private(path: &Path) -> bool {
    secret_exposure(path, None).unwrap().is_none()
}

#[test]
fn private_files_do_not_inherit_access_of_other_users() {
    let dir = shared_directory();
    let nested = dir.path().join(r"data\identity");
    private_dir().recursive(true).create(&nested).unwrap();
    durable_file::write(&dir.path().join("key"), b"secret").unwrap();
    durable_file::write_with_mode(&dir.path().join("ca.pem"), b"public", 0o644).unwrap();
    for name in ["data", r"data\identity", "key"] {
        assert!(is_private(&dir.path().join(name)), "{name}");
    }
    let exposure = secret_exposure(&dir.path().join("ca.pem"), None).unwrap();
    assert!(exposure.unwrap().contains("/remove '*S-1-1-0'"));
}

#[test]
fn only_empty_data_directory_is_restricted() {
    let empty = shared_directory();
    assert_eq!(restrict_data_directory(empty.path()).unwrap(), None);
    assert!(is_private(empty.path()));

    let used = shared_directory();
    std::fs::write(used.path().join("consul.exe"), "").unwrap();
    assert!(restrict_data_directory(used.path()).unwrap().is_some());
    assert!(!is_private(used.path()));
}

#[test]
fn private_file_works_at_path_longer_than_260_characters() {
    let dir = tempfile::tempdir().unwrap();
    let deep = dir.path().join("d".repeat(150)).join("e".repeat(150));
    private_dir().recursive(true).create(&deep).unwrap();
    durable_file::write(&deep.join("key"), b"secret").unwrap();
    assert_eq!(std::fs::read(deep.join("key")).unwrap(), b"secret");
}

#[test]
fn file_is_replaced_once_scanner_closes_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    durable_file::write(&path, b"old").unwrap();
    let mut options = std::fs::File::options();
    let scanner = options.read(true).share_mode(FILE_SHARE_READ).open(&path);

    assert!(durable_file::write(&path, b"refused").is_err());
    assert_eq!(std::fs::read(&path).unwrap(), b"old");

    let scan = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(200));
        drop(scanner.unwrap());
    });
    durable_file::write(&path, b"new").unwrap();
    scan.join().unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"new");
}

#[test]
fn locked_file_can_be_read_but_not_locked_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lock");
    let open = || {
        private_file()
            .read(true)
            .append(true)
            .create(true)
            .open(&path)
    };
    let mut holder = open().unwrap();
    let _lock = FileLock::try_acquire(&holder).unwrap();
    holder.write_all(b"7").unwrap();
    let again = FileLock::try_acquire(&open().unwrap());
    assert!(matches!(again, Err(std::fs::TryLockError::WouldBlock)));
    assert_eq!(std::fs::read(&path).unwrap(), b"7");
}

#[test]
fn identity_changes_when_file_is_rotated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let file = private_file()
        .append(true)
        .create(true)
        .open(&path)
        .unwrap();
    assert_eq!(
        FileIdentity::at(&path).unwrap(),
        FileIdentity::of(&file).unwrap()
    );
    rename(&path, &dir.path().join("log.1")).unwrap();
    std::fs::write(&path, "").unwrap();
    assert_ne!(
        FileIdentity::at(&path).unwrap(),
        FileIdentity::of(&file).unwrap()
    );
}

#[test]
fn unnamed_file_can_be_reopened_and_is_removed_on_close() {
    let dir = tempfile::tempdir().unwrap();
    let mut file = unnamed_file(dir.path()).unwrap();
    file.write_all(b"secret").unwrap();
    assert_eq!(std::fs::read(path_of_open_file(&file)).unwrap(), b"secret");
    drop(file);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// Returns `true` if a socket that asks for address reuse can bind `address`.
fn can_take_port(address: SocketAddr, kind: Type) -> bool {
    let socket = Socket::new(Domain::IPV4, kind, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&address.into()).is_ok()
}

#[test]
fn bound_ports_cannot_be_taken_over() {
    let tcp = bind_tcp(ANY_PORT).unwrap();
    let udp = bind_udp(ANY_PORT).unwrap();
    assert!(!can_take_port(tcp.local_addr().unwrap(), Type::STREAM));
    assert!(!can_take_port(udp.local_addr().unwrap(), Type::DGRAM));
    let error = bind_tcp(tcp.local_addr().unwrap()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AddrInUse);
}

#[test]
fn listeners_are_exclusive() {
    use windows_sys::Win32::Networking::WinSock::{SO_EXCLUSIVEADDRUSE, SOL_SOCKET, getsockopt};
    let tcp = bind_tcp(ANY_PORT).unwrap();
    let mut value: i32 = 0;
    let mut length = 4;
    // SAFETY: the socket is open, and the value's size is passed with the value.
    let status = unsafe {
        getsockopt(
            sockets::raw_socket(&tcp),
            SOL_SOCKET,
            SO_EXCLUSIVEADDRUSE,
            (&raw mut value).cast(),
            &raw mut length,
        )
    };
    assert_eq!((status, value), (0, 1));
}

#[test]
fn port_can_be_bound_again_while_closed_connection_lingers() {
    let listener = bind_tcp(ANY_PORT).unwrap();
    let address = listener.local_addr().unwrap();
    let mut client = TcpStream::connect(address).unwrap();
    drop(listener.accept().unwrap());
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    drop(client);
    drop(listener);
    bind_tcp(address).unwrap();
}

#[test]
fn udp_socket_survives_icmp_error() {
    let socket = bind_udp(ANY_PORT).unwrap();
    let closed = bind_udp(ANY_PORT).unwrap().local_addr().unwrap();
    socket.send_to(b"lost", closed).unwrap();
    socket
        .send_to(b"next", socket.local_addr().unwrap())
        .unwrap();
    let mut received = [0; 4];
    socket.recv_from(&mut received).unwrap();
    assert_eq!(&received, b"next");
}

/// Sends a query to a second address of a wildcard socket. Returns the server, the client and the query's destination.
async fn query_wildcard_socket() -> (UdpSocket, UdpSocket, PacketDestination) {
    let server = listen_udp(([0, 0, 0, 0], 0).into()).unwrap();
    enable_packet_destinations(&server).unwrap();
    let queried = (SECOND_ADDRESS, server.local_addr().unwrap().port());
    let client = listen_udp(ANY_PORT).unwrap();
    client.send_to(b"query", queried).await.unwrap();
    let mut packet = [0; 16];
    let receive = || receive_with_destination(&server, &mut packet);
    let (length, sender, local) = server.async_io(Interest::READABLE, receive).await.unwrap();
    assert_eq!((length, sender), (5, client.local_addr().unwrap()));
    (server, client, local.unwrap())
}

#[tokio::test]
async fn wildcard_socket_reports_queried_address() {
    let (_, _, destination) = query_wildcard_socket().await;
    assert_eq!(destination.ip, SECOND_ADDRESS);
}

#[tokio::test]
async fn wildcard_socket_responds_from_queried_address() {
    let (server, client, destination) = query_wildcard_socket().await;
    send_from(&server, b"reply", client.local_addr().unwrap(), destination).unwrap();
    let (length, sender) = client.recv_from(&mut [0; 16]).await.unwrap();
    assert_eq!((length, sender.ip()), (5, SECOND_ADDRESS.into()));
}

#[tokio::test]
async fn disconnect_watch_reports_close_but_ignores_data() {
    let listener = bind_tcp(ANY_PORT).unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (stream, _) = listener.accept().unwrap();
    let watch = DisconnectWatch::new().unwrap();
    let mut left = std::pin::pin!(watch.client_left(&stream));
    client.write_all(b"data").unwrap();
    let early = tokio::time::timeout(Duration::from_millis(200), &mut left);
    assert!(early.await.is_err());
    drop(client);
    tokio::time::timeout(Duration::from_secs(30), left)
        .await
        .unwrap();
}

fn output_of(program: &str, arguments: &[&str]) -> String {
    let arguments = Vec::from_iter(arguments.iter().map(|word| (*word).to_owned()));
    let output = program_command(program, &arguments).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn batch_file_runs_from_path_with_spaces() {
    let dir = shared_directory();
    let script = dir.path().join("check.cmd");
    std::fs::write(&script, "@echo got %~1\r\n").unwrap();
    let path = script.to_str().unwrap();
    assert_eq!(output_of(path, &["a b"]), "got a b");
    assert_eq!(output_of(&path.replace('\\', "/"), &["c"]), "got c");
    assert_eq!(
        output_of(path.strip_suffix(".cmd").unwrap(), &["d"]),
        "got d"
    );
    assert_eq!(
        output_of("cmd", &["/c", &format!("\"{path}\" \"e f\"")]),
        "got e f"
    );
    let found = commands::find_program("check".as_ref(), dir.path().as_os_str());
    assert_eq!(found, Some(script));
}

#[test]
fn powershell_script_runs_with_powershell() {
    let command = program_command(r"C:\a b\disk.PS1", &["-Free".to_owned()]);
    assert_eq!(command.get_program(), "powershell.exe");
    let arguments = Vec::from_iter(command.get_args());
    assert_eq!(
        arguments,
        ["-NoProfile", "-File", r"C:\a b\disk.PS1", "-Free"]
    );
}

#[tokio::test]
async fn killing_group_ends_grandchildren() {
    let (mut output, writer) = output_pipe().unwrap();
    // The inner shell waits for input, and keeps the pipe open until it is killed.
    let arguments = ["/c", "cmd /k echo started"].map(str::to_owned);
    let mut command = tokio::process::Command::from(program_command("cmd", &arguments));
    command.stdin(Stdio::piped()).stdout(writer);
    let (_child, group) = ProcessGroup::spawn(&mut command).unwrap();
    drop(command);
    output.read_exact(&mut [0; 7]).await.unwrap();
    group.signal(Signal::KILL).unwrap();
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(Duration::from_secs(30), output.read_to_end(&mut rest));
    closed.await.unwrap().unwrap();
}

#[tokio::test]
async fn raised_signal_reaches_only_its_listeners() {
    assert!(!signals::raise(Signal::USR1));
    let mut listener = SignalListener::new(Signal::USR1).unwrap();
    assert!(!signals::raise(Signal::USR2));
    assert!(signals::raise(Signal::USR1));
    listener.recv().await;
}

#[test]
fn machine_and_process_are_described() {
    let interfaces = network_interfaces().unwrap();
    let loopback = interfaces
        .iter()
        .find(|entry| entry.address == ANY_PORT.ip());
    assert_ne!(loopback.unwrap().link_flags & link_flags::LOOPBACK, 0);
    assert!(!host_name().is_empty() && uptime() > Duration::ZERO);
    assert!(memory_usage().resident_bytes.unwrap() > 0);
    assert!(memory_statistics().unwrap()["MemTotal"] > 0);
    assert!(
        file_system_space(&std::env::temp_dir())
            .unwrap()
            .total_bytes
            > 0
    );
    assert!(process_ids().contains(&std::process::id()));
    assert_eq!(service_control::state("no such service").unwrap(), None);
}
