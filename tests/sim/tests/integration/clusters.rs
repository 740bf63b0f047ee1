//! Tests simulated clusters of servers, agents and clients under faults.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use weft_sim::cluster::{
    FaultCounts, KeyScenarioReport, Outage, run, run_key_scenario, run_seeds, survive,
};

const TIME: Duration = Duration::from_secs(10);

#[test]
fn cluster_invariants_hold_and_runs_are_deterministic() {
    let seeds = u64::from(weft_harness::times(8, 100));
    let results = Mutex::new(BTreeMap::new());
    run_seeds(0..seeds, TIME, |seed, result| {
        results.lock().unwrap().insert(seed, result);
    });
    let mut failures = Vec::new();
    let mut faults = FaultCounts::default();
    let mut commits = 0;
    let mut lock_holds = 0;
    let mut renewals = 0;
    let mut rollbacks = 0;
    let results = results.into_inner().unwrap();
    for (seed, result) in &results {
        match result {
            Ok(report) => {
                faults += report.faults;
                commits += report.commits;
                lock_holds += report.lock_holds;
                renewals += report.renewals;
                rollbacks += report.rollbacks;
            }
            Err(why) => failures.push(format!(
                "{why}\n  replay: weft-sim world --seeds {seed}..{} --seconds {}",
                seed + 1,
                TIME.as_secs()
            )),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(faults.total() > seeds, "{faults:?}");
    // Make sure that the clients made progress, or the checks would pass vacuously.
    assert!(commits > 100 * seeds, "{commits} commits");
    assert!(lock_holds > seeds, "{lock_holds} locks");
    assert!(
        renewals > 0 && rollbacks > seeds,
        "{renewals} renewals, {rollbacks} rollbacks"
    );
    for seed in 0..2 {
        assert_eq!(run(seed, TIME), results[&seed], "seed {seed}");
    }
}

#[test]
fn watches_pages_and_ttls_survive_elections_reaping_and_restores() {
    let seeds = u64::from(weft_harness::times(4, 200));
    let run =
        |seed| run_key_scenario(seed, 3 * TIME).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let reports: Vec<_> = (0..seeds).map(run).collect();
    let total = |count: fn(&KeyScenarioReport) -> u64| reports.iter().map(count).sum::<u64>();
    // Make sure that every situation occurred, or the checks would pass vacuously.
    for (what, count) in [
        (
            "updates with deletions",
            total(|report| report.updates_with_deletions),
        ),
        ("resets", total(|report| report.resets)),
        (
            "listings with changes",
            total(|report| report.listings_with_changes),
        ),
        ("expiries", total(|report| report.expiries)),
        ("restores", total(|report| report.restores)),
        ("reaps", total(|report| report.reaps)),
        ("elections", total(|report| report.terms.saturating_sub(1))),
    ] {
        println!("{count} {what}");
        assert!(count >= seeds / 2, "{count} {what}");
    }
}

#[test]
fn locks_and_write_availability_survive_each_outage() {
    let mut failures = Vec::new();
    for outage in Outage::ALL {
        let mut times = Vec::new();
        for seed in 0..u64::from(weft_harness::times(3, 40)) {
            match survive(outage, seed) {
                Ok(took) => times.push(took),
                Err(why) => failures.push(format!("{outage:?} with seed {seed}: {why}")),
            }
        }
        times.sort();
        let median = times.get(times.len() / 2);
        println!("{outage:?}: median {median:?}, longest {:?}", times.last());
        if outage == Outage::LeaderDies {
            assert!(median < Some(&Duration::from_secs(1)), "{times:?}");
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn client_times_out_only_once_on_paused_leader() {
    // With these seeds, a client that picked its next server at random would retry the paused server.
    for seed in [9, 10, 22, 30, 31] {
        let took = survive(Outage::LeaderPauses, seed).unwrap();
        assert!(took < Duration::from_millis(2_500), "seed {seed}: {took:?}");
    }
}
