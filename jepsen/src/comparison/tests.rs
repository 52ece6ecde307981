//! The plan as committed, and pages from made-up results.

use std::path::Path;
use std::time::Duration;

use super::{MINUTES, Plan, Row, SECONDS_MIN, around, holds, lanes, page, seconds};
use crate::check::Verdict;
use crate::run::{self, Outcome, Summary};

fn plan() -> Plan {
    Plan::read(Path::new(env!("CARGO_MANIFEST_DIR"))).expect("the plan is readable")
}

fn only<'a>(plan: &'a Plan, name: &str) -> Vec<Row<'a>> {
    plan.rows().expect("the rows are valid").into_iter().filter(|row| row.cell.name == name).collect()
}

fn result(row: &Row<'_>, lost: u64, doubled: f64) -> Summary {
    let figures = [("duplicates".to_owned(), doubled), ("disordered".to_owned(), 0.0)].into();
    let verdicts = vec![
        Verdict { check: "C1".to_owned(), checked: 1_002_003, violations: lost, ..Verdict::default() },
        Verdict { check: "C4".to_owned(), figures, ..Verdict::default() },
    ];
    let outcome = if lost == 0 { Outcome::Green } else { Outcome::Red };
    let empty = run::not_run(&row.cell, 1, Path::new(""), String::new());
    Summary { outcome, faults: 4, acked: 5_000, is_drained: true, verdicts, ..empty }
}

#[test]
fn every_system_gets_the_same_clients_and_rate() {
    for Row { cell, .. } in plan().rows().expect("the rows are valid") {
        let nodes = u16::from(cell.nodes);
        let load = (nodes * cell.load.publishers, nodes * cell.load.subscribers, cell.load.rate);
        assert_eq!(load, (3, 3, 20), "{}", cell.name);
        assert!(cell.terms.strict, "{}", cell.name);
    }
}

#[test]
fn single_nodes_get_no_partition() {
    let plan = plan();
    assert_eq!(only(&plan, "report-nats-partition-qos1").len(), 1);
    assert_eq!(only(&plan, "report-mosquitto-partition-qos1").len(), 0);
}

#[test]
fn each_column_has_a_seeded_bug() {
    let plan = plan();
    let checks: Vec<String> =
        plan.rows().expect("valid").into_iter().flat_map(|it| it.cell.must_fail).collect();
    assert_eq!(checks, ["C1", "C3", "C4"]);
}

#[test]
fn an_unknown_system_is_an_error() {
    assert!(plan().runnable(&["kafka"]).is_err());
}

#[test]
fn every_lane_fits_into_the_default_time() {
    let plan = plan();
    let rows = plan.rows().expect("the rows are valid");
    let (lanes, limit) = (lanes(&rows), Duration::from_secs_f64(MINUTES * 60.0));
    let each = seconds(&lanes, limit);
    for lane in &lanes {
        assert!(lane.iter().map(|cell| each + around(cell.broker)).sum::<u64>() <= limit.as_secs());
    }
    assert_eq!(seconds(&lanes, Duration::from_secs(1)), SECONDS_MIN);
}

#[test]
fn the_table_marks_violations_and_faults_outside_the_promise() {
    let plan = plan();
    for (name, end) in [
        ("report-mosquitto-destroy-qos1", "† | 1 | 4 | 5,000 | 1,002,003 | **7** | 2 | 0 |\n"),
        ("report-flockmq-destroy-qos2", "disk | 2 | 4 | 5,000 | 1,002,003 | **7** | **2** | 0 |\n"),
    ] {
        let rows = only(&plan, name);
        let text = page(&rows, &[result(&rows[0], 7, 2.0)], &[], 60, 1);
        assert!(text.ends_with(end), "{text}");
    }
}

#[test]
fn a_run_without_its_drain_has_no_figures() {
    let plan = plan();
    let rows = only(&plan, "report-nats-kill-qos1");
    let cut_short = Summary { is_drained: false, ..result(&rows[0], 7, 0.0) };
    assert!(page(&rows, &[cut_short], &[], 60, 1).contains("| 1 | - | - | - | - | - | - |"));
    assert!(page(&rows, &[], &[], 60, 1).contains("no time was left"));
}

#[test]
fn only_flockmq_within_its_promise_decides_the_exit_code() {
    let plan = plan();
    let holds_with = |name, lost| {
        let rows = only(&plan, name);
        holds(&rows, &[result(&rows[0], lost, 0.0)])
    };
    assert!(holds_with("report-flockmq-kill-qos1", 0));
    assert!(!holds_with("report-flockmq-kill-qos1", 1));
    assert!(holds_with("report-nats-kill-qos1", 1));
    assert!(!holds(&only(&plan, "report-flockmq-kill-qos1"), &[]));
}
