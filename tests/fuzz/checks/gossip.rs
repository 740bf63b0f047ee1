//! Fuzz checks for the parsers in `weft_gossip`: frames, packets and state exchanges.

use std::net::SocketAddr;
use std::time::Duration;

use weft_gossip::config::{GossipCoreConfig, LanTiming};
use weft_gossip::core::{GossipAction, GossipCore, SyncState};
use weft_gossip::keyring::{FrameCipher, FrameError, GossipKeyring, KeyringKey};

const MEMBERS_MAX: usize = 16;
/// Maximum size of a datagram's body before encryption.
const BODY_BYTES_MAX: usize = 1_353;
/// Maximum number of datagrams that one received packet or one timer may cause.
const SENT_MAX: usize = 4 * MEMBERS_MAX;
/// Number of timers to fire after the packets have been handled.
const TIMERS: usize = 50;
/// Exchange frame kinds that contain only a state.
const STATE_FRAMES: [u8; 2] = [1, 4];

/// Checks that an unencrypted pool sends a bounded number of replies per packet, and that an encrypted pool rejects
/// packets without its key. The input is a sequence of packets, each with a two-byte length prefix.
pub fn packets(bytes: &[u8]) {
    let key = KeyringKey::from_bytes(&[7; 16]).expect("a key of 16 bytes");
    let encrypted = FrameCipher::new("dc1", Some(GossipKeyring::new(key)), true, true);
    assert!(encrypted.open(bytes).is_err());
    let clear = FrameCipher::new("dc1", None, true, true);
    let frame = clear.seal(bytes).expect("nothing is encrypted");
    assert_eq!(clear.open(&frame).as_deref(), Ok(bytes));
    assert_eq!(encrypted.open(&frame), Err(FrameError::Clear));

    let mut core = core();
    let mut now = Duration::from_secs(1);
    let mut rest = bytes;
    while let Some((&[low, high], after)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes([low, high])).min(after.len());
        let (body, after) = after.split_at(length);
        core.handle_packet(now, other_member(), body);
        check_sent(&mut core);
        now += Duration::from_millis(10);
        rest = after;
    }
    for _ in 0..TIMERS {
        let Some(at) = core.next_timer() else { break };
        now = now.max(at);
        core.handle_timers(now);
        check_sent(&mut core);
    }
    assert!(core.members().len() <= 2 * MEMBERS_MAX);
}

/// Checks that a state round-trips through its encoding, and that merging the same state twice is idempotent.
pub fn exchange(bytes: &[u8]) {
    let mut core = core();
    let now = Duration::from_secs(1);
    let reply = core.exchange(now, other_member(), bytes);
    let Some((kind, body)) = bytes.split_first() else {
        return;
    };
    if let Some(state) = SyncState::decode(body) {
        assert_eq!(SyncState::decode(&state.encode()), Some(state));
    }
    if reply.outcome.is_ok() && STATE_FRAMES.contains(kind) {
        let members = core.members();
        core.exchange(now, other_member(), bytes);
        assert_eq!(core.members(), members);
    }
}

fn core() -> GossipCore {
    let config = GossipCoreConfig {
        allowed_networks: Default::default(),
        name: "n1".to_owned(),
        id: "00000000-0000-0000-0000-000000000001".to_owned(),
        datacenter: "dc1".to_owned(),
        advertise: ([192, 0, 2, 1], 8301).into(),
        incarnation: 1,
        tags: [("role".to_owned(), "node".to_owned())].into(),
        timing: LanTiming::default(),
        reconnect_timeout: Duration::from_secs(72 * 3_600),
        tombstone_timeout: Duration::from_secs(24 * 3_600),
        members_max: MEMBERS_MAX,
        departed_max: MEMBERS_MAX / 2,
        departed_grace: Duration::from_secs(3_600),
        coordinates: true,
        peer_coordinates: true,
    };
    GossipCore::new(config, Duration::ZERO, 7).expect("a valid configuration")
}

fn other_member() -> SocketAddr {
    ([192, 0, 2, 2], 8301).into()
}

fn check_sent(core: &mut GossipCore) {
    let mut sent = 0;
    while let Some(action) = core.poll() {
        if let GossipAction::Send { body, .. } = action {
            assert!(body.len() <= BODY_BYTES_MAX, "{} bytes", body.len());
            sent += 1;
        }
    }
    assert!(sent <= SENT_MAX, "{sent} datagrams");
}
