//! The warnings about a written `release_statuses`. With `rule-statuses`, it has lost a default, so
//! a response that asks for a retry is replayed. With `slow-release`, it releases a slow 503 or 408.
//!
//! The default is `[401, 407, 408, 421, 425, 429, 501, 503]`, and a user's list replaces it.

use crate::Scratch;
use crate::harness::{Check, Checked};

/// Validates two rules with these `defaults`.
fn validate(defaults: &str) -> Checked {
    let text = format!(
        "store: {{ shared_data: {{}} }}\n\
         defaults: {{ scope: [{{ header: x-account-id }}], {defaults} }}\n\
         rules:\n\
         - {{ name: orders, match: {{ path: {{ prefix: /orders }} }} }}\n\
         - {{ name: refunds, match: {{ path: {{ prefix: /refunds }} }} }}\n"
    );
    Check::new([Scratch::new().put("plugin.yaml", &text)])
        .run()
        .expect(0, "")
}

fn count_warnings(checked: &Checked) -> usize {
    checked.out.matches("warning[rule-statuses]").count()
}

#[test]
fn a_list_that_replaces_the_default_gets_one_warning_with_the_whole_list() {
    let checked = validate("release_statuses: [409]");
    assert_eq!(count_warnings(&checked), 1, "{checked:?}");

    let released = "release_statuses: [401, 407, 409, 421, 425, 429, 501]";
    let replayed = "replay_statuses: [2xx, 3xx, 400, 402, 403, 404, 405, 410, 412, 413, 415, 422]";
    let advice = format!("{released} and {replayed}");

    // The output wraps its lines.
    let words: Vec<&str> = checked.out.split_whitespace().collect();
    assert!(words.join(" ").contains(&advice), "{checked:?}");
    assert_eq!(
        count_warnings(&validate(&format!("{released}, {replayed}"))),
        0
    );
}

#[test]
fn a_status_is_reported_only_if_its_class_replays_it() {
    let without_408 = "release_statuses: [401, 407, 421, 425, 429, 501]";

    // A 408 that is listed by itself is replayed on purpose, and without `4xx` it is not replayed.
    for (replayed, warnings) in [("2xx, 4xx", 1), ("2xx, 4xx, 408", 0), ("2xx, 400, 409", 0)] {
        let checked = validate(&format!("{without_408}, replay_statuses: [{replayed}]"));
        assert_eq!(count_warnings(&checked), warnings, "{checked:?}");
    }
}

#[test]
fn the_advice_does_not_bring_back_a_503_that_was_taken_out() {
    // The list lacks both 408 and 503. The warning must not ask for the 503.
    let checked = validate("release_statuses: [401, 407, 421, 425, 429, 501]");
    assert_eq!(count_warnings(&checked), 1, "{checked:?}");
    assert!(!checked.out.contains("503"), "{checked:?}");
}

#[test]
fn a_written_503_or_408_is_reported_only_if_the_default_would_block_it() {
    let copied = "release_statuses: [401, 407, 408, 421, 425, 429, 501, 503]";

    for (defaults, warnings) in [
        (copied.to_owned(), 1),
        ("release_statuses: [408]".to_owned(), 1),
        ("release_statuses: [503]".to_owned(), 1),
        ("release_statuses: [429]".to_owned(), 0),
        ("on_failure: retain".to_owned(), 0),
        (format!("{copied}, mode: shadow"), 0),
        (format!("{copied}, on_failure: release"), 0),
        (format!("{copied}, on_unknown: release"), 0),
    ] {
        let checked = validate(&defaults);
        let found = checked.out.matches("warning[slow-release]").count();
        assert_eq!(found, warnings, "{defaults}: {checked:?}");
    }
}

#[test]
fn the_advice_keeps_a_status_that_the_list_adds_to_the_default() {
    let checked = validate("release_statuses: [401, 407, 408, 409, 421, 425, 429, 501, 503]");

    let words = Vec::from_iter(checked.out.split_whitespace()).join(" ");
    assert!(words.contains("warning[slow-release] line 2,"), "{words}");
    assert!(
        words.contains("[401, 407, 409, 421, 425, 429, 501]"),
        "{words}"
    );
    assert!(!words.contains("remove"), "{words}");
}
