//! The counters of a verdict. Those that can make enforcing unsafe are listed in
//! docs/reference/checks.md#shadow.

/// The evidence: requests that a rule in shadow mode has claimed in the store.
pub const CLAIMED: &str = "shadow.executed";
pub const CRASHES_OF_NATIVE: &str = "panics";
pub const WITHOUT_KEY: &str = "shadow.no_key";

/// Further duplicates, which only a rule with a credential scope has. A list of metrics may leave
/// this counter out.
pub const OTHER_CREDENTIAL: &str = "shadow.other_credential";

/// Each counts requests that repeat an earlier one, and that would not have reached the service.
pub const DUPLICATES: [&str; 4] = [
    "shadow.replayed",
    "shadow.conflicts",
    "shadow.failed_replies",
    "shadow.not_kept_replies",
];

pub struct Counter {
    pub name: &'static str,
    pub under_enforce: &'static str,
    pub advice: &'static str,
}

pub const CRASHES: Counter = Counter {
    name: "wasm.*.vm_reload_* or panics",
    under_enforce: "the filter has crashed. Once you enforce, a crash makes the requests that are running \
        at that moment fail",
    advice: "to find the cause, follow docs/runbooks/filter-failed.md",
};

/// Its value is the projected fill in percent.
pub const CAPACITY: Counter = Counter {
    name: "capacity",
    under_enforce: "if the observed traffic continues, it will need this percentage of the tightest limit \
        above. Once you enforce and that limit is reached, new requests are refused, or their retries get \
        409 instead of the stored response",
    advice: "raise the limit that is too small, as docs/runbooks/store-full.md describes. If the \
        observed traffic is above your daily average, keep shadow mode running for a whole day and check \
        again, or pass --accept capacity",
};

pub const OBJECTIONS: [Counter; 12] = [
    Counter {
        name: "store_errors",
        under_enforce: "calls from the filter to the store have failed. Once you enforce, a request gets \
            503 when that happens",
        advice: "look for the cause in the proxy's log, and check the store's address, user and password",
    },
    Counter {
        name: "shadow.unchecked",
        under_enforce: "the filter could not check these requests. Once you enforce, such requests may or \
            may not succeed",
        advice: "each payment that Envoy refuses during the pause of a restart (docs/operate/restart.md) is \
            counted here, which is harmless. If the counter rose only during such a pause, pass --accept \
            shadow.unchecked. Failed calls to the store are counted here too, so fix any store_errors. If \
            neither explains the count, look in the access log for requests that were answered before their \
            body had fully arrived. If the rule has `execution: detached`, also look for two kinds of \
            retries. The first kind follows a request that reached the route's timeout. The second kind \
            follows a request whose client disconnected, and then fails or is too slow",
    },
    Counter {
        name: "shadow.several_attempts",
        under_enforce: "Envoy sent these requests more than once, because of the route's retry policy. Once \
            you enforce, Envoy still retries a failed connection, but not a request that has reached your \
            service. The client then gets the first error. If that error is a 500, the client's own retry \
            gets 424",
        advice: "find these requests by %UPSTREAM_REQUEST_ATTEMPT_COUNT% in your access log, and fix what \
            made their first attempt fail. If that was a restart of your service, follow \
            docs/operate/restart.md",
    },
    Counter {
        name: "stored_with_retry_after",
        under_enforce: "these responses asked the client to retry, as a 4xx with Retry-After does. Once you \
            enforce, that retry doesn't reach your service, and gets the same response again",
        advice: "if a request that gets such a response has had no effect, add the response's status to \
            release_statuses, so that the retry runs. A warning in the proxy's log shows what to add",
    },
    Counter {
        name: "shadow.other_status",
        under_enforce: "your service answered these retries with a different status than their first \
            attempt. Once you enforce, such a retry doesn't reach your service, and gets the first status \
            again",
        advice: "if the first status means \"try again\" and the request had no effect, add that status to \
            release_statuses, so that the retry runs. A warning in the proxy's log shows the lists to \
            write. If the first status was a success, you \
            don't need to change anything, and can pass --accept shadow.other_status",
    },
    Counter {
        name: "shadow.rejected",
        under_enforce: "these requests were invalid, for example because they had no key, or they arrived \
            while the store was full. Once you enforce, such requests are refused",
        advice: "look up the reason in the access log, and fix the client that sends invalid requests. \
            Until all clients send keys, you can set `missing_key: pass`, which lets requests without a key \
            run unprotected. If the store was full, follow docs/runbooks/store-full.md",
    },
    Counter {
        name: "shadow.mismatches",
        under_enforce: "these requests reused the key of an earlier request, but differed from that \
            request. Once you enforce, such requests are refused with 422",
        advice: "fix the client, so that it uses a new key for each new request. If these requests are \
            really retries, make the filter ignore the part that differs, as \
            docs/reference/keys.md#fingerprints describes",
    },
    Counter {
        name: "shadow.failed_replies",
        under_enforce: "these are retries of a request that failed, or of a request whose client \
            disconnected under `execution: inline`. Once you enforce, such a payment is blocked, and its \
            retries get 424 until you resolve its record. If the record expires first, a retry runs again",
        advice: "be ready to unblock such payments, as docs/operate/resolve.md describes. If they happen \
            when your service restarts, follow docs/operate/restart.md. With `execution: detached`, a \
            client that disconnects doesn't block its payment. Such a client is then counted here only if \
            its route still runs inline",
    },
    Counter {
        name: "shadow.over_limits",
        under_enforce: "these requests took longer than execute_timeout, or their responses were larger \
            than 32 MiB. Both are limits of `execution: detached`. Once you enforce, the client gets 504 or \
            502, even though your service runs the request",
        advice: "raise execute_timeout if the requests were too slow, or give their paths a rule with \
            `execution: inline`",
    },
    Counter {
        name: "shadow.not_kept_replies",
        under_enforce: "these are retries of a request whose response could not be stored. Once you \
            enforce, such a retry gets 409 instead of that response",
        advice: "raise max_response_body_bytes, so that larger responses are stored",
    },
    Counter {
        name: "scope_unstable",
        under_enforce: "the scope of these requests, which is the value that identifies the caller, can \
            change between a request and its retry. Once you enforce, a retry with a changed scope counts \
            as a new request, and runs again",
        advice: "if the scope is a token or a cookie, have clients send a UUID as the key. Otherwise choose \
            a scope that stays the same for each caller, as docs/deploy/prepare.md#tell-callers-apart \
            describes",
    },
    Counter {
        name: "bypassed.key_ignored",
        under_enforce: "these requests had a key, but no rule covers them. Once you enforce, they still run \
            unprotected, so a retry runs again",
        advice: "change a rule's `match` so that it covers these requests. If you have exempted them on \
            purpose, for example with `mode: off`, pass --accept bypassed.key_ignored",
    },
];
