//! Gossip settings with their defaults, limits and validation.
//!
//! This module does not read configuration files. The main binary fills in these structs.

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::error::GossipError;
use crate::keyring::GossipKeyring;
use crate::keyring_file::{KeyringCipher, KeyringFile};
use crate::member::MemberTags;

/// Maximum length of a node name, in bytes.
pub const NAME_MAX_BYTES: usize = 128;
/// Maximum size of the encoded tags, in bytes. Tags must fit into one datagram together with a header.
pub const TAGS_MAX_BYTES: usize = 512;
/// Maximum size of a datagram after encryption, in bytes. Fits within the Ethernet MTU, including IPv6 and UDP headers.
pub const DATAGRAM_MAX_BYTES: usize = 1_400;
/// Maximum size of a SWIM packet, in bytes. This is the datagram size minus the frame header, nonce, AEAD tag and kind
/// byte.
pub(crate) const PACKET_MAX_BYTES: usize = DATAGRAM_MAX_BYTES - 48;

/// Number of independent confirmations that reduce the suspicion timeout to its minimum (Lifeguard).
pub const CONFIRMATIONS: usize = 3;
/// Maximum number of suspicion reports that are stored and gossiped per suspect.
pub(crate) const ACCUSERS_MAX: usize = CONFIRMATIONS + 1;

/// Probe, gossip and state sync timing, configured in the `gossip_lan {}` block. The defaults differ from Consul's (ADR
/// 17).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LanTiming {
    /// Number of members to gossip to in each round.
    pub gossip_nodes: u8,
    pub gossip_interval: Duration,
    /// Interval between probes. Each probe targets a single member.
    pub probe_interval: Duration,
    /// Time to wait for a direct ack before indirect probes are sent. Must be below `probe_interval`.
    pub probe_timeout: Duration,
    /// Multiplier for the suspicion timeout, which is `suspicion_mult × max(0.8, log10(members + 1)) × probe_interval`.
    /// Confirmations from other members shorten the timeout.
    pub suspicion_mult: u8,
    /// Multiplier for retransmissions. Each member sends an update `retransmit_mult × (2 + log10(members + 1))` times.
    /// Recipients are random, so with `k` transmissions per member, about `n / e^k` of `n` members miss the update.
    pub retransmit_mult: u8,
    /// Time between state exchanges over TCP with a random member (longer in pools of more than 32 members).
    pub sync_interval: Duration,
    /// Time between attempts to reach failed members.
    pub reconnect_interval: Duration,
}

impl Default for LanTiming {
    fn default() -> Self {
        Self {
            gossip_nodes: 3,
            gossip_interval: Duration::from_millis(150),
            probe_interval: Duration::from_millis(700),
            probe_timeout: Duration::from_millis(300),
            suspicion_mult: 4,
            retransmit_mult: 4,
            sync_interval: Duration::from_secs(30),
            reconnect_interval: Duration::from_secs(10),
        }
    }
}

impl LanTiming {
    /// Validates the settings. Returns [`GossipError::Timing`] for the first invalid key.
    pub fn check(&self) -> Result<(), GossipError> {
        let bad = |key, reason| Err(GossipError::Timing { key, reason });
        if self.gossip_nodes == 0 {
            return bad("gossip_nodes", "it must be at least 1");
        }
        if self.suspicion_mult == 0 {
            return bad("suspicion_mult", "it must be at least 1");
        }
        if self.retransmit_mult == 0 {
            return bad("retransmit_mult", "it must be at least 1");
        }
        if self.gossip_interval < Duration::from_millis(10) {
            return bad("gossip_interval", "it must be at least 10ms");
        }
        if self.probe_timeout.is_zero() {
            return bad("probe_timeout", "it must be above zero");
        }
        if self.probe_timeout >= self.probe_interval {
            return bad("probe_timeout", "it must be below probe_interval");
        }
        if self.sync_interval < Duration::from_millis(100)
            || self.reconnect_interval < Duration::from_millis(100)
        {
            return bad("sync_interval", "it must be at least 100ms");
        }
        Ok(())
    }

