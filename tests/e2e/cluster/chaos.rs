//! Records client histories against three servers that are being killed, paused and partitioned, and checks that the
//! histories are linearizable.
//!
//! `weft-chaos` is the long-running version, with many histories and more fault types.

use std::time::Duration;

use weft_chaos::{ChaosPlan, FaultKind, FaultLengths, run};
use weft_harness::machines::in_own_network;
use weft_harness::{cannot_run, weft};

#[test]
#[ignore = "needs network namespaces"]
fn client_histories_under_faults_are_linearizable() {
    in_own_network(record_and_check_one_history);
}

fn record_and_check_one_history() {
    let faults = vec![
        FaultKind::Kill,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::Loss,
        FaultKind::Delay,
    ];
    if let Some(needed) = FaultKind::Delay.missing() {
        cannot_run(format!("delayed packets need {needed}"));
    }
    let plan = ChaosPlan {
        weft: weft().into(),
        servers: 3,
        // A length of zero runs exactly one history.
        length: Duration::ZERO,
        history: Duration::from_secs(15),
        fault_lengths: FaultLengths {
            pause: Duration::from_secs(2),
            other: Duration::from_secs(2),
        },
        seed: 1,
        faults,
        rate: 300,
        lease_reads: false,
        data: weft_harness::process::scratch_folder(),
    };
    let report = run(&plan, |history| println!("{history}")).unwrap();
    println!("{report}");
    assert!(
        report.violations.is_empty(),
        "{}\n{}",
        report.violations.join("\n\n"),
        report.logs
    );
    assert!(
        report.operations > report.unanswered,
        "no request was answered"
    );
    assert_eq!(report.undecided, 0);
}
