//! The helper: opens sockets in the network namespaces of containers, and writes packet filter rules.
//!
//! Owns: which namespaces may be entered. Never: reads from a network, or takes rules as text. It can be restarted at any time:
//! rules and sockets outlive it.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, IoSlice, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::thread::{CapabilitySet, LinkNameSpaceType, capabilities, move_into_link_name_space};
use socket2::{Domain, Socket, Type};
use weft_base::durable_file;

use crate::protocol::{
    DNS_PORT, HeldNetwork, HelperRequest, HelperResponse, HostGate, NamespaceAddresses, PROXY_MARK,
    SOCKETS_MAX, SocketKind,
};
use crate::{links, rules};

/// Requests that are served at once, so that one for sockets does not wait for `nft`.
const THREADS: usize = 4;
const REQUEST_BYTES_MAX: u64 = 1 << 20;
const ERROR_CHARACTERS_MAX: usize = 500;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Name of the file with the held networks, in the data directory.
const HELD_NETWORKS: &str = "held-networks.json";
/// Daemons often lack these directories in their `PATH`.
const PROGRAM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Settings of the helper.
#[derive(Debug)]
pub struct HelperConfig {
    /// Where it listens. Only its own user and root can connect.
    pub socket: PathBuf,
    /// Directories with the namespaces that it may enter.
    pub namespace_dirs: Vec<PathBuf>,
    /// Where it saves the held networks, to hold them again after a reboot.
    pub data_dir: Option<PathBuf>,
    /// On a Kubernetes node it sets no gate, and takes the socket from the helper that it replaces.
    pub is_for_pods: bool,
}

struct CaptureHelper {
    config: HelperConfig,
    /// Device and inode of the host's network namespace.
    own_namespace: (u64, u64),
    saved: Mutex<Vec<HeldNetwork>>,
}

/// Whether this process has the capabilities of a helper.
#[must_use]
pub fn is_privileged() -> bool {
    capabilities(None).is_ok_and(|sets| {
        sets.effective
            .contains(CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN)
    })
}

/// Serves requests on other threads, and returns once it listens.
///
/// # Errors
/// A capability or `nft` is missing, or the socket cannot be opened.
pub fn serve(config: HelperConfig) -> io::Result<()> {
    if !is_privileged() {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "it needs the capabilities SYS_ADMIN and NET_ADMIN",
        ));
    }
    let own = std::fs::metadata("/proc/self/ns/net")?;
    let saved = config
        .data_dir
        .as_ref()
        .and_then(|dir| std::fs::read(dir.join(HELD_NETWORKS)).ok());
    let saved: Vec<HeldNetwork> = saved
        .and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default();
    if !config.is_for_pods && nft(&format!("list table {}\n", rules::GATE_TABLE)).is_err() {
        nft(&rules::gate(&saved, &[]))?;
    }
    let listener = match config.is_for_pods {
        true => replace_socket(&config.socket)?,
        false => listen_privately(&config.socket)?,
    };
    let helper = std::sync::Arc::new(CaptureHelper {
        config,
        own_namespace: (own.dev(), own.ino()),
        saved: Mutex::new(saved),
    });
    for _ in 0..THREADS {
        let (helper, listener) = (helper.clone(), listener.try_clone()?);
        std::thread::Builder::new().spawn(move || {
            for client in listener.incoming() {
                // The client notices that it has no response.
                if client.and_then(|client| helper.answer(&client)).is_err() {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
        })?;
    }
    Ok(())
}

/// Removes the rules of all pods, and those for their probes.
///
/// # Errors
/// Some rules are still there.
pub fn release_all(config: HelperConfig) -> io::Result<()> {
    let own = std::fs::metadata("/proc/self/ns/net")?;
    let helper = CaptureHelper {
        config,
        own_namespace: (own.dev(), own.ino()),
        saved: Mutex::default(),
    };
    for (namespace, _) in helper.namespaces()? {
        match helper.inside(&namespace, || nft(&rules::released())) {
            Err(error) if namespace.exists() => return Err(error),
            _ => {}
        }
    }
    nft(&rules::probes(&[]))
}

/// Listens at `path` without a moment in which nothing does.
fn replace_socket(path: &Path) -> io::Result<UnixListener> {
    let next = path.with_extension("next");
    let listener = listen_privately(&next)?;
    std::fs::rename(next, path)?;
    Ok(listener)
}

/// Listens at a Unix socket that only this user and root can connect to, in place of one that a process has left behind.
///
/// # Errors
/// Another process listens there, or the path cannot be used.
pub fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("another process listens at {}", path.display()),
        ));
    }
    if std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    // Before it listens, so that no other user gets in.
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(1_024)?;
    Ok(socket.into())
}

