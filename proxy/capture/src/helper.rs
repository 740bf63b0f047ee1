//! The privileged capture helper, which opens sockets in container network namespaces and installs packet filter rules.
//!
//! It also maintains two rule sets on the host: the gate, which blocks containers until they are admitted, and the
//! rules for kubelet probes.
//!
//! The helper never accepts network connections or raw rule text. It can be restarted at any time, because rules and
//! sockets outlive it.

mod first_lookups;
mod kernel;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, IoSlice, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::thread::{CapabilitySet, capabilities};
use weft_base::durable_file;
use weft_base::platform::{self, listen_privately};

use self::kernel::{HelperKernel, LinuxKernel};
use crate::client::CaptureClient;
pub use crate::helper_config::HelperConfig;
use crate::packet::HeldPacket;
use crate::packet_log::LoggedPacket;
use crate::protocol::{
    CaptureRules, HeldNetwork, HelperRequest, HelperResponse, HostGate, NetworkHold, SOCKETS_MAX,
};
use crate::rules::{self, CallHold, RuleVariant};

/// Number of worker threads. Several are needed so that a socket request does not queue behind a slow `nft` run.
const THREADS: usize = 4;
const REQUEST_BYTES_MAX: u64 = 1 << 20;
const ERROR_CHARACTERS_MAX: usize = 500;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Name of the file in the data directory that persists the networks covered by the gate.
const HELD_NETWORKS: &str = "held-networks.json";
/// Interval between renewals of the gate's lease. The lease lasts longer than two intervals.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the helper checks that the probe rules exist. A kubelet restarts a container after a few failed probes.
const PROBE_RULES_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of packets buffered for containers that have not been admitted yet. The oldest packets are dropped
/// first.
const HELD_PACKETS_MAX: usize = 1_024;

struct CaptureHelper<K> {
    kernel: K,
    /// File in which the networks covered by the gate are persisted.
    file: Option<PathBuf>,
    gate: Mutex<GateState>,
    held_packets: Mutex<VecDeque<LoggedPacket>>,
    /// Network namespaces of the admitted containers.
    admitted: Mutex<Vec<PathBuf>>,
    /// The most recently installed probe rules, as `nft` commands. `None` if the node needs no probe rules or no agent
    /// has set them.
    probe_rules: Mutex<Option<String>>,
}

#[derive(Default)]
struct GateState {
    networks: Vec<HeldNetwork>,
    /// Interface indexes of the admitted containers. `None` if the gate was installed by a previous helper process.
    admitted: Option<Vec<u32>>,
    /// Names of the host's interfaces at the time the gate was last updated.
    interfaces: BTreeSet<String>,
    /// True if the agent has updated the gate since the last lease renewal.
    is_fresh: bool,
}

/// Returns `true` if this process has the capabilities that the helper requires.
#[must_use]
pub fn is_privileged() -> bool {
    capabilities(None).is_ok_and(|sets| {
        sets.effective
            .contains(CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN)
    })
}

