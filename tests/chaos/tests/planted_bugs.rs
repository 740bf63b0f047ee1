//! Verifies that the checker and the blocking query rules detect all 25 injected bugs, and report nothing for a correct
//! store.

mod planted {
    pub(crate) mod clients;
    pub(crate) mod store;
}

use planted::clients::{GRACE, SimulatedRun, WATCHED, simulate};
use planted::store::PlantedBug::{self, *};
use weft_chaos::checker::{KeyVerdict, SEARCH_LIMIT, check_key};
use weft_chaos::history::{KvOperation, KvOutcome, KvRequest};
use weft_chaos::watch::{WatchAnswer, check_watch};

const CORRECT_SEEDS: u64 = 3_000;
/// Number of seeds to try per bug. Most seeds trigger the bug.
const SEEDS_PER_BUG: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FoundBy {
    /// The linearizability checker.
    Checker,
    /// The rules for blocking queries.
    Watch,
}

const PLANTED: [(PlantedBug, &str, FoundBy); 25] = [
    (
        StaleReadAfterLeaderChange,
        "an old leader answers a read",
        FoundBy::Checker,
    ),
    (
        FollowerReadWithoutBarrier,
        "a follower answers before it has caught up",
        FoundBy::Checker,
    ),
    (
        ReadOfUncommittedWrite,
        "a read returns a write that is never committed",
        FoundBy::Checker,
    ),
    (
        TornRead,
        "a read returns a value with the index of another",
        FoundBy::Checker,
    ),
    (
        CacheKeptAfterCas,
        "a cached value survives a compare-and-set",
        FoundBy::Checker,
    ),
    (
        AcknowledgedAndDropped,
        "a write is acknowledged and dropped",
        FoundBy::Checker,
    ),
    (
        LostAtLeaderChange,
        "a new leader lacks acknowledged writes",
        FoundBy::Checker,
    ),
    (
        RetryAppliedTwice,
        "a repeated write is applied twice",
        FoundBy::Checker,
    ),
    (
        RefusedButApplied,
        "a refused write takes effect",
        FoundBy::Checker,
    ),
    (
        WrittenToAnotherKey,
        "a write changes another key",
        FoundBy::Checker,
    ),
    (
        LostUpdate,
        "two compare-and-sets succeed with one index",
        FoundBy::Checker,
    ),
    (
        CasIgnoresIndex,
        "a compare-and-set ignores the index",
        FoundBy::Checker,
    ),
    (
        CreationOverwrites,
        "a creation overwrites an existing key",
        FoundBy::Checker,
    ),
    (
        RefusedCasWrites,
        "a compare-and-set returns false and writes",
        FoundBy::Checker,
    ),
    (
        CasRevivesDeletedKey,
        "a compare-and-set accepts the index of a deleted key",
        FoundBy::Checker,
    ),
    (
        DeleteComesBack,
        "a deleted key comes back",
        FoundBy::Checker,
    ),
    (
        DeleteDropped,
        "a deletion is acknowledged and dropped",
        FoundBy::Checker,
    ),
    (LockHeldTwice, "two sessions hold a lock", FoundBy::Checker),
    (
        UnlockedByAnother,
        "a session releases another one's lock",
        FoundBy::Checker,
    ),
    (
        IndexRepeats,
        "a write keeps the index of the last one",
        FoundBy::Checker,
    ),
    (
        LostWake,
        "a change right after the start wakes no query",
        FoundBy::Watch,
    ),
    (
        WokenBeforePublished,
        "a query is woken and returns the old value",
        FoundBy::Watch,
    ),
    (WaitWithoutEnd, "a query ignores its limit", FoundBy::Watch),
    (
        LastChangeLost,
        "the last change never reaches a client",
        FoundBy::Watch,
    ),
    (
        WatchIndexDecreases,
        "an index decreases without a reset",
        FoundBy::Watch,
    ),
];

/// Returns the first violation that `by` finds in a run.
fn violation(run: &SimulatedRun, by: FoundBy) -> Option<String> {
    if by == FoundBy::Watch {
        let operations = &run.operations[WATCHED];
        let found = check_watch(&run.answers, operations, Some(run.last_index), GRACE);
        return found.first().map(ToString::to_string);
    }
    let read = |answer: &WatchAnswer| KvOperation {
        client: usize::MAX,
        start: answer.start,
        end: answer.end,
        request: KvRequest::Get,
        outcome: KvOutcome::Read(answer.record),
    };
    run.operations.iter().enumerate().find_map(|(key, own)| {
        let mut operations = own.clone();
        if key == WATCHED {
            operations.extend(run.answers.iter().map(read));
        }
        match check_key(&operations, SEARCH_LIMIT) {
            KeyVerdict::Linearizable | KeyVerdict::Undecided => None,
            KeyVerdict::Violated(violation) => Some(violation.to_string()),
        }
    })
}

#[test]
fn correct_store_has_no_violations() {
    for seed in 0..CORRECT_SEEDS {
        let run = simulate(None, seed);
        for by in [FoundBy::Checker, FoundBy::Watch] {
            let found = violation(&run, by);
            assert!(
                found.is_none(),
                "seed {seed}: {}",
                found.unwrap_or_default()
            );
        }
    }
}

#[test]
fn every_planted_bug_is_found() {
    let mut missed = Vec::new();
    for (bug, name, by) in PLANTED {
        let found = (0..SEEDS_PER_BUG)
            .find_map(|seed| Some((seed, violation(&simulate(Some(bug), seed), by)?)));
        match found {
            Some((seed, text)) => println!("{name}: seed {seed}\n{text}\n"),
            None => missed.push(name),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:#?}");
}