impl CaptureHelper {
    fn answer(&self, client: &UnixStream) -> io::Result<()> {
        client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        let (mut request, mut sockets) = (Vec::new(), Vec::new());
        client.take(REQUEST_BYTES_MAX).read_to_end(&mut request)?;
        let response = serde_json::from_slice(&request)
            .map_err(io::Error::from)
            .and_then(|request| self.execute(request, &mut sockets));
        let response = response.unwrap_or_else(|error| {
            HelperResponse::Failed(
                error
                    .to_string()
                    .chars()
                    .take(ERROR_CHARACTERS_MAX)
                    .collect(),
            )
        });
        let sockets: Vec<_> = sockets.iter().map(OwnedFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        sendmsg(
            client,
            &[IoSlice::new(&serde_json::to_vec(&response)?)],
            &mut control,
            SendFlags::NOSIGNAL,
        )?;
        Ok(())
    }

    fn execute(
        &self,
        request: HelperRequest,
        sockets: &mut Vec<OwnedFd>,
    ) -> io::Result<HelperResponse> {
        match request {
            HelperRequest::Sockets {
                namespace,
                kind,
                count,
            } => {
                *sockets = self.inside(&namespace, || {
                    (0..count.min(SOCKETS_MAX))
                        .map(|_| marked_socket(kind))
                        .collect()
                })?;
            }
            HelperRequest::Capture { namespace, rules } => {
                return self.inside(&namespace, || match has_proxy()? {
                    true => nft(&rules::captured(&rules))
                        .and_then(|()| crate::waiting_calls::forget())
                        .map(|()| HelperResponse::Done),
                    // Redirected calls and queries would fail at once, where they can wait.
                    false => Ok(HelperResponse::NoProxy),
                });
            }
            HelperRequest::Close { namespace } => {
                self.inside(&namespace, || nft(&rules::closed()))?
            }
            HelperRequest::Admit(gate) => self.admit(gate)?,
            HelperRequest::CaptureWithoutProxy { namespace, rules } => {
                self.inside(&namespace, || nft(&rules::captured(&rules)))?
            }
            HelperRequest::Release { namespace } => {
                self.inside(&namespace, || nft(&rules::released()))?
            }
            HelperRequest::Namespaces => return self.namespaces().map(HelperResponse::Namespaces),
            HelperRequest::Probes(targets) => nft(&rules::probes(&targets))?,
        }
        Ok(HelperResponse::Done)
    }

    /// Leaves out what cannot be entered: namespaces come and go meanwhile.
    fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        let mut found = Vec::new();
        for dir in self.config.namespace_dirs.iter().filter(|dir| dir.exists()) {
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                let routes = self.inside(&path, || {
                    std::fs::read_to_string("/proc/thread-self/net/fib_trie")
                });
                found.extend(routes.ok().map(|routes| (path, own_addresses(&routes))));
            }
        }
        Ok(found)
    }

    fn admit(&self, gate: HostGate) -> io::Result<()> {
        let ends: Vec<_> = gate
            .admitted
            .iter()
            .map(|namespace| self.inside(namespace, links::outer_ends))
            .collect();
        // Some may have ended meanwhile. If none can be entered, the cause is here, and would cut off all containers.
        if ends.len() > 1 && ends.iter().all(Result::is_err) {
            return ends.into_iter().try_for_each(|end| end.map(drop));
        }
        let mut admitted: Vec<u32> = ends.into_iter().flatten().flatten().collect();
        admitted.sort_unstable();
        admitted.dedup();
        let mut saved = self.saved.lock();
        nft(&rules::gate(&gate.networks, &admitted))?;
        if let Some(dir) = self
            .config
            .data_dir
            .as_ref()
            .filter(|_| *saved != gate.networks)
        {
            durable_file::write(
                &dir.join(HELD_NETWORKS),
                &serde_json::to_vec(&gate.networks)?,
            )?;
            *saved = gate.networks;
        }
        Ok(())
    }

    /// Runs `work` on a thread in a container's network namespace.
    fn inside<T: Send>(
        &self,
        namespace: &Path,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let entered = |file: File| {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).map_err(
                |error| {
                    io::Error::other(format!(
                        "cannot enter {}: {error}; in a container, mount its directory with rslave",
                        namespace.display()
                    ))
                },
            )?;
            work()
        };
        let file = self
            .open(namespace)
            .map_err(|error| io::Error::other(format!("{}: {error}", namespace.display())))?;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || entered(file))?;
            thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the helper's thread has panicked")))
        })
    }

    fn open(&self, namespace: &Path) -> io::Result<File> {
        let path = namespace.canonicalize()?;
        let mut dirs = self
            .config
            .namespace_dirs
            .iter()
            .filter_map(|dir| dir.canonicalize().ok());
        if !dirs.any(|dir| path.parent() == Some(&dir)) {
            return Err(io::Error::other(
                "it is in none of the directories of weft capture -namespaces",
            ));
        }
        let file = File::open(path)?;
        let found = file.metadata()?;
        match (found.dev(), found.ino()) == self.own_namespace {
            true => Err(io::Error::other("it is the network of the host")),
            false => Ok(file),
        }
    }
}

