//! Tests `audit.rs` with histories that have known faults.
//!
//! A history begins with one version, and then has changes. The first change is delivered from
//! second 10 to 12, the second from 20 to 22; meanwhile both versions are live. The numbers in the
//! tests are the seconds at which one payment runs or is answered.
//!
//! The payment is a guest's, and is meant for the service `Ledger`. After `MoveRoute`, guests get
//! 403 instead. A text such as `[changed-scope]` is the warning that the change has printed.

use std::time::Duration;

use super::audit::{Answer, Fault, History, Run, Version};
use super::design::{Design, Mode, Service};
use super::plan::Operation::{self, AddRoute, ChangeKeyPrefix, ChangeScope, MoveRoute, SetMode};

/// A history of one guest's key. Each change comes with what its command printed.
struct Planted(History);

impl Planted {
    fn after(changes: &[(Operation, &str)]) -> Self {
        let mut history = History::default();
        let mut design = Design::default();

        // The first version is the default design, at second 0.
        for (index, (operation, messages)) in
            [(Operation::Restart, "")].iter().chain(changes).enumerate()
        {
            let began = Duration::from_secs(10 * index as u64);
            design = operation.apply(design, design);

            history.versions.push(Version {
                label: format!("{operation:?}"),
                design,
                messages: (*messages).to_owned(),
                delivery: began..=began + Duration::from_secs(2),
            });
        }

        Self(history)
    }

    fn runs(mut self, service: Service, seconds: &[u64]) -> Self {
        self.0.runs.extend(seconds.iter().map(|second| Run {
            key: "key".to_owned(),
            is_guest: true,
            service,
            at: Duration::from_secs(*second),
        }));
        self
    }

    /// Adds the client's final answer. `None` means that it gave up.
    fn answer(mut self, status: Option<u16>, second: u64) -> Self {
        let at = Duration::from_secs(second);
        self.0.answers.push(Answer {
            key: "key".to_owned(),
            is_guest: true,
            status,
            period: at..=at,
        });
        self
    }

    fn faults(self) -> Vec<Fault> {
        self.0.audit().kinds()
    }
}

/// Whether the audit objects to runs at these seconds, after changes with these messages.
fn audit_objects(changes: &[(Operation, &str)], seconds: &[u64]) -> bool {
    let faults = Planted::after(changes)
        .runs(Service::Ledger, seconds)
        .faults();

    assert!(faults.iter().all(|fault| *fault == Fault::RanTwice));
    !faults.is_empty()
}

#[test]
fn only_a_warning_of_that_very_change_excuses_a_second_run() {
    assert!(!audit_objects(
        &[(ChangeScope, "[changed-scope]")],
        &[5, 15]
    ));
    assert!(!audit_objects(
        &[(ChangeKeyPrefix, "[changed-store]")],
        &[5, 15]
    ));

    // The change has no warning, or the wrong one.
    assert!(audit_objects(&[(ChangeScope, "")], &[5, 15]));
    assert!(audit_objects(&[(ChangeScope, "[changed-route]")], &[5, 15]));
    // The warning belongs to a harmless change: the only one, or an earlier one.
    assert!(audit_objects(&[(AddRoute, "[changed-scope]")], &[5, 15]));
    assert!(audit_objects(
        &[(AddRoute, "[changed-scope]"), (ChangeScope, "")],
        &[5, 25]
    ));
}

#[test]
fn a_warning_excuses_one_more_run_of_the_keys_that_span_its_change() {
    let changes = [(ChangeScope, "[changed-scope]"), (AddRoute, "")];

    // Both versions are live at these seconds, so the payment may run once under each.
    assert!(!audit_objects(&changes, &[11, 12]));
    for seconds in [
        // Both before the change, both after it, and both after it around a harmless one.
        &[4, 5][..],
        &[14, 15],
        &[15, 25],
        // Three runs are one too many.
        &[5, 11, 12],
        &[5, 15, 25],
    ] {
        assert!(audit_objects(&changes, seconds), "{seconds:?}");
    }
}

#[test]
fn a_rule_that_is_off_excuses_only_the_runs_until_it_is_enforced() {
    let changes = |messages| [(SetMode(Mode::Off), messages), (SetMode(Mode::Enforce), "")];
    let warned = changes("[changed-coverage]");

    // The rule is not enforced from second 10 to 22.
    assert!(!audit_objects(&warned, &[5, 14, 15]));
    assert!(!audit_objects(&warned, &[15, 25]));

    // Without the warning, the second run is a fault.
    assert!(audit_objects(&changes(""), &[5, 15]));
    // In each of these, two runs fall outside that time.
    for seconds in [&[4, 5][..], &[5, 25], &[5, 15, 25], &[24, 25]] {
        assert!(audit_objects(&warned, seconds), "{seconds:?}");
    }
}

#[test]
fn no_warning_excuses_a_payment_at_a_service_that_no_live_version_gives_it() {
    let faults = |service, second| {
        let history = Planted::after(&[(MoveRoute, "[changed-route]")]);
        history.runs(service, &[second]).faults()
    };

    // The old route, to `Ledger`, is live until second 12. No route leads a guest to the others.
    assert_eq!(faults(Service::Ledger, 11), []);
    assert_eq!(faults(Service::Ledger, 15), [Fault::WrongService]);
    assert_eq!(faults(Service::Members, 11), [Fault::WrongService]);
    assert_eq!(faults(Service::Refunds, 11), [Fault::WrongService]);
}

#[test]
fn each_final_answer_must_fit_the_runs() {
    let never_ran = || Planted::after(&[(MoveRoute, "")]);
    let ran = || never_ran().runs(Service::Ledger, &[4]);

    assert_eq!(ran().answer(Some(200), 5).faults(), []);
    assert_eq!(never_ran().answer(Some(403), 11).faults(), []);

    for (history, fault) in [
        // The client is blocked or gives up before any run. `ran()` runs at second 4.
        (never_ran().answer(Some(424), 5), Fault::BlockedWithoutRun),
        (never_ran().answer(None, 5), Fault::BlockedWithoutRun),
        (ran().answer(Some(424), 3), Fault::BlockedWithoutRun),
        // The payment has run, but its client never gets the response.
        (ran().answer(Some(424), 5), Fault::LostResponse),
        (never_ran().answer(Some(200), 5), Fault::SuccessWithoutRun),
        // 403 is right only from second 10 on, and 404 never.
        (never_ran().answer(Some(403), 5), Fault::WrongStatus(403)),
        (never_ran().answer(Some(404), 11), Fault::WrongStatus(404)),
    ] {
        assert_eq!(history.faults(), [fault]);
    }
}