/// Starts serving requests on background threads, and returns once the socket is listening. `log` is called whenever
/// missing rules are restored, or when work in the background fails.
///
/// # Errors
/// Fails if a required capability or `nft` is missing, or if the socket cannot be opened.
pub fn serve(config: HelperConfig, log: fn(&str)) -> io::Result<()> {
    if !is_privileged() {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "it needs the capabilities SYS_ADMIN and NET_ADMIN",
        ));
    }
    let kernel = LinuxKernel::new(config.namespace_dirs, !config.is_for_pods)?;
    let helper = Arc::new(CaptureHelper::new(kernel, config.data_dir));
    if !config.is_for_pods {
        helper.restore_gate()?;
        first_lookups::watch(helper.clone(), log)?;
        let helper = helper.clone();
        std::thread::Builder::new().spawn(move || {
            loop {
                // Ignore errors, which occur if the gate's table was deleted. The agent reinstalls the gate and reports
                // any failure.
                let _ = helper.renew_gate();
                std::thread::sleep(RENEWAL_INTERVAL);
            }
        })?;
    }
    let listener = if config.is_for_pods {
        replace_socket(&config.socket)?
    } else {
        listen_privately(&config.socket)?
    };
    if config.is_for_pods {
        let helper = helper.clone();
        let socket = CaptureClient(config.socket);
        let own = socket.generation();
        std::thread::Builder::new()
            .spawn(move || helper.keep_probe_rules(|| socket.generation() == own, log))?;
    }
    for _ in 0..THREADS {
        let helper = helper.clone();
        let listener = listener.try_clone()?;
        std::thread::Builder::new().spawn(move || {
            for client in listener.incoming() {
                // The error needs no reporting here, because the client detects the missing response.
                if client.and_then(|client| helper.answer(&client)).is_err() {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
        })?;
    }
    Ok(())
}

/// Removes the capture rules from all containers and pods, and from the host. This also causes a running helper to
/// exit.
///
/// # Errors
/// Fails if any rules could not be removed.
pub fn release_all(config: HelperConfig) -> io::Result<()> {
    // A running agent detects that the socket is missing, and stops reporting its containers as captured.
    if std::fs::symlink_metadata(&config.socket).is_ok_and(|file| platform::is_socket(&file)) {
        std::fs::remove_file(&config.socket)?;
    }
    CaptureHelper::new(
        LinuxKernel::new(config.namespace_dirs, false)?,
        config.data_dir,
    )
    .release_all()
}

/// Binds a new socket and atomically renames it to `path`, so that there is always a listener at that path.
fn replace_socket(path: &Path) -> io::Result<UnixListener> {
    let next = path.with_extension("next");
    let listener = listen_privately(&next)?;
    std::fs::rename(next, path)?;
    Ok(listener)
}

impl<K: HelperKernel> CaptureHelper<K> {
    fn new(kernel: K, data_dir: Option<PathBuf>) -> Self {
        let file = data_dir.map(|dir| dir.join(HELD_NETWORKS));
        let saved = file.as_ref().and_then(|file| std::fs::read(file).ok());
        let networks = saved
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default();
        Self {
            kernel,
            file,
            gate: Mutex::new(GateState {
                networks,
                ..GateState::default()
            }),
            held_packets: Mutex::default(),
            admitted: Mutex::default(),
            probe_rules: Mutex::default(),
        }
    }

    fn answer(&self, client: &UnixStream) -> io::Result<()> {
        client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        let mut request = Vec::new();
        let mut sockets = Vec::new();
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
        let kernel = &self.kernel;
        match request {
            HelperRequest::Sockets {
                namespace,
                kind,
                count,
            } => *sockets = kernel.sockets(&namespace, kind, count.min(SOCKETS_MAX))?,
            HelperRequest::Capture { namespace, rules } => return self.capture(&namespace, &rules),
            HelperRequest::Close { namespace } => kernel.nft(Some(&namespace), &rules::closed())?,
            HelperRequest::Admit(gate) => self.admit(gate)?,
            HelperRequest::CaptureWithoutProxy { namespace, rules } => {
                self.write_capture_rules(&namespace, &rules, CallHold::AfterHeartbeat)?
            }
            HelperRequest::Release { namespace } => kernel.release(&namespace)?,
            HelperRequest::Namespaces => {
                let mut found = kernel.namespaces()?;
                for (_, addresses) in &mut found {
                    addresses.retain(std::net::IpAddr::is_ipv4);
                }
                return Ok(HelperResponse::Namespaces(found));
            }
            HelperRequest::DualStackNamespaces => {
                return kernel.namespaces().map(HelperResponse::Namespaces);
            }
            HelperRequest::Probes(targets) => {
                self.set_probe_rules(rules::probes(&targets), !targets.is_empty())?
            }
            HelperRequest::Senders {
                namespace,
                addresses,
            } => kernel.nft(Some(&namespace), &rules::senders(&addresses))?,
        }
        Ok(HelperResponse::Done)
    }

    /// Installs the probe rules unless they are already in place. Agents repeat this request to check that the rules
    /// are still installed.
    fn set_probe_rules(&self, commands: String, has_targets: bool) -> io::Result<()> {
        let mut written = self.probe_rules.lock();
        if written.as_ref() != Some(&commands) || !self.kernel.has_probe_rules()? {
            self.kernel.nft(None, &commands)?;
            *written = has_targets.then_some(commands);
        }
        Ok(())
    }

    /// Reinstalls the probe rules whenever they are missing, until this helper's socket is removed or replaced.
    fn keep_probe_rules(&self, has_socket: impl Fn() -> bool, log: fn(&str)) {
        let mut has_failed = false;
        while has_socket() {
            let restored = self.restore_probe_rules(&has_socket);
            match &restored {
                Ok(true) => log(
                    "restored the rules for the probes of pods, which another program had deleted",
                ),
                Err(error) if !has_failed => log(&format!(
                    "cannot restore the rules for the probes of pods: {error}"
                )),
                _ => {}
            }
            has_failed = restored.is_err();
            std::thread::sleep(PROBE_RULES_INTERVAL);
        }
    }

    /// Reinstalls the probe rules if they are missing, for example after a firewall reload. Returns `true` if they were
    /// reinstalled.
    fn restore_probe_rules(&self, has_socket: impl Fn() -> bool) -> io::Result<bool> {
        let written = self.probe_rules.lock();
        let Some(commands) = written.as_ref() else {
            return Ok(false);
        };
        // Check the rules before the socket. `release_all` and a replacement helper remove the socket before deleting
        // rules, so this order avoids restoring rules that were deleted on purpose.
        if self.kernel.has_probe_rules()? || !has_socket() {
            return Ok(false);
        }
        self.kernel.nft(None, commands).map(|()| true)
    }

    fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<HelperResponse> {
        // Do not redirect until a proxy is listening. Redirected connections and DNS queries would fail immediately,
        // whereas they currently just wait.
        let Some(hold) = self.kernel.proxy_in(namespace)? else {
            return Ok(HelperResponse::NoProxy);
        };
        self.write_capture_rules(namespace, rules, hold)?;
        let calls = self.take_held(
            &self.kernel.veth_peer_indexes(namespace)?,
            HeldPacket::is_tcp,
        );
        self.kernel.redirect_waiting_calls(namespace, &calls)?;
        Ok(HelperResponse::Done)
    }

    fn write_capture_rules(
        &self,
        namespace: &Path,
        rules: &CaptureRules,
        hold: CallHold,
    ) -> io::Result<()> {
        let write = |hold, variant| {
            self.kernel
                .nft(Some(namespace), &rules::captured(rules, hold, variant))
        };
        if write(hold, RuleVariant::Full).is_ok() {
            return Ok(());
        }
        write(hold, RuleVariant::Basic)
            .or_else(|_| write(CallHold::Never, RuleVariant::Basic))
            .or_else(|error| {
                // Retry without refusing closed ports, because the kernel may lack `nft_socket`.
                let mut simpler = rules.clone();
                simpler
                    .pod
                    .as_mut()
                    .filter(|pod| pod.refuses_closed_ports)
                    .ok_or(error)?
                    .refuses_closed_ports = false;
                self.write_capture_rules(namespace, &simpler, hold)
            })
    }

    fn admit(&self, gate: HostGate) -> io::Result<()> {
        let ports: Vec<_> = gate
            .admitted
            .iter()
            .map(|namespace| self.kernel.veth_peer_indexes(namespace))
            .collect();
        // Tolerate individual failures, because containers may have exited. If all fail, the problem is in the helper,
        // and updating the gate would block every container.
        if ports.len() > 1 && ports.iter().all(Result::is_err) {
            return ports.into_iter().try_for_each(|port| port.map(drop));
        }
        let admitted: BTreeSet<u32> = ports.iter().flatten().flatten().copied().collect();
        self.set_gate(
            &mut self.gate.lock(),
            gate.networks,
            Vec::from_iter(admitted),
        )?;
        for (namespace, ports) in gate.admitted.iter().zip(ports) {
            let packets = self.take_held(&ports.unwrap_or_default(), |_| true);
            if !packets.is_empty() {
                self.kernel.resend_packets(namespace, &packets);
            }
        }
        *self.admitted.lock() = gate.admitted;
        Ok(())
    }

    /// Removes and returns the buffered packets that arrived on these bridge ports and match `is_wanted`.
    fn take_held(&self, ports: &[u32], is_wanted: impl Fn(&HeldPacket) -> bool) -> Vec<HeldPacket> {
        let mut held = self.held_packets.lock();
        held.extend(std::iter::from_fn(|| self.kernel.next_held_packet()).take(HELD_PACKETS_MAX));
        let excess = held.len().saturating_sub(HELD_PACKETS_MAX);
        let (taken, kept): (VecDeque<_>, _) = held.drain(..).skip(excess).partition(|logged| {
            logged.bridge_port.is_some_and(|port| ports.contains(&port))
                && is_wanted(&logged.packet)
        });
        *held = kept;
        taken.into_iter().map(|logged| logged.packet).collect()
    }

    /// Reinstalls the gate for the persisted networks if it is missing, as it is after a reboot.
    fn restore_gate(&self) -> io::Result<()> {
        if self.has_gate() {
            return Ok(());
        }
        let mut gate = self.gate.lock();
        let networks = gate.networks.clone();
        self.set_gate(&mut gate, networks, Vec::new())
    }

    /// Renews the gate's lease for mesh networks while the agent is down. Networks are dropped from the gate once their
    /// bridge is deleted, because a new network may reuse the subnet.
    fn renew_gate(&self) -> io::Result<()> {
        let mut gate = self.gate.lock();
        let mut networks = gate.networks.clone();
        networks.retain(|network| network.hold != NetworkHold::CallersWhileRenewed);
        if std::mem::take(&mut gate.is_fresh) || networks.is_empty() {
            return Ok(());
        }
        self.kernel.nft(None, &rules::renewed_gate())?;
        let removed = &gate.interfaces - &self.kernel.interfaces()?;
        let count = networks.len();
        networks.retain(|network| !removed.contains(&network.bridge));
        match gate.admitted.clone() {
            Some(admitted) if networks.len() < count => {
                self.set_gate(&mut gate, networks, admitted)
            }
            _ => Ok(()),
        }
    }

    fn set_gate(
        &self,
        gate: &mut GateState,
        networks: Vec<HeldNetwork>,
        admitted: Vec<u32>,
    ) -> io::Result<()> {
        let write = |logs| {
            self.kernel
                .nft(None, &rules::gate(&networks, &admitted, logs))
        };
        write(true).or_else(|_| write(false))?;
        if let Some(file) = self.file.as_ref().filter(|_| gate.networks != networks) {
            durable_file::write(file, &serde_json::to_vec(&networks)?)?;
        }
        *gate = GateState {
            networks,
            admitted: Some(admitted),
            interfaces: self.kernel.interfaces()?,
            is_fresh: true,
        };
        Ok(())
    }

    fn has_gate(&self) -> bool {
        self.kernel
            .nft(None, &format!("list table {}\n", rules::GATE_TABLE))
            .is_ok()
    }

    /// Removes as many rules as possible, and returns the first error.
    fn release_all(&self) -> io::Result<()> {
        let mut results = vec![self.kernel.nft(None, &rules::probes(&[]))];
        if self.has_gate() {
            results.push(
                self.kernel
                    .nft(None, &rules::without_table(rules::GATE_TABLE)),
            );
        }
        results.extend(
            self.file
                .iter()
                .filter(|file| file.exists())
                .map(std::fs::remove_file),
        );
        for (namespace, _) in self.kernel.namespaces()? {
            let released = self.kernel.release(&namespace);
            results.extend(namespace.exists().then_some(released));
        }
        results.into_iter().collect()
    }
}
