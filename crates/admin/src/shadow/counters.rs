//! The counters of a verdict. Those that speak against enforcing are the table of
//! docs/operate/roll-out.md.

/// The evidence: requests that a rule in shadow mode has claimed in the store.
pub const CLAIMED: &str = "shadow.executed";
pub const CRASHES_OF_NATIVE: &str = "panics";
pub const WITHOUT_KEY: &str = "shadow.no_key";
const OVER_LIMITS: &str = "shadow.over_limits";

/// Each counts requests that repeat an earlier one, and that would not have reached the service.
pub const DUPLICATES: [&str; 4] = [
    "shadow.replayed",
    "shadow.conflicts",
    "shadow.failed_replies",
    "shadow.not_kept_replies",
];

/// Modules before 0.9.0 lack these, and can pass without them.
pub const OPTIONAL: [&str; 2] = [WITHOUT_KEY, OVER_LIMITS];

pub struct Counter {
    pub name: &'static str,
    pub under_enforce: &'static str,
    pub advice: &'static str,
}

pub const CRASHES: Counter = Counter {
    name: "wasm.*.vm_reload_* or panics",
    under_enforce: "the filter has crashed. Under enforce, a crash fails the running requests",
    advice: "follow docs/runbooks/vm-failed.md",
};

/// Its value is the projected fill in percent.
pub const CAPACITY: Counter = Counter {
    name: "capacity",
    under_enforce: "the traffic needs this percentage of the tightest limit above. Under enforce, requests are refused, \
        or their retries get 409, once the limit is reached",
    advice: "raise the limit that is too small: docs/runbooks/store-filling.md. If the observed traffic \
        is above your daily average, let the run last a whole day, or pass --accept capacity",
};

pub const OBJECTIONS: [Counter; 12] = [
    Counter {
        name: "store_errors",
        under_enforce: "the store has failed. Under enforce, such a request gets 503",
        advice: "check the store's address, user and password. The proxy's log has the cause",
    },
    Counter {
        name: "shadow.unchecked",
        under_enforce: "the filter could not follow these requests, so their outcome under \
            enforce is unknown",
        advice: "the pause of a restart (docs/operate/restart.md) counts each payment that it refuses \
            here. If the counter rose only during such a pause, pass --accept shadow.unchecked. Otherwise, \
            unless store_errors explains them, look in the access log for requests that were \
            answered before their bodies ended. Under a detached rule, also look for a retry after the \
            route's timeout, and for one that failed or was too slow after the first client had left",
    },
    Counter {
        name: "shadow.several_attempts",
        under_enforce: "the route's retry policy has sent these requests more than once. Under enforce, \
            the client gets the first error, and after a 500 its retry gets 424",
        advice: "find them by %UPSTREAM_REQUEST_ATTEMPT_COUNT% in your access log, and mend the \
            cause, such as a restart of your service: docs/operate/restart.md. Envoy will still \
            retry a failed connection",
    },
    Counter {
        name: "stored_with_retry_after",
        under_enforce: "these responses ask for a retry. Under enforce, that retry gets the same \
            response again",
        advice: "if such a request has no effect, add its status to release_statuses, as a \
            warning in the proxy's log shows",
    },
    Counter {
        name: "shadow.other_status",
        under_enforce: "these retries got another status than their first attempt. Under enforce, they \
            get the first status again",
        advice: "if the first status means \"try again\", and the request had no effect, add it \
            to release_statuses. If it was a success, do nothing",
    },
    Counter {
        name: "shadow.rejected",
        under_enforce: "under enforce, these requests are refused, for example because they have no key",
        advice: "read the reason in the access log, and correct the client. Until then, \
            `missing_key: pass` lets requests without a key run unprotected",
    },
    Counter {
        name: "shadow.mismatches",
        under_enforce: "these requests reused the key of a different request. Under enforce, they get \
            422",
        advice: "correct the client, or compare less: \
            docs/guides/payments.md#which-requests-are-the-same",
    },
    Counter {
        name: "shadow.failed_replies",
        under_enforce: "these are retries of requests that failed, or that run inline and whose client \
            gave up. Under enforce, they get 424",
        advice: "plan to resolve such records: docs/operate/resolve.md. With `execution: \
            detached`, a client that gives up causes none, unless its route runs inline or the module \
            is older than 0.9.0. If they come with restarts of your service, follow docs/operate/restart.md",
    },
    Counter {
        name: OVER_LIMITS,
        under_enforce: "these requests of a detached rule took longer than execute_timeout, or their \
            responses were above 32 MiB. Under enforce, they get 504 or 502, although the service runs",
        advice: "raise execute_timeout, or give their paths a rule with `execution: inline`",
    },
    Counter {
        name: "shadow.not_kept_replies",
        under_enforce: "these are retries whose first response could not be kept. Under enforce, they \
            get 409",
        advice: "raise max_response_body_bytes",
    },
    Counter {
        name: "scope_unstable",
        under_enforce: "a caller's scope can change between a request and its retry. Under enforce, that \
            retry runs again",
        advice: "choose another scope: docs/guides/payments.md#tell-callers-apart",
    },
    Counter {
        name: "bypassed.key_ignored",
        under_enforce: "these requests had a key, but no rule covers them. Under enforce, they still run \
            unprotected",
        advice: "correct the rule's `match`. If you have exempted them, as with `mode: off`, pass \
            --accept bypassed.key_ignored",
    },
];
