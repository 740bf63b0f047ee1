//! The gossip keyring and AES-GCM frame encryption. Keys are never logged, and are persisted by `keyring_file`.
//!
//! A frame consists of magic, version, flags and an 8-byte datacenter digest, followed by either the plaintext body or
//! a 12-byte nonce and the encrypted body. The header of an encrypted frame is authenticated.
//!
//! See the Consul docs, "Gossip encryption", for key sizes and the install → use → remove rotation.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::error::GossipError;
use crate::hash::fnv1a;

/// Maximum number of keys in a keyring.
pub const KEYS_MAX: usize = 16;
const MAGIC: u8 = 0x57;
const VERSION: u8 = 1;
const FLAG_SEALED: u8 = 1;
pub(crate) const HEADER_BYTES: usize = 11;
const NONCE_BYTES: usize = 12;

/// An AES key of 16, 24 or 32 bytes.
#[derive(Clone)]
pub struct KeyringKey {
    text: Arc<Zeroizing<String>>,
    sealer: Arc<LessSafeKey>,
}

impl KeyringKey {
    /// Parses a base64-encoded key of 16, 24 or 32 bytes.
    ///
    /// Returns [`GossipError::Key`] if the key is invalid. The error never contains the input.
    pub fn parse(text: &str) -> Result<Self, GossipError> {
        let bad = |reason: String| GossipError::Key { reason };
        let bytes = STANDARD
            .decode(text.trim())
            .map_err(|_| bad("the key is not base64".to_owned()))?;
        Self::from_bytes(&Zeroizing::new(bytes))
    }

    /// Creates a key from 16, 24 or 32 bytes.
    ///
    /// Returns [`GossipError::Key`] for any other length.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, GossipError> {
        let bad = |reason: String| GossipError::Key { reason };
        let algorithm = match bytes.len() {
            16 => &AES_128_GCM,
            24 => &AES_192_GCM,
            32 => &AES_256_GCM,
            n => {
                return Err(bad(format!(
                    "the key has {n} bytes, it must have 16, 24 or 32"
                )));
            }
        };
        let key = UnboundKey::new(algorithm, bytes)
            .map_err(|_| bad("the key is not usable".to_owned()))?;
        let text = Arc::new(Zeroizing::new(STANDARD.encode(bytes)));
        Ok(Self {
            text,
            sealer: Arc::new(LessSafeKey::new(key)),
        })
    }

    /// Generates a random 32-byte key.
    ///
    /// Returns [`GossipError::Key`] if the system's random number generator fails.
    pub fn generate() -> Result<Self, GossipError> {
        let mut bytes = Zeroizing::new([0u8; 32]);
        aws_lc_rs::rand::fill(&mut *bytes).map_err(|_| GossipError::Key {
            reason: "the system's random number generator failed".to_owned(),
        })?;
        Self::from_bytes(&*bytes)
    }

    /// Returns the base64-encoded key, for when an operator explicitly requests it. The result must never be logged.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.text
    }
}

impl PartialEq for KeyringKey {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for KeyringKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(…)")
    }
}

/// The encryption keys of a pool. The first key is the primary key and is used for encryption. Every key can be used
/// for decryption.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipKeyring {
    keys: Vec<KeyringKey>,
}

impl GossipKeyring {
    /// Creates a keyring with a single key.
    #[must_use]
    pub fn new(primary: KeyringKey) -> Self {
        Self {
            keys: vec![primary],
        }
    }

    /// Returns the primary key, which encrypts outgoing frames.
    #[must_use]
    pub fn primary(&self) -> &KeyringKey {
        &self.keys[0]
    }

    /// Returns all keys, with the primary key first.
    #[must_use]
    pub fn list(&self) -> &[KeyringKey] {
        &self.keys
    }

    /// Adds a key for decryption. Installing an existing key is a no-op.
    ///
    /// Returns [`GossipError::Keyring`] if the keyring is full.
    pub fn install(&mut self, key: KeyringKey) -> Result<(), GossipError> {
        if self.keys.contains(&key) {
            return Ok(());
        }
        if self.keys.len() >= KEYS_MAX {
            return Err(GossipError::Keyring {
                reason: "ring holds 16 keys already; remove old ones first",
            });
        }
        self.keys.push(key);
        Ok(())
    }

    /// Makes an installed key the primary key.
    ///
    /// Returns [`GossipError::Keyring`] if the key is not installed.
    pub fn use_key(&mut self, key: &KeyringKey) -> Result<(), GossipError> {
        let at = self.position(key)?;
        self.keys[..=at].rotate_right(1);
        Ok(())
    }