/// In `fib_trie`, the line after an address of this host is `/32 host LOCAL`.
fn own_addresses(routes: &str) -> Vec<Ipv4Addr> {
    let pairs = routes.lines().zip(routes.lines().skip(1));
    let own = pairs
        .filter(|(_, kind)| kind.trim() == "/32 host LOCAL")
        .filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok());
    own.filter(|address: &Ipv4Addr| !address.is_loopback())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

fn marked_socket(kind: SocketKind) -> io::Result<OwnedFd> {
    let socket = match kind {
        SocketKind::Tcp4 => Socket::new(Domain::IPV4, Type::STREAM, None),
        SocketKind::Tcp6 => Socket::new(Domain::IPV6, Type::STREAM, None),
        SocketKind::Udp4 => Socket::new(Domain::IPV4, Type::DGRAM, None),
    }?;
    socket.set_mark(PROXY_MARK)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Whether the proxy has its ports in this thread's namespace. A connection to find that out would be a refused call.
fn has_proxy() -> io::Result<bool> {
    let has_port = |table: &str, port: u16| {
        let sockets = std::fs::read_to_string(format!("/proc/thread-self/net/{table}"))?;
        Ok::<_, io::Error>(sockets.contains(&format!(":{port:04X} 00000000:0000 ")))
    };
    Ok(has_port("udp", DNS_PORT)? && has_port("tcp", crate::CALLS_PORT)?)
}

/// Runs `nft` in this thread's namespace.
fn nft(commands: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    command
        .env_clear()
        .env("PATH", PROGRAM_PATH)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| {
        io::Error::other(format!("cannot run nft, of the package nftables: {error}"))
    })?;
    let written = child
        .stdin
        .take()
        .map(|mut input| input.write_all(commands.as_bytes()));
    let ended = child.wait_with_output()?;
    match ended.status.success() {
        true => written.unwrap_or(Ok(())),
        false => Err(io::Error::other(format!(
            "nft: {}",
            String::from_utf8_lossy(&ended.stderr)
                .lines()
                .next()
                .unwrap_or_default()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_namespace_are_read_from_its_routes() {
        let table = "  +-- 10.244.1.0/24 2 0 2\n     |-- 10.244.1.0\n        /24 link UNICAST\n     |-- 10.244.1.7\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        assert_eq!(
            own_addresses(&format!("Main:\n{table}Local:\n{table}")),
            [Ipv4Addr::new(10, 244, 1, 7)]
        );
    }

    #[test]
    fn only_files_of_the_named_directories_are_opened_and_never_the_hosts_network() {
        let dir = tempfile::tempdir().unwrap();
        let (allowed, outside) = (dir.path().join("netns"), dir.path().join("other"));
        std::fs::create_dir(&allowed).unwrap();
        for file in [&allowed.join("web"), &allowed.join("default"), &outside] {
            std::fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink(&outside, allowed.join("link")).unwrap();
        let host = std::fs::metadata(allowed.join("default")).unwrap();
        let helper = CaptureHelper {
            config: HelperConfig {
                socket: PathBuf::new(),
                namespace_dirs: vec![allowed.clone()],
                data_dir: None,
                is_for_pods: false,
            },
            own_namespace: (host.dev(), host.ino()),
            saved: Mutex::default(),
        };
        assert!(helper.open(&allowed.join("web")).is_ok());
        for refused in ["default", "link", "../other", "missing"] {
            assert!(helper.open(&allowed.join(refused)).is_err(), "{refused}");
        }
    }
}
