//! Injects server faults in random order under load. No acknowledged write may be lost, and no linearizable read may be
//! stale.
//!
//! The order is derived from a seed that is printed at the start: `WEFT_SEED=… cargo test --test e2e agent::trouble::`.

use std::time::Duration;

use weft_harness::load::Load;
use weft_harness::{World, output_text, times};

#[test]
fn random_server_faults_do_not_lose_writes() {
    let mut random = SeededRandom::from_env();
    let mut w = World::servers(3)
        .with("-hcl=autopilot { server_stabilization_time = \"1s\" }")
        .start();
    let load = Load::start(&w, 3);
    for step in 1..=times(6, 60) {
        let writes = load.acknowledged();
        let reads = load.reads();
        w.until("writes and reads to flow", || {
            (load.acknowledged() > writes + 20 && load.reads() > reads + 20).then_some(())
        });
        let victim = if random.below(2) == 0 {
            w.leader()
        } else {
            w.follower()
        };
        let trouble = SERVER_FAULTS[random.below(SERVER_FAULTS.len())];
        println!("step {step}: {trouble:?} of s{victim}");
        inject_fault(&mut w, trouble, victim);
        w.settle();
        w.until("three voters", || (voters(&w) == 3).then_some(()));
    }
    load.finish(&w).assert_consistent();
}

/// A fault that can be injected into a server.
#[derive(Clone, Copy, Debug)]
enum ServerFault {
    Kill,
    Freeze,
    Terminate,
    Transfer,
    LoseDisk,
    Leave,
    KillAll,
}

const SERVER_FAULTS: [ServerFault; 7] = [
    ServerFault::Kill,
    ServerFault::Freeze,
    ServerFault::Terminate,
    ServerFault::Transfer,
    ServerFault::LoseDisk,
    ServerFault::Leave,
    ServerFault::KillAll,
];

fn inject_fault(w: &mut World, trouble: ServerFault, victim: usize) {
    match trouble {
        ServerFault::Kill => {
            w.kill(victim);
            w.restart(victim);
        }
        ServerFault::Freeze => {
            w.pause(victim);
            std::thread::sleep(Duration::from_secs(1));
            w.resume(victim);
        }
        ServerFault::Terminate => {
            w.stop(victim);
            w.restart(victim);
        }
        ServerFault::Transfer => {
            // The transfer may be rejected (e.g. if the target is already the leader). No data may be lost either way.
            let moved = w.cli(victim, &["operator", "raft", "transfer-leader"]);
            println!("{}", output_text(&moved).trim_end());
        }
        ServerFault::LoseDisk => {
            w.kill(victim);
            std::fs::remove_dir_all(w.data_dir(victim)).unwrap();
            w.restart(victim);
        }
        ServerFault::Leave => {
            let left = w.cli(victim, &["leave"]);
            assert!(left.status.success(), "{}", output_text(&left));
            w.wait_exit(victim);
            w.restart(victim);
        }
        ServerFault::KillAll => {
            for n in w.names() {
                w.kill(n);
            }
            for n in w.names() {
                w.launch(n);
            }
        }
    }
}

fn voters(w: &World) -> usize {
    let Ok(reply) = w.at(w.leader()).get("/v1/operator/raft/configuration") else {
        return 0;
    };
    if reply.status != 200 {
        return 0;
    }
    let configuration = reply.json();
    let servers = configuration["Servers"].as_array().unwrap();
    servers
        .iter()
        .filter(|server| server["Voter"] == true)
        .count()
}

/// SplitMix64 generator, so that a seed reproduces the same sequence of faults.
struct SeededRandom(u64);

impl SeededRandom {
    fn from_env() -> Self {
        let seed = match std::env::var("WEFT_SEED") {
            Ok(text) => text.parse().expect("WEFT_SEED is a number"),
            Err(_) => u64::from(std::process::id()),
        };
        println!("replay: WEFT_SEED={seed} cargo test --test e2e agent::trouble::");
        Self(seed)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let mixed = mixed ^ (mixed >> 31);
        usize::try_from(mixed % bound as u64).expect("below a usize")
    }
}