    /// Returns the suspicion timeout in a pool of `members` when no other member has confirmed the suspicion.
    #[must_use]
    pub fn suspicion(&self, members: usize) -> Duration {
        let scale = log10(members + 1).max(0.8);
        self.probe_interval
            .mul_f64(scale * f64::from(self.suspicion_mult))
    }

    /// Returns the suspicion timeout when `agreeing` other members have confirmed the suspicion. The timeout decreases
    /// logarithmically from [`Self::suspicion`] to `suspicion_mult / 2` probe intervals at [`CONFIRMATIONS`]
    /// confirmations.
    #[must_use]
    pub fn suspicion_after(&self, members: usize, agreeing: usize) -> Duration {
        let longest = self.suspicion(members);
        let floor = self
            .probe_interval
            .mul_f64(f64::from(self.suspicion_mult) / 2.0);
        let share = ((agreeing + 1) as f64).ln() / ((CONFIRMATIONS + 1) as f64).ln();
        let shorter = longest.saturating_sub(floor).mul_f64(share.min(1.0));
        longest.saturating_sub(shorter)
    }

    /// Returns the timer delay above which this node is assumed to have been suspended or starved of CPU.
    pub(crate) fn stall_threshold(&self) -> Duration {
        (self.probe_timeout / 2).max(Duration::from_millis(50))
    }

    /// Returns the interval between state exchanges in a pool of `members`.
    #[must_use]
    pub fn sync_every(&self, members: usize) -> Duration {
        if members <= 32 {
            self.sync_interval
        } else {
            self.sync_interval
                .mul_f64((members as f64 / 32.0).log2() + 1.0)
        }
    }

    pub(crate) fn swim(&self, members: usize) -> foca::Config {
        let positive = |n: usize| NonZeroUsize::new(n.max(1)).expect("at least 1");
        let transmissions =
            (f64::from(self.retransmit_mult) * (2.0 + log10(members + 1))).clamp(1.0, 255.0);
        let many = members > 256;
        foca::Config {
            probe_period: self.probe_interval,
            probe_rtt: self.probe_timeout,
            num_indirect_probes: positive(3),
            max_transmissions: NonZeroU8::new(transmissions.ceil() as u8).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: self.suspicion(members),
            // `GossipCore` removes down members itself, because failed and left members have different retention times.
            remove_down_after: None,
            max_packet_size: positive(PACKET_MAX_BYTES),
            notify_down_members: true,
            periodic_announce: Some(foca::PeriodicParams {
                frequency: self.sync_interval,
                num_members: positive(1),
            }),
            periodic_announce_to_down_members: Some(foca::PeriodicParams {
                frequency: if many {
                    self.reconnect_interval * 6
                } else {
                    self.reconnect_interval
                },
                num_members: positive(if many { 1 } else { 3 }),
            }),
            periodic_gossip: Some(foca::PeriodicParams {
                frequency: self.gossip_interval,
                num_members: positive(self.gossip_nodes.into()),
            }),
        }
    }
}

fn log10(members: usize) -> f64 {
    (members.max(1) as f64).log10()
}

/// Settings of the sans-IO core.
#[derive(Clone, Debug)]
pub struct GossipCoreConfig {
    /// Node name, 1 to [`NAME_MAX_BYTES`] bytes.
    pub name: String,
    pub id: String,
    /// Datacenter of this node. Members of other datacenters are rejected.
    pub datacenter: String,
    /// Address at which other members reach this node.
    pub advertise: SocketAddr,
    /// Initial incarnation number. Must be greater than any incarnation previously used with this node ID. The driver
    /// uses the greater of the wall clock in milliseconds and the value saved in the known-addresses file.
    pub incarnation: u64,
    /// Initial tags, at most [`TAGS_MAX_BYTES`] encoded.
    pub tags: MemberTags,
    pub timing: LanTiming,
    /// How long a failed member remains in the member list while reconnection is attempted.
    pub reconnect_timeout: Duration,
    /// How long a member that has left remains in the member list.
    pub tombstone_timeout: Duration,
    /// Maximum number of members in the table. Updates about additional members are dropped and counted. Failed and
    /// left members are evicted early to stay below this limit.
    pub members_max: usize,
    /// Maximum number of failed or left client agents that remain listed for longer than `departed_grace`. Each such
    /// member adds to every state exchange, and the instances of a failed member remain in service query results.
    pub departed_max: usize,
    /// Grace period before a failed or left member can be evicted because of `departed_max`. Should be long enough that
    /// a typical network partition does not remove nodes from the catalog.
    pub departed_grace: Duration,
    pub allowed_networks: AllowedNetworks,
    /// Whether to compute this node's network coordinate. False if `disable_coordinates` is set.
    pub coordinates: bool,
    /// Whether to store the coordinates of other members for [`crate::GossipMemberReport`]. Intended for small pools.
    pub peer_coordinates: bool,
}

