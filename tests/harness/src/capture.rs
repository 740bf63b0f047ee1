//! Captures the traffic between a test's simulated machines.
//!
//! Uses a packet socket in the network namespace that contains the bridges. Packets are recorded as raw bytes and never
//! parsed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketType, eth, recv, socket};

/// Maximum packet size. Packets between network namespaces are not limited by a physical MTU.
const PACKET_BYTES_MAX: usize = 128 << 10;

/// Records the packets on all bridges until it is dropped.
pub struct PacketCapture {
    bytes: Arc<Mutex<Vec<u8>>>,
    over: Arc<AtomicBool>,
}

impl PacketCapture {
    pub fn start() -> Self {
        let socket = socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL));
        let socket = socket.expect("the namespaces are ours, with all rights");
        let bytes = Arc::<Mutex<Vec<u8>>>::default();
        let over = Arc::<AtomicBool>::default();
        let seen = bytes.clone();
        let ends = over.clone();
        thread::spawn(move || {
            let mut packet = vec![0; PACKET_BYTES_MAX];
            while !ends.load(Ordering::SeqCst) {
                match recv(&socket, &mut packet[..], RecvFlags::DONTWAIT) {
                    Ok((length, _)) => {
                        let mut seen = seen.lock().expect("nobody panics with it");
                        seen.extend_from_slice(&packet[..length]);
                    }
                    Err(Errno::AGAIN) => thread::sleep(Duration::from_millis(1)),
                    Err(error) => panic!("cannot read packets: {error}"),
                }
            }
        });
        Self { bytes, over }
    }

    /// Returns `true` if any captured packet contains `text` in plaintext.
    pub fn has(&self, text: &str) -> bool {
        let bytes = self.bytes.lock().expect("nobody panics with it").clone();
        let mut windows = bytes.windows(text.len());
        windows.any(|window| window == text.as_bytes())
    }
}

impl Drop for PacketCapture {
    fn drop(&mut self) {
        self.over.store(true, Ordering::SeqCst);
    }
}
