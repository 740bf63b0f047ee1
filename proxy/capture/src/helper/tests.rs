use std::collections::BTreeMap;

use super::*;
use crate::packet::tests::{datagram, syn};
use crate::protocol::{NamespaceAddresses, SocketKind};

/// A fake kernel in which a namespace's path is its interface index. Entering a namespace with a non-numeric path
/// fails.
#[derive(Default)]
struct FakeKernel(Mutex<FakeHost>);

#[derive(Default)]
struct FakeHost {
    gate: Option<String>,
    renewals: usize,
    has_probe_rules: bool,
    probe_writes: usize,
    lacks_nat: bool,
    rules: BTreeMap<PathBuf, String>,
    proxy: Option<CallHold>,
    lacks_log: bool,
    interfaces: BTreeSet<String>,
    logged: VecDeque<LoggedPacket>,
    redirected: Vec<HeldPacket>,
    sent: Vec<HeldPacket>,
}

impl HelperKernel for FakeKernel {
    fn nft(&self, namespace: Option<&Path>, commands: &str) -> io::Result<()> {
        let mut host = self.0.lock();
        let needs_gate = commands.starts_with("list") || commands == rules::renewed_gate();
        if (host.lacks_log && commands.contains("log group")) || (needs_gate && host.gate.is_none())
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        match namespace {
            Some(namespace) => _ = host.rules.insert(namespace.to_owned(), commands.to_owned()),
            None if commands == rules::renewed_gate() => host.renewals += 1,
            None if commands == rules::without_table(rules::GATE_TABLE) => host.gate = None,
            None if commands.contains("set admitted") => host.gate = Some(commands.to_owned()),
            None if host.lacks_nat => return Err(io::ErrorKind::Unsupported.into()),
            None => {
                host.has_probe_rules = commands.contains("snat");
                host.probe_writes += 1;
            }
        }
        Ok(())
    }

    fn has_probe_rules(&self) -> io::Result<bool> {
        Ok(self.0.lock().has_probe_rules)
    }

    fn sockets(&self, _: &Path, _: SocketKind, count: usize) -> io::Result<Vec<OwnedFd>> {
        (0..count)
            .map(|_| Ok(UnixStream::pair()?.0.into()))
            .collect()
    }

    fn proxy_in(&self, _: &Path) -> io::Result<Option<CallHold>> {
        Ok(self.0.lock().proxy)
    }

    fn redirect_waiting_calls(&self, _: &Path, held: &[HeldPacket]) -> io::Result<()> {
        self.0.lock().redirected.extend_from_slice(held);
        Ok(())
    }

    fn resend_packets(&self, _: &Path, packets: &[HeldPacket]) {
        self.0.lock().sent.extend_from_slice(packets);
    }

    fn next_held_packet(&self) -> Option<LoggedPacket> {
        self.0.lock().logged.pop_front()
    }

    fn release(&self, namespace: &Path) -> io::Result<()> {
        self.0.lock().rules.remove(namespace);
        Ok(())
    }

    fn veth_peer_indexes(&self, namespace: &Path) -> io::Result<Vec<u32>> {
        Ok(vec![
            namespace
                .to_string_lossy()
                .parse()
                .map_err(io::Error::other)?,
        ])
    }

    fn interfaces(&self) -> io::Result<BTreeSet<String>> {
        Ok(self.0.lock().interfaces.clone())
    }

    fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        Ok(self
            .0
            .lock()
            .rules
            .keys()
            .map(|path| (path.clone(), Vec::new()))
            .collect())
    }
}

const SUBNET: &str = "172.18.0.0/16";

fn helper(data_dir: Option<&Path>) -> CaptureHelper<FakeKernel> {
    let host = FakeHost {
        proxy: Some(CallHold::Now),
        interfaces: ["br-shop".to_owned()].into(),
        ..FakeHost::default()
    };
    CaptureHelper::new(FakeKernel(Mutex::new(host)), data_dir.map(Path::to_owned))
}

fn gate(admitted: &[&str]) -> HostGate {
    HostGate {
        networks: vec![HeldNetwork {
            subnet: SUBNET.parse().unwrap(),
            hold: NetworkHold::All,
            bridge: "br-shop".to_owned(),
            holds_lookups: true,
        }],
        admitted: admitted.iter().map(PathBuf::from).collect(),
    }
}

fn capture(helper: &CaptureHelper<FakeKernel>) -> HelperResponse {
    helper
        .capture(Path::new("7"), &CaptureRules::default())
        .unwrap()
}

fn gate_has(helper: &CaptureHelper<FakeKernel>, text: &str) -> bool {
    helper.kernel.0.lock().gate.as_ref().unwrap().contains(text)
}

#[test]
fn capture_rules_depend_on_proxy_presence_and_hold_support() {
    for (proxy, response, is_held) in [
        (None, HelperResponse::NoProxy, None),
        (
            Some(CallHold::AfterHeartbeat),
            HelperResponse::Done,
            Some(false),
        ),
        (Some(CallHold::Now), HelperResponse::Done, Some(true)),
    ] {
        let helper = helper(None);
        helper.kernel.0.lock().proxy = proxy;
        assert_eq!(capture(&helper), response);
        let rules = helper.kernel.0.lock().rules.pop_first();
        assert_eq!(rules.map(|(_, rules)| rules.contains("elements")), is_held);
    }
}

