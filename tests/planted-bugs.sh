#!/usr/bin/env bash
# Plants one bug at a time in a copy of the tree and shows that the suite turns red.
# Usage: tests/planted-bugs.sh [NAME…]     (needs ENVOY_PATH or .tools, as the end-to-end tests do)
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$root/target}"
case "$CARGO_TARGET_DIR" in /*) ;; *) CARGO_TARGET_DIR="$root/$CARGO_TARGET_DIR" ;; esac
tree="$CARGO_TARGET_DIR/planted/tree"
log="$CARGO_TARGET_DIR/planted/log"
# A directory of its own: the module has the same name, whatever the package is called.
module_target="$CARGO_TARGET_DIR/planted/build"
only=("$@")
planted=0
survived=0

fresh_tree() {
    rm -rf "$tree"
    mkdir -p "$tree"
    (cd "$root" && git ls-files -z --cached --others --exclude-standard |
        while IFS= read -r -d '' file; do [ -e "$file" ] && printf '%s\0' "$file"; done |
        xargs -0 cp --parents -t "$tree")
    # Another version: Cargo would take each package of the copy for that of the clean tree, and reuse a planted artefact there.
    # What they depend on is the same, and is built already.
    sed -i 's/^version = "[0-9.]*/&+planted/' "$tree/Cargo.toml"
    (cd "$tree" && cargo update --quiet --workspace --offline)
    # The copy runs few tests, so optimizing it would cost more than it saves.
    sed -i '/^\(envoy-idempotency\|idempotency-simulation\) = { opt-level/d' "$tree/Cargo.toml"
    # Cargo compares times: what an earlier bug left behind must not look newer than the clean file.
    find "$tree" -name '*.rs' -exec touch {} +
}

# edit FILE FROM TO: replaces a text that must be there exactly once.
edit() {
    python3 - "$tree/$1" "$2" "$3" <<'PY'
import sys
path, old, new = sys.argv[1:]
text = open(path).read()
if text.count(old) != 1:
    sys.exit(f"{path}: {text.count(old)} places read {old!r}, expected 1: the planted bug is out of date")
open(path, "w").write(text.replace(old, new))
PY
}

# native BUG TEST…: runs the native tests of these names with this bug.
native() {
    (cd "$tree" && PLANTED=$1 cargo test --locked --workspace --test worker --test corpus -- "${@:2}")
}

# The end-to-end binary is the unplanted one; only the filter it loads is planted.
through_envoy() {
    (cd "$tree" && cargo build --locked --profile wasm --lib --target wasm32-wasip1 --features test-hooks \
        --target-dir "$module_target")
    (cd "$root" && scripts/install-wasm.sh "$module_target/wasm32-wasip1/wasm/idempotency.wasm" "$tree/planted.wasm")
    (cd "$root" && IDEMPOTENCY_WASM="$tree/planted.wasm" IDEMPOTENCY_TEST_WASM="$tree/planted.wasm" \
        cargo test --locked --workspace --features idempotency-native/test-hooks --test e2e "$@")
}

# must_fail NAME COMMAND…: the command has to end with failed tests, not with a build error.
must_fail() {
    local name=$1
    shift
    if "$@" >"$log" 2>&1; then
        echo "SURVIVED  $name: the suite stayed green"
        survived=$((survived + 1))
    elif grep -q '^test result: FAILED' "$log"; then
        echo "caught    $name: $(grep -c '^test .* FAILED$' "$log") tests red, first: $(grep -m1 '^test .* FAILED$' "$log" | cut -d' ' -f2)"
    else
        echo "BROKEN    $name: no test ran"
        tail -30 "$log"
        survived=$((survived + 1))
    fi
}

