//! Every sequence of outcomes and facts that a search can meet.

use super::{Claimed, Evidence, Facts, Finding, LocalSession, Located, REPETITIONS_MAX, Search, Step};

/// One combination of the facts, as bits.
struct Given(u8);

const COMBINATIONS: u8 = 32;

impl Facts for Given {
    fn local(&self) -> LocalSession {
        if self.0 & 1 == 0 { LocalSession::None } else { LocalSession::Unused }
    }

    fn is_in_doubt(&self) -> bool {
        self.0 & 2 != 0
    }

    fn may_have_duplicate(&self) -> bool {
        self.0 & 4 != 0
    }

    fn awaits_other_failover(&self) -> bool {
        self.0 & 8 != 0
    }

    fn may_be_with_a_minority(&self) -> bool {
        self.0 & 16 != 0
    }
}

/// The steps that can follow a claim, each checked against what the claim has shown.
fn after_claim(search: &Search, facts: &Given) -> Vec<(Search, Step)> {
    let mut steps = Vec::new();
    for evidence in [None, Some(Evidence::Denied), Some(Evidence::TimedOut)] {
        for claimed in [Claimed::Lost, Claimed::NotTheirs] {
            let step = search.clone().on_claimed(claimed, evidence, facts);
            assert!(matches!(step, Step::Done(Located::Refused(_))), "{claimed:?} leads to {step:?}");
        }
        let mut next = search.clone();
        let step = next.on_claimed(Claimed::Settled, evidence, facts);
        if let Step::Done(Located::Absent(stated)) = step {
            let is_doubtful = search.began_in_doubt || facts.is_in_doubt();
            assert!(!(is_doubtful && search.resumes), "the standbys were not asked");
            assert_eq!(stated == Evidence::TimedOut, is_doubtful || evidence == Some(Evidence::TimedOut));
        }
        steps.push((next, step));
    }
    steps
}

fn after_inquiry(search: &Search, facts: &Given) -> Vec<(Search, Step)> {
    let check = |(finding, evidence)| {
        let step = search.on_inquired(finding, facts);
        match step {
            Step::Done(Located::Absent(stated)) => assert_eq!(Some(stated), evidence),
            Step::Claim => assert!(!facts.may_have_duplicate()),
            Step::Inquire | Step::AwaitMerge | Step::Done(_) => {}
        }
        (search.clone(), step)
    };
    let findings = [Finding::Running, Finding::Nowhere, Finding::Unanswered];
    findings.into_iter().zip([None, Some(Evidence::Denied), Some(Evidence::TimedOut)]).map(check).collect()
}

fn explore(search: &Search, step: Step, claims: u8) {
    let claims = claims + u8::from(step != Step::Inquire);
    assert!(claims <= 1 + REPETITIONS_MAX, "the search does not end");
    let mut seen = Vec::new();
    for facts in (0..COMBINATIONS).map(Given) {
        let follow = if step == Step::Inquire { after_inquiry } else { after_claim };
        for (next, step) in follow(search, &facts) {
            match step {
                Step::Done(Located::Here) => assert_ne!(facts.local(), LocalSession::None),
                Step::Done(Located::Absent(_)) => {
                    assert_eq!(facts.local(), LocalSession::None);
                    assert!(!(search.resumes && facts.may_be_with_a_minority()));
                }
                Step::Done(Located::Refused(_)) => assert!(search.resumes, "a Clean Start needs no session"),
                _ if seen.contains(&(next.repetitions_left, step)) => {}
                _ => {
                    seen.push((next.repetitions_left, step));
                    explore(&next, step, claims);
                }
            }
        }
    }
}

#[test]
fn every_search_ends_and_states_no_more_than_it_has_learnt() {
    for (resumes, bits) in
        [false, true].into_iter().flat_map(|it| (0..COMBINATIONS).map(move |bits| (it, bits)))
    {
        let (search, step) = Search::start(resumes, &Given(bits));
        explore(&search, step, 0);
    }
}