#[test]
fn rules_are_installed_on_kernel_without_packet_logging() {
    let helper = helper(None);
    helper.kernel.0.lock().lacks_log = true;
    assert_eq!(capture(&helper), HelperResponse::Done);
    helper.admit(gate(&[])).unwrap();
    assert!(gate_has(&helper, SUBNET));
}

#[test]
fn syn_buffered_before_capture_does_not_bypass_proxy() {
    let helper = helper(None);
    let call = syn("172.18.0.2:1", "172.18.0.3:80");
    let metric = datagram("172.18.0.2:2", "172.18.0.3:8125");
    let of_another = syn("172.18.0.4:1", "172.18.0.3:80");
    for (port, packet) in [(7, call.clone()), (7, metric.clone()), (8, of_another)] {
        helper.kernel.0.lock().logged.push_back(LoggedPacket {
            bridge_port: Some(port),
            packet,
        });
    }
    capture(&helper);
    for _ in 0..2 {
        helper.admit(gate(&["7"])).unwrap();
    }
    let host = helper.kernel.0.lock();
    assert_eq!(host.redirected, [call]);
    assert_eq!(host.sent, [metric]);
}

#[test]
fn admit_skips_exited_container_but_fails_if_all_are_inaccessible() {
    let helper = helper(None);
    helper.admit(gate(&["7", "ended"])).unwrap();
    assert!(helper.admit(gate(&["hidden", "hidden too"])).is_err());
    assert!(gate_has(&helper, "{ 7 }"));
}

#[test]
fn gate_is_renewed_without_agent_until_bridge_is_deleted() {
    let helper = helper(None);
    helper.admit(gate(&["7"])).unwrap();
    for _ in 0..3 {
        helper.renew_gate().unwrap();
    }
    assert_eq!(helper.kernel.0.lock().renewals, 2);
    assert!(gate_has(&helper, SUBNET));
    helper.kernel.0.lock().interfaces.clear();
    helper.renew_gate().unwrap();
    assert!(!gate_has(&helper, SUBNET));
}

#[test]
fn gate_is_restored_after_reboot_unless_released() {
    let dir = tempfile::tempdir().unwrap();
    helper(Some(dir.path())).admit(gate(&["7"])).unwrap();
    let rebooted = helper(Some(dir.path()));
    rebooted.restore_gate().unwrap();
    assert!(gate_has(&rebooted, SUBNET) && !gate_has(&rebooted, "{ 7 }"));
    capture(&rebooted);
    for _ in 0..2 {
        rebooted.release_all().unwrap();
    }
    assert!(!rebooted.has_gate() && rebooted.kernel.0.lock().rules.is_empty());
    assert_eq!(helper(Some(dir.path())).gate.lock().networks, []);
}

#[test]
fn helper_restart_preserves_admitted_containers() {
    let first = helper(None);
    first.admit(gate(&["7"])).unwrap();
    let second = CaptureHelper::new(first.kernel, None);
    second.restore_gate().unwrap();
    assert!(gate_has(&second, "{ 7 }"));
}

#[test]
fn helper_accepts_legacy_requests_and_rejects_malformed_input() {
    for (request, response) in [
        (
            r#"{"Admit":{"networks":[{"subnet":"10.0.0.0/8","hold":"All"}],"admitted":[]}}"#,
            "\"Done\"",
        ),
        (
            r#"{"Capture":{"namespace":"7","rules":{"resolver":null,"public_ports":[],"excluded_ports":[],"excluded_networks":[]}}}"#,
            "\"Done\"",
        ),
        (
            r#"{"Sockets":{"namespace":"7","kind":"Tcp4","count":1000000}}"#,
            "\"Done\"",
        ),
        ("flush ruleset", "{\"Failed\""),
    ] {
        let (mut client, server) = UnixStream::pair().unwrap();
        io::Write::write_all(&mut client, request.as_bytes()).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        helper(None).answer(&server).unwrap();
        drop(server);
        let received = io::read_to_string(client).unwrap();
        assert!(received.starts_with(response), "{request}: {received}");
    }
}

fn set_probes(helper: &CaptureHelper<FakeKernel>, targets: &[&str]) -> io::Result<HelperResponse> {
    let targets = targets.iter().map(|one| one.parse().unwrap()).collect();
    helper.execute(HelperRequest::Probes(targets), &mut Vec::new())
}

#[test]
fn probe_rules_are_reinstalled_only_when_missing() {
    let helper = helper(None);
    for _ in 0..2 {
        assert!(!helper.restore_probe_rules(|| true).unwrap());
        set_probes(&helper, &["10.244.1.7:80"]).unwrap();
    }
    assert_eq!(helper.kernel.0.lock().probe_writes, 1);
    helper.kernel.0.lock().has_probe_rules = false;
    assert!(
        !helper.restore_probe_rules(|| false).unwrap(),
        "weft was removed"
    );
    assert!(helper.restore_probe_rules(|| true).unwrap());
    assert!(helper.kernel.0.lock().has_probe_rules);
    set_probes(&helper, &[]).unwrap();
    assert!(!helper.restore_probe_rules(|| true).unwrap());
}

#[test]
fn probe_request_fails_when_rules_cannot_be_restored() {
    let helper = helper(None);
    set_probes(&helper, &["10.244.1.7:80"]).unwrap();
    helper.kernel.0.lock().has_probe_rules = false;
    helper.kernel.0.lock().lacks_nat = true;
    assert!(helper.restore_probe_rules(|| true).is_err());
    assert!(set_probes(&helper, &["10.244.1.7:80"]).is_err());
}