    /// Removes a key.
    ///
    /// Returns [`GossipError::Keyring`] if the key is not installed or is the primary key.
    pub fn remove(&mut self, key: &KeyringKey) -> Result<(), GossipError> {
        match self.position(key)? {
            0 => Err(GossipError::Keyring {
                reason: "is the primary key; use another key first",
            }),
            at => {
                self.keys.remove(at);
                Ok(())
            }
        }
    }

    fn position(&self, key: &KeyringKey) -> Result<usize, GossipError> {
        let at = self.keys.iter().position(|k| k == key);
        at.ok_or(GossipError::Keyring {
            reason: "is not installed; install it first",
        })
    }
}

/// Reason why a received frame was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The data is not a valid gossip frame.
    Malformed,
    /// The frame belongs to another datacenter.
    Foreign,
    /// The frame is plaintext, but encryption is required.
    Clear,
    /// The frame is encrypted, but this node has no key.
    Sealed,
    /// The frame is encrypted with an unknown key or is corrupt.
    Decrypt,
}

impl FrameError {
    /// Returns a stable, machine-readable ID for this error.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Foreign => "foreign",
            Self::Clear => "clear",
            Self::Sealed => "sealed",
            Self::Decrypt => "decrypt",
        }
    }

    /// Returns `true` if the error is caused by a missing or mismatched key.
    #[must_use]
    pub const fn is_key(self) -> bool {
        matches!(self, Self::Clear | Self::Sealed | Self::Decrypt)
    }
}

/// Encrypts and decrypts the frames of one datacenter.
#[derive(Clone, Debug)]
pub struct FrameCipher {
    digest: [u8; 8],
    ring: Option<GossipKeyring>,
    verify_incoming: bool,
    verify_outgoing: bool,
}

impl FrameCipher {
    /// Creates a cipher for `datacenter`. The `verify_*` flags correspond to `encrypt_verify_incoming` and
    /// `encrypt_verify_outgoing`, and have no effect without a keyring.
    #[must_use]
    pub fn new(
        datacenter: &str,
        ring: Option<GossipKeyring>,
        verify_incoming: bool,
        verify_outgoing: bool,
    ) -> Self {
        Self {
            digest: fnv1a(datacenter.as_bytes()).to_be_bytes(),
            ring,
            verify_incoming,
            verify_outgoing,
        }
    }

    /// Returns the keyring, or `None` if gossip is not encrypted.
    #[must_use]
    pub fn ring(&self) -> Option<&GossipKeyring> {
        self.ring.as_ref()
    }

    /// Replaces the keyring; `None` turns encryption off.
    pub fn set_ring(&mut self, ring: Option<GossipKeyring>) {
        self.ring = ring;
    }

    /// Returns `true` if the header marks the frame as encrypted. The flag can only be trusted after [`Self::open_any`]
    /// has verified the frame.
    pub(crate) fn is_sealed(frame: &[u8]) -> bool {
        frame.get(2).is_some_and(|flags| flags & FLAG_SEALED != 0)
    }

    /// Wraps `body` in a frame and encrypts it if a key is set.
    ///
    /// Fails if a random nonce cannot be generated.
    pub fn seal(&self, body: &[u8]) -> Result<Vec<u8>, GossipError> {
        let ring = self.ring.as_ref().filter(|_| self.verify_outgoing);
        let mut frame = Vec::with_capacity(HEADER_BYTES + NONCE_BYTES + body.len() + 16);
        frame.extend_from_slice(&[MAGIC, VERSION, if ring.is_some() { FLAG_SEALED } else { 0 }]);
        frame.extend_from_slice(&self.digest);
        let Some(ring) = ring else {
            frame.extend_from_slice(body);
            return Ok(frame);
        };
        let failed = |_| GossipError::Key {
            reason: "encryption failed".to_owned(),
        };
        let mut nonce = [0u8; NONCE_BYTES];
        aws_lc_rs::rand::fill(&mut nonce).map_err(failed)?;
        let mut sealed = body.to_vec();
        let header = Aad::from(
            <[u8; HEADER_BYTES]>::try_from(&frame[..]).expect("the header was just written"),
        );
        let sealer = &ring.primary().sealer;
        sealer
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), header, &mut sealed)
            .map_err(failed)?;
        frame.extend_from_slice(&nonce);
        frame.extend_from_slice(&sealed);
        Ok(frame)
    }

    /// Decrypts a frame of this datacenter and returns its body.
    pub fn open(&self, frame: &[u8]) -> Result<Vec<u8>, FrameError> {
        match frame.get(3..HEADER_BYTES) {
            Some(digest) if frame[0] == MAGIC && digest != self.digest => Err(FrameError::Foreign),
            _ => self.open_any(frame),
        }
    }

    /// Decrypts a frame of any datacenter, so that a misconfigured node can get a meaningful reply.
    pub fn open_any(&self, frame: &[u8]) -> Result<Vec<u8>, FrameError> {
        let (header, rest) = frame
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(FrameError::Malformed)?;
        if header[0] != MAGIC || header[1] != VERSION || header[2] & !FLAG_SEALED != 0 {
            return Err(FrameError::Malformed);
        }
        match (&self.ring, header[2] & FLAG_SEALED != 0) {
            (None, false) => Ok(rest.to_vec()),
            (None, true) => Err(FrameError::Sealed),
            (Some(_), false) if self.verify_incoming => Err(FrameError::Clear),
            (Some(_), false) => Ok(rest.to_vec()),
            (Some(ring), true) => open_with(ring, header, rest),
        }
    }
}