impl GossipCoreConfig {
    /// Creates the default settings for a node with the given name, ID, datacenter and address.
    #[must_use]
    pub fn new(name: &str, id: &str, datacenter: &str, advertise: SocketAddr) -> Self {
        Self {
            name: name.to_owned(),
            id: id.to_owned(),
            datacenter: datacenter.to_owned(),
            advertise,
            incarnation: 1,
            tags: MemberTags::new(),
            timing: LanTiming::default(),
            reconnect_timeout: Duration::from_secs(72 * 3600),
            tombstone_timeout: Duration::from_secs(24 * 3600),
            // Enough for 10,000 machines, their replacements during a rollout, and departed members.
            members_max: 32_768,
            departed_max: 1_024,
            departed_grace: Duration::from_hours(1),
            allowed_networks: AllowedNetworks::default(),
            coordinates: true,
            peer_coordinates: false,
        }
    }
}

/// Allowlist of networks for gossip traffic and member addresses. An empty list allows all networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedNetworks(Vec<ipnet::IpNet>);

impl AllowedNetworks {
    pub(crate) fn contains(&self, address: SocketAddr) -> bool {
        let address = address.ip().to_canonical();
        self.0.is_empty() || self.0.iter().any(|network| network.contains(&address))
    }
}

impl FromIterator<ipnet::IpNet> for AllowedNetworks {
    fn from_iter<I: IntoIterator<Item = ipnet::IpNet>>(networks: I) -> Self {
        Self(networks.into_iter().collect())
    }
}

/// Settings of the driver.
#[derive(Clone, Debug)]
pub struct GossipDriverConfig {
    /// Settings of the core. In `advertise`, port 0 is replaced with the bound port, and an unspecified IP with the
    /// bound IP. `incarnation` is treated as a lower bound.
    pub core: GossipCoreConfig,
    /// Address to bind for UDP and TCP. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// Encryption keys. If `None`, only plaintext is sent and accepted.
    pub keyring: Option<GossipKeyring>,
    /// Path of the keyring file (`serf/local.keyring`). If the file exists, it takes precedence over `keyring`. If
    /// `None`, keys are not persisted.
    pub keyring_path: Option<PathBuf>,
    /// Cipher for encrypting the keyring file. If `None`, the file is stored in plaintext, as in Consul.
    pub keyring_cipher: Option<Arc<dyn KeyringCipher>>,
    /// Whether to reject plaintext packets when a key is set (`encrypt_verify_incoming`).
    pub verify_incoming: bool,
    /// Whether to encrypt outgoing packets when a key is set (`encrypt_verify_outgoing`).
    pub verify_outgoing: bool,
    /// Path of the known-addresses file (`serf/local.snapshot` in the data directory). If `None`, addresses are not
    /// persisted.
    pub known_path: Option<PathBuf>,
    /// Whether to keep the known addresses after a graceful leave, so that the node rejoins the pool at its next start.
    pub rejoin_after_leave: bool,
}

impl GossipDriverConfig {
    /// Creates settings with no encryption and no persisted files.
    #[must_use]
    pub fn new(core: GossipCoreConfig, bind: SocketAddr) -> Self {
        Self {
            core,
            bind,
            keyring: None,
            keyring_path: None,

            keyring_cipher: None,
            verify_incoming: true,
            verify_outgoing: true,
            known_path: None,
            rejoin_after_leave: false,
        }
    }

    /// Returns the keyring file, or `None` if keys are not persisted.
    pub(crate) fn keyring_file(&self) -> Option<KeyringFile> {
        Some(KeyringFile {
            path: self.keyring_path.clone()?,
            cipher: self.keyring_cipher.clone(),
        })
    }
}