wanted() {
    [ ${#only[@]} -eq 0 ] && return 0
    local name
    for name in "${only[@]}"; do [ "$name" = "$1" ] && return 0; done
    return 1
}

# Each of these two takes a condition in Rust under which its bug applies.
unbound_callbacks() {
    edit src/worker/effort.rs 'BYTES_PER_ACTION) >= MAX_ACTIONS' "BYTES_PER_ACTION) >= MAX_ACTIONS && !$1"
}

remove_window() {
    edit src/store/redis/window.rs 'has_room || in_flight' "$1 || has_room || in_flight"
    edit src/store/redis/scheduler.rs 'pending.fit(room, context)' "pending.fit(if $1 { 1 << 24 } else { room }, context)"
}

# The bugs that native tests catch share one build: `planted` is true for the one that PLANTED names.
native_tree() {
    fresh_tree
    # The files of a cdylib have no hash in their names, so the copy would overwrite the clean library.
    edit Cargo.toml '["cdylib", "rlib"]' '["rlib"]'
    cat >>"$tree/src/lib.rs" <<'RUST'

/// Whether this bug is planted.
pub fn planted(bug: &str) -> bool {
    static PLANTED: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    PLANTED.get_or_init(|| std::env::var("PLANTED").unwrap_or_default()) == bug
}
RUST
    # No constant can ask for it.
    sed -i 's/const fn/fn/' "$tree"/src/exchange/{,shadow/}*.rs "$tree"/src/worker/*.rs
    edit src/record/mod.rs 'if record.owner != *owner {' 'if record.owner != *owner && !crate::planted("no_fencing") {'
    edit src/record/mod.rs 'lease_until: now.after(terms.lock_ttl)' \
        'lease_until: now.after(if crate::planted("lease_is_record_ttl") { terms.record_ttl } else { terms.lock_ttl })'
    edit src/request/fingerprint/hashing.rs '        update_framed(hasher, name);' \
        'if crate::planted("names_run_together") { hasher.update(name); } else { update_framed(hasher, name); }'
    edit src/response/source.rs 'if details == VIA_UPSTREAM {' 'if details == VIA_UPSTREAM || crate::planted("own_replies_stored") {'
    edit src/exchange/claiming.rs '&& found != fingerprint' \
        '&& found != fingerprint && !crate::planted("no_fingerprint_check")'
    edit src/store/marking/steps.rs 'match refusal_by(record) {' \
        'match refusal_by(record).filter(|_| !crate::planted("mark_refuses_nothing")) {'
    edit src/exchange/completed.rs 'reply.content.truncate(body.end);' \
        'reply.content.truncate(body.end.saturating_sub(usize::from(crate::planted("replayed_body_cut"))));'
    edit src/exchange/saving.rs 'Gate::HoldRequest' \
        'if crate::planted("detached_request_goes_on") { Gate::Pass } else { Gate::HoldRequest }'
    edit src/exchange/detached/mod.rs 'overall == Outcome::NotSent' '(overall == Outcome::NotSent || crate::planted("resent_after_a_run"))'
    edit src/exchange/target.rs 'if rule.is_direct {
            // No listener' 'if rule.is_direct && !crate::planted("service_forges_report") { //'
    edit src/exchange/detached/stale_route.rs 'is_refusal && status == 503' 'is_refusal && status == 503 && !crate::planted("stale_route_is_final")'
    edit src/exchange/lease.rs 'Write::Renew {
            lock_ttl: self.rule.lock_ttl,' \
        'Write::Renew { lock_ttl: self.rule.lock_ttl / if crate::planted("renewal_too_short") { 4 } else { 1 },'
    edit src/exchange/claiming.rs 'if self.is_closed {' 'if self.is_closed && !crate::planted("late_claim_goes_on") {'
    edit src/worker/entry.rs 'self.stream = None;' \
        'self.stream = self.stream.filter(|_| crate::planted("closed_stream_stays"));'
    edit src/worker/deferred_writes.rs 'waiting.until <= now' 'waiting.until <= now && !crate::planted("handover_never_ends")'
    edit src/store/outbox/spill.rs 'let write = degraded.as_ref()' \
        'if degraded.is_some() && crate::planted("spill_has_no_room") { continue; } let write = degraded.as_ref()'
    edit src/worker/mod.rs 'deferred.leave(host, store, now);' \
        'if !crate::planted("owed_is_forgotten") { deferred.leave(host, store, now); }'
    edit src/worker/deferred_writes.rs 'now.after(remote.timeout())' \
        'if crate::planted("release_too_soon") { now } else { now.after(remote.timeout()) }'
    edit src/worker/health.rs 'current.is_some_and(' \
        'crate::planted("outage_unnoticed") || current.is_some_and('
    edit src/exchange/reading.rs 'cx.push(Effect::Warn(why));' \
        'if crate::planted("missing_reader_passes") { return State::Bypassed; } cx.push(Effect::Warn(why));'
    edit src/response/verdict.rs 'if !may_release =>' 'if !may_release && !crate::planted("success_released_without_consent") =>'
    edit src/request/grpc/frame.rs 'if size > self.body_bytes {' \
        'if size > self.body_bytes && !crate::planted("second_message_passes") {'
    edit src/request/grpc/frame.rs 'Ok(size == self.body_bytes)' 'Ok(size >= self.body_bytes)'
    edit src/request/grpc/frame.rs 'pub const fn is_whole_at' 'pub fn is_whole_at'
    unbound_callbacks 'crate::planted("unbounded_callback")'
    remove_window 'crate::planted("no_window")'
    edit src/response/outcome.rs 'OnFailure::Retain =>' \
        'OnFailure::Retain if reason != Reason::ClientGone || !crate::planted("client_gone_frees_the_key") =>'
    edit src/response/outcome.rs 'OnFailure::Release => ClaimEnd' 'OnFailure::Retain | OnFailure::Release => ClaimEnd'
    edit src/request/key_sources.rs 'if key.as_ref().is_some_and(' \
        'if !crate::planted("first_of_two_keys") && key.as_ref().is_some_and('
    edit src/request/payload/json/mod.rs '            return Ok(at);
        }
        self.at = start;' '            if crate::planted("numbers_through_doubles") {
                self.copy(start);
                let digits = String::from_utf8_lossy(&self.text[start..at]);
                self.out.extend(digits.parse::<f64>().unwrap().to_string().bytes());
                self.copied = at;
            }
            return Ok(at);
        }
        self.at = start;'
    edit src/request/payload/json/mod.rs '
                match byte_at(text, at) {' '
                if self.text[at..].starts_with(b"]") && crate::planted("order_of_items_ignored") {
                    self.copy(at);
                    let from = self.out.iter().rposition(|byte| b"[".contains(byte)).map_or(0, |at| at + 1);
                    let mut items: Vec<_> = self.out[from..].split(|byte| b",".contains(byte)).collect();
                    items.sort();
                    let items = items.join(&b","[..]);
                    self.out.splice(from.., items);
                }
                match byte_at(text, at) {'
    # shellcheck disable=SC2046
    if ! native none $(awk '/^plant_native / { print $3 }' "$0") >"$log" 2>&1; then
        echo "BROKEN    the tests are red without any bug"
        tail -30 "$log"
        exit 1
    fi
}

# plant_native BUG TEST: a test that turns red.
plant_native() {
    wanted "$1" || return 0
    [ "$planted" -gt 0 ] || native_tree
    planted=$((planted + 1))
    must_fail "$1" native "$1" "$2"
}

plant() {
    local name=$1
    wanted "$name" || return 0
    planted=$((planted + 1))
    fresh_tree
    "bug_$name"
}

bug_cas_none() {
    edit src/host/shared_data.rs 'const CREATE: u32 = u32::MAX;' 'const CREATE: u32 = 0;'
    edit src/host/shared_data.rs 'Seen::Version(cas) => cas,' 'Seen::Version(_) => 0,'
    must_fail cas_none through_envoy contract::
}

bug_storm_unbounded_callback() {
    unbound_callbacks true
    must_fail storm_unbounded_callback through_envoy -- overload::cases::hundreds overload::storm --test-threads 1
}

bug_storm_no_window() {
    remove_window true
    must_fail storm_no_window through_envoy -- overload::cases::large overload::storm --test-threads 1
}

bug_guard_left_out() {
    edit crates/envoy/model/src/envoy/guard_need.rs 'needs.into_iter().next()' 'needs.into_iter().next().filter(|_| false)'
    must_fail guard_left_out cargo test --locked --manifest-path "$tree/Cargo.toml" --workspace --test add_filter guard::
}

plant_native no_fencing claims::an_owner_that_lost_its_lease_says_so_and_never_overwrites
plant_native no_fingerprint_check callers::spellings_of_one_host_are_one_host
plant_native lease_is_record_ttl claims::a_crash_heals_after_the_lease_and_not_after_the_records_life
plant_native own_replies_stored detached::the_listeners_report_decides_the_outcome_as_for_an_inline_execution
plant_native resent_after_a_run service_wait::only_a_service
plant_native detached_request_goes_on detached::a_client_that_leaves_or_is_answered_by_envoy_changes_nothing_else
plant_native service_forges_report detached::a_direct_execution_takes_no_response_of_the_service_for_a_report
plant_native stale_route_is_final detached::a_route_that_the_execution_listener_lacks
plant_native replayed_body_cut callers::spellings_of_one_host_are_one_host
plant_native names_run_together every_input_of_the_corpus_keeps_its_property
plant_native owed_is_forgotten model::large::
plant_native spill_has_no_room model::large::
plant_native closed_stream_stays model::large::
plant_native handover_never_ends model::large::
plant_native renewal_too_short model::large::
plant_native late_claim_goes_on model::large::
plant_native client_gone_frees_the_key outcomes::a_client_that_leaves_after_forwarding_leaves_an_unknown_outcome
plant_native release_too_soon regressions::a_claim_of_a_replaced_worker_never_comes_after_its_release
plant_native outage_unnoticed regressions::a_new_worker_takes_nothing_over_right_after_an_outage
plant_native first_of_two_keys key_sources::two_keys_in_one_request_are_refused
plant_native numbers_through_doubles values::missing_or_excluded_values_do_not_make_different_bodies_equal
plant_native order_of_items_ignored values::a_retry_that_is_serialised_anew_is_replayed
plant_native missing_reader_passes body_reader::without_a_reader_in_front
plant_native second_message_passes grpc::calls::the_first_byte_of_a_second_message_is_refused_before_any_claim
plant_native success_released_without_consent control::outcomes::a_success_is_released_only_with_consent
plant_native mark_refuses_nothing marks::table::a_retry_with_a_new_token_gets_424
plant_native unbounded_callback overload::a_stall_under_700_requests
plant_native no_window overload::large_responses_on_a_slow_path
# Each of these takes a build of its own, and minutes: `tests/planted-bugs.sh cas_none`.
if [ ${#only[@]} -gt 0 ]; then
    plant cas_none
    plant guard_left_out
    plant storm_unbounded_callback
    plant storm_no_window
fi

echo "$planted bugs planted, $((planted - survived)) caught, $survived not"
[ "$planted" -gt 0 ] && [ "$survived" -eq 0 ]