fn open_with(
    ring: &GossipKeyring,
    header: &[u8; HEADER_BYTES],
    rest: &[u8],
) -> Result<Vec<u8>, FrameError> {
    let (nonce, sealed) = rest
        .split_first_chunk::<NONCE_BYTES>()
        .ok_or(FrameError::Malformed)?;
    for key in &ring.keys {
        let mut body = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        if let Ok(plain) = key
            .sealer
            .open_in_place(nonce, Aad::from(*header), &mut body)
        {
            let length = plain.len();
            body.truncate(length);
            return Ok(body);
        }
    }
    Err(FrameError::Decrypt)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8, length: usize) -> KeyringKey {
        KeyringKey::parse(&STANDARD.encode(vec![byte; length])).unwrap()
    }

    fn framer(ring: Option<GossipKeyring>) -> FrameCipher {
        FrameCipher::new("dc1", ring, true, true)
    }

    #[test]
    fn only_16_24_and_32_byte_keys_are_accepted() {
        for length in [16, 24, 32] {
            let framer = framer(Some(GossipKeyring::new(key(1, length))));
            let frame = framer.seal(b"hello").unwrap();
            assert_eq!(frame.len(), HEADER_BYTES + NONCE_BYTES + 5 + 16);
            assert_eq!(framer.open(&frame).unwrap(), b"hello");
        }
        let error = KeyringKey::parse(&STANDARD.encode([0; 20]))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("20 bytes") && error.contains("weft keygen"),
            "{error}"
        );
        assert!(KeyringKey::parse("not base64!").is_err());
        assert_eq!(format!("{:?}", key(1, 16)), "GossipKey(…)");
    }

    #[test]
    fn open_reports_specific_error_for_each_mismatch() {
        let one = GossipKeyring::new(key(1, 32));
        let two = GossipKeyring::new(key(2, 32));
        let sealed = framer(Some(one.clone())).seal(b"x").unwrap();
        assert_eq!(framer(Some(two)).open(&sealed), Err(FrameError::Decrypt));
        assert_eq!(framer(None).open(&sealed), Err(FrameError::Sealed));
        let clear = framer(None).seal(b"x").unwrap();
        assert_eq!(
            framer(Some(one.clone())).open(&clear),
            Err(FrameError::Clear)
        );
        assert_eq!(
            FrameCipher::new("dc1", Some(one.clone()), false, true)
                .open(&clear)
                .unwrap(),
            b"x"
        );
        assert_eq!(
            FrameCipher::new("dc2", None, true, true).open(&clear),
            Err(FrameError::Foreign)
        );
        assert_eq!(
            framer(None).open(b"GET / HTTP/1.1"),
            Err(FrameError::Malformed)
        );
        assert_eq!(framer(None).open(b""), Err(FrameError::Malformed));
        for at in 0..sealed.len() {
            let mut torn = sealed.clone();
            torn[at] ^= 0x10;
            assert!(
                framer(Some(one.clone())).open(&torn).is_err(),
                "byte {at} is not protected"
            );
        }
    }

    #[test]
    fn key_is_rotated_by_install_use_and_remove() {
        let old = key(1, 32);
        let new = key(2, 32);
        let mut ring = GossipKeyring::new(old.clone());
        assert!(ring.use_key(&new).is_err());
        ring.install(new.clone()).unwrap();
        ring.install(new.clone()).unwrap();
        let before = framer(Some(ring.clone())).seal(b"x").unwrap();
        ring.use_key(&new).unwrap();
        assert_eq!(ring.primary(), &new);
        assert!(framer(Some(ring.clone())).open(&before).is_ok());
        assert!(ring.remove(&new).is_err());
        ring.remove(&old).unwrap();
        assert_eq!(ring.list().len(), 1);
        assert_eq!(framer(Some(ring)).open(&before), Err(FrameError::Decrypt));
    }
}
