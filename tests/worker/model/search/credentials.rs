//! The searches in which several credentials race for one key and its mark.

use super::{
    Broken, Budget, CRASH_AND_REPLY_FAULTS, Mistake, NO_FAULTS, OTHER_CREDENTIAL, Search,
    assert_every_state, assert_is_found, search,
};

/// A search with one client for each of `tokens`, all with the same request.
fn with_tokens(
    name: &'static str,
    on_abandoned: &str,
    tokens: &[u8],
    statuses: &[u16],
    budget: Budget,
) -> Search {
    Search {
        tokens: Some(tokens.to_vec()),
        statuses: statuses.to_vec(),
        ..search(name, on_abandoned, &vec![0; tokens.len()], budget)
    }
}

/// The first token is released and comes back, while another one replaces its mark.
fn token_that_comes_back(name: &'static str) -> Search {
    with_tokens(name, "retain", &[0, 0, 1], &[200, 429], NO_FAULTS)
}

#[test]
fn every_state_of_two_tokens_with_a_crash_and_lost_writes() {
    let search = with_tokens(
        "two tokens",
        "retain",
        &[0, 1],
        &[200, 403, 429],
        CRASH_AND_REPLY_FAULTS,
    );
    assert_every_state(
        search,
        &[
            OTHER_CREDENTIAL,
            "in-flight",
            "store-unavailable",
            "the upstream runs again",
        ],
    );
}

#[test]
fn every_state_of_three_tokens_after_a_4xx() {
    let search = with_tokens("three tokens", "retain", &[0, 1, 2], &[200, 403], NO_FAULTS);
    assert_every_state(
        search,
        &[OTHER_CREDENTIAL, "in-flight", "the upstream runs again"],
    );
}

#[test]
fn every_state_of_a_released_token_that_comes_back() {
    assert_every_state(
        token_that_comes_back("comes back"),
        &[OTHER_CREDENTIAL, "a replay"],
    );
}

#[test]
fn every_state_of_a_takeover_beside_another_token() {
    let budget = Budget {
        crashes: 1,
        lease_ends: 1,
        ..NO_FAULTS
    };
    let search = with_tokens("token and takeover", "takeover", &[0, 0, 1], &[200], budget);
    assert_every_state(search, &[OTHER_CREDENTIAL, "the upstream runs again"]);
}

#[test]
fn a_mark_that_is_replaced_without_its_owner_is_found() {
    let search = token_that_comes_back("any mark");
    assert_is_found(search, Mistake::AnyMarkReplaced, Some(Broken::RanAgain));
}

#[test]
fn a_claim_that_leaves_the_earlier_owner_in_its_mark_is_found() {
    let search = token_that_comes_back("earlier owner");
    assert_is_found(search, Mistake::MarkNotRewritten, Some(Broken::RanAgain));
}
