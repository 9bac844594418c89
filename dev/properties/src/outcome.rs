//! Properties of classifying an execution's outcome from Envoy's signals.

use idempotency::record::Reason;
use idempotency::response::outcome::{
    ClaimEnd, ClosingFacts, MAX_ERROR_PREFIX_BYTES, Outcome, ResponseFacts, ResponseSource,
    claim_end, closed_reason, may_become_intermediary, response_source, upstream_outcome,
};

/// Input lines: the details; attempts, flags and status; another hop's mark; the body.
pub fn outcome(data: &[u8]) {
    let [details, numbers, mark, body] = super::lines(data);
    let mut numbers = numbers.split(|byte| *byte == b' ').map(|number| {
        std::str::from_utf8(number)
            .ok()
            .and_then(|number| number.parse::<u64>().ok())
            .unwrap_or_default()
    });
    let mut number = || numbers.next().unwrap_or_default();
    let (attempts, flags, status) = (number(), number(), number());
    let status = u16::try_from(status % 1_000).unwrap();

    check_source(details, attempts, status);
    check_closed(details, flags);
    check_upstream(status, mark, body);
}

fn check_source(details: &[u8], attempts: u64, status: u16) {
    let of = |attempts, trust| {
        response_source(
            &ResponseFacts {
                code_details: details,
                attempts,
                status,
                connection_wait: std::time::Duration::ZERO,
                service_time: None,
            },
            trust,
        )
    };

    for trust in [false, true] {
        let (unknown, known) = (of(None, trust), of(Some(attempts), trust));
        for source in [unknown, known] {
            assert_eq!(
                source == ResponseSource::Upstream,
                details == b"via_upstream"
            );
            // A claim is released only if the request certainly did not run.
            if source == ResponseSource::NotSent {
                assert!(!details.starts_with(b"upstream_reset_after_response_started"));
                assert!(
                    details != b"response_timeout" && !details.starts_with(b"upstream_per_try")
                );
            }
        }

        // An extra attempt never increases certainty.
        let more = of(Some(attempts.saturating_add(1)), trust);
        assert!(more != ResponseSource::NotSent || known == ResponseSource::NotSent);
        if attempts >= 1 && known == ResponseSource::NotSent {
            assert!(attempts == 1 || trust, "an earlier attempt may have run");
        }
    }

    // Trust never decreases certainty.
    assert!(
        of(Some(attempts), false) != ResponseSource::NotSent
            || of(Some(attempts), true) == ResponseSource::NotSent
    );
}

fn check_closed(details: &[u8], flags: u64) {
    for started in [false, true] {
        let reason = closed_reason(
            &ClosingFacts {
                code_details: details,
                flags,
            },
            started,
        );
        assert_eq!(
            reason == Reason::Redirected,
            details == b"internal_redirect"
        );
        assert!(!matches!(reason, Reason::Status(_) | Reason::Intermediary));
        assert!(reason != Reason::Truncated || started);
    }
}

fn check_upstream(status: u16, mark: &[u8], body: &[u8]) {
    let retain = super::plugin(r#""scope": "shared""#);
    let release =
        super::plugin(r#""scope": "shared", "on_failure": "release", "on_unknown": "release""#);
    let rule = &retain.rules[0];

    let unmarked = upstream_outcome(rule, status, None, body);
    let marked = upstream_outcome(rule, status, Some(mark), body);
    for outcome in [unmarked, marked] {
        let is_lost = matches!(outcome, Outcome::Failed(_));
        assert_eq!(
            matches!(claim_end(rule, outcome), ClaimEnd::Fail(_)),
            is_lost
        );
        assert!(!matches!(
            claim_end(&release.rules[0], outcome),
            ClaimEnd::Fail(_)
        ));
        assert_eq!(
            outcome == Outcome::Completed,
            claim_end(rule, outcome) == ClaimEnd::Complete
        );
    }

    // A 500 is always a failure, so only the reason varies.
    let is_lost_text = |body: &[u8]| {
        upstream_outcome(rule, 500, None, body) == Outcome::Failed(Reason::Intermediary)
    };
    let is_lost = is_lost_text(body);
    // A proxy's error body never discards a storable response or releases a claim.
    assert!(unmarked != Outcome::NotProcessed || !is_lost);
    assert_eq!(
        unmarked == Outcome::Completed,
        upstream_outcome(rule, status, None, b"") == Outcome::Completed
    );

    // Text around a proxy's error does not hide it. Gzip is recognized only at the start.
    if is_lost && body.len() < MAX_ERROR_PREFIX_BYTES / 2 && !body.starts_with(b"\x1f\x8b") {
        assert!(
            is_lost_text(&[b"{\"message\": \"", body, b"\"}"].concat()),
            "{}",
            body.escape_ascii()
        );
    }

    // Each prefix of a candidate is one too, so chunking cannot hide an error.
    if may_become_intermediary(body) {
        assert!((0..body.len()).all(|end| may_become_intermediary(&body[..end])));
    }
}
