//! Gossip settings: defaults, limits and validation.
//!
//! Owns: the defaults and their limits. Never: reads a file; `src/` fills these structs in.

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::error::GossipError;
use crate::keyring::GossipKeyring;
use crate::keyring_file::{KeyringCipher, KeyringFile};
use crate::member::MemberTags;

/// Maximum length of a node name, in bytes; longer names are refused.
pub const NAME_MAX_BYTES: usize = 128;
/// Maximum size of the encoded tags, in bytes, so that they fit into one datagram beside a header.
pub const TAGS_MAX_BYTES: usize = 512;
/// Maximum size of a sealed datagram, in bytes (below Ethernet's MTU with IPv6 and UDP headers).
pub const DATAGRAM_MAX_BYTES: usize = 1_400;
/// Bytes available to the SWIM core: a datagram less frame header, nonce, AEAD tag and kind.
pub(crate) const PACKET_MAX_BYTES: usize = DATAGRAM_MAX_BYTES - 48;

/// Independent confirmations that shorten a suspicion to its minimum (Lifeguard).
pub const CONFIRMATIONS: usize = 3;
/// Maximum number of accusers per suspect that are stored and gossiped.
pub(crate) const ACCUSERS_MAX: usize = CONFIRMATIONS + 1;

/// `gossip_lan {}`: probe, gossip and sync timing. The defaults differ from Consul's (ADR 17).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LanTiming {
    /// Members that receive each gossip round.
    pub gossip_nodes: u8,
    pub gossip_interval: Duration,
    /// Time between probes; each one probes a single member.
    pub probe_interval: Duration,
    /// Time to wait for a direct ack before indirect probes are sent. Must be below `probe_interval`.
    pub probe_timeout: Duration,
    /// A suspicion lasts `suspicion_mult × max(0.8, log10(members + 1)) × probe_interval`, less when other members
    /// confirm it.
    pub suspicion_mult: u8,
    /// Each member sends an update `retransmit_mult × (2 + log10(members + 1))` times. Since the recipients
    /// are random, an update that is sent `times` times per member misses about `n / e^times` of `n` members.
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
    /// Errors: [`GossipError::Timing`] names the first invalid key.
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

    /// Time that a suspect has to refute in a pool of `members` when no other member confirms the suspicion.
    #[must_use]
    pub fn suspicion(&self, members: usize) -> Duration {
        let scale = log10(members + 1).max(0.8);
        self.probe_interval
            .mul_f64(scale * f64::from(self.suspicion_mult))
    }

    /// Time that a suspect has to refute when `agreeing` other members cannot reach it either. It falls logarithmically
    /// from [`Self::suspicion`] to half of `suspicion_mult` probe intervals at [`CONFIRMATIONS`].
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

    /// Delay of a timer above which this node must have been suspended or short of CPU time.
    pub(crate) fn late(&self) -> Duration {
        (self.probe_timeout / 2).max(Duration::from_millis(50))
    }

    /// Time between state exchanges in a pool of `members`.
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
            // The core removes down members itself: failed and left ones are kept for different times.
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
    /// Datacenter of this node; members of other datacenters are refused.
    pub datacenter: String,
    /// Address at which other members reach this node.
    pub advertise: SocketAddr,
    /// First incarnation. It must exceed every earlier one of this node id: the driver takes the greater of the wall
    /// clock in milliseconds and the value saved in the file of known addresses.
    pub incarnation: u64,
    /// Initial tags, at most [`TAGS_MAX_BYTES`] encoded.
    pub tags: MemberTags,
    pub timing: LanTiming,
    /// `reconnect_timeout`: how long a failed member stays in the list and is retried.
    pub reconnect_timeout: Duration,
    /// How long a member that left stays in the list.
    pub tombstone_timeout: Duration,
    /// Maximum number of members in the table; updates about further ones are dropped and counted. Failed and left members
    /// are removed early to stay below it.
    pub members_max: usize,
    /// Maximum number of failed and left client agents that stay in the list for longer than `departed_grace`. Each is part of
    /// every state exchange, and the instances of a failed one are in the views of its services.
    pub departed_max: usize,
    /// Long enough that a network partition does not usually remove nodes from the catalog.
    pub departed_grace: Duration,
    pub allowed_networks: AllowedNetworks,
    /// Whether to compute this node's network coordinate; false with `disable_coordinates`.
    pub coordinates: bool,
    /// Whether to keep the coordinates of other members for [`crate::GossipMemberReport`]. For small pools.
    pub peer_coordinates: bool,
}

impl GossipCoreConfig {
    /// Settings for a node with this name, id and address; everything else has Consul's defaults.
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
            // 10,000 machines, their successors, and room for departed ones.
            members_max: 32_768,
            departed_max: 1_024,
            departed_grace: Duration::from_hours(1),
            allowed_networks: AllowedNetworks::default(),
            coordinates: true,
            peer_coordinates: false,
        }
    }
}

/// Networks from which gossip is accepted, and in which members may have their addresses; empty: all.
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
    /// Settings of the core. Port 0 in `advertise` becomes the bound port, an unspecified address the bound address;
    /// `incarnation` is a minimum.
    pub core: GossipCoreConfig,
    /// UDP and TCP address to bind; port 0 picks a free one.
    pub bind: SocketAddr,
    /// Encryption keys; `None` sends and accepts clear text only.
    pub keyring: Option<GossipKeyring>,
    /// Keyring file (`serf/local.keyring`); once it exists it takes precedence over `keyring`. `None` stores no keys.
    pub keyring_path: Option<PathBuf>,
    /// Encrypts the keyring file; `None` stores it in clear text, as Consul does.
    pub keyring_cipher: Option<Arc<dyn KeyringCipher>>,
    /// `encrypt_verify_incoming`: refuse clear text when a key is set.
    pub verify_incoming: bool,
    /// `encrypt_verify_outgoing`: encrypt outgoing packets when a key is set.
    pub verify_outgoing: bool,
    /// File of known addresses (`serf/local.snapshot` in the data directory); `None` keeps none.
    pub known_path: Option<PathBuf>,
    /// Keep the known addresses after a graceful leave, so that the next start rejoins through them.
    pub rejoin_after_leave: bool,
}

impl GossipDriverConfig {
    /// Unencrypted gossip without files; callers set the rest.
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

    /// The keyring file, if keys are stored.
    pub(crate) fn keyring_file(&self) -> Option<KeyringFile> {
        Some(KeyringFile {
            path: self.keyring_path.clone()?,
            cipher: self.keyring_cipher.clone(),
        })
    }
}
