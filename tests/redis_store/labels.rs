//! Labels in both forms of a record: they stay while it is open, and go when it is completed.
//!
//! Labels are a text that a claim leaves in its record for operators. A record is open until it is
//! completed, and its form is a hash or a compact string. `claim_ref(1, 2)` is the claim of owner 2
//! on key 1. Setting `lease_until` to 1 ends a lease.

use idempotency::config::OnAbandoned;
use idempotency::record::{Provenance, Reason};
use idempotency::request::labels::{MAX_ERROR_BYTES, MAX_LABELS_BYTES};
use idempotency::store::redis::Operation;
use idempotency::store::redis::script::Scripts;
use idempotency::store::{ClaimRef, ClaimReply, Write, WriteReply};
use testkit::RedisServer;
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, name};

use crate::forms::{fields_of, get_string, in_both_forms, set_field, writer};

in_both_forms![
    an_open_record_keeps_its_labels_and_names_its_request,
    a_completed_record_is_the_same_with_and_without_labels,
    a_takeover_brings_its_own_labels,
];

const LABELS: &str = r#"{"key":"k-1"}"#;

/// A claim with this request ID and these labels, and with a long rule and trace.
fn labelled(holder: &ClaimRef, request: &str, labels: &str) -> Operation {
    let Operation::Claim(mut claim) = claim(holder) else {
        panic!()
    };
    let (rule, trace) = ("p".repeat(128), "t".repeat(128));
    claim.provenance = Provenance {
        rule,
        trace,
        request: request.to_owned(),
        labels: labels.to_owned(),
    }
    .into();
    Operation::Claim(claim)
}

/// Reads a field of the record of key 1.
fn text(redis: &RedisServer, field: &str) -> Option<String> {
    fields_of(redis, &name(&claim_ref(1, 1)))
        .remove(field)
        .map(|bytes| String::from_utf8(bytes).unwrap())
}

fn an_open_record_keeps_its_labels_and_names_its_request(form: &Scripts) {
    let redis = RedisServer::start();
    let (mut worker, holder) = (writer(&redis, form), claim_ref(1, 1));
    // As long as they can be when they are sealed: with the longest id of a key, the owner and the tag, in base64.
    let sealed = |bytes: usize| "s".repeat(8 + 128 + (bytes + 32).div_ceil(3) * 4);
    let (request, labels, error) = (
        "r".repeat(128),
        sealed(MAX_LABELS_BYTES),
        sealed(2 * MAX_ERROR_BYTES + 2),
    );
    worker.claim(labelled(&holder, &request, &labels)).unwrap();
    worker
        .write(
            &holder,
            Write::Renew {
                lock_ttl: LEASE,
                record_ttl: LIFE,
            },
        )
        .unwrap();
    assert_eq!(text(&redis, "labels").as_ref(), Some(&labels));

    // The record is abandoned. A retry that doesn't take over learns the first request's ID.
    set_field(&redis, &name(&holder), "lease_until", "1");
    let Operation::Claim(mut retry) = claim(&claim_ref(1, 2)) else {
        panic!()
    };
    retry.terms.on_abandoned = OnAbandoned::Retain;
    let fingerprint = holder.fingerprint;
    let abandoned = ClaimReply::Abandoned {
        fingerprint,
        request: request.clone(),
    };
    assert_eq!(worker.claim(Operation::Claim(retry.clone())), Ok(abandoned));

    // The owner fails it late. It keeps its ID and labels, and gains the error's text.
    let reason = Reason::Intermediary;
    worker
        .write(
            &holder,
            Write::Fail {
                reason,
                failed_ttl: LIFE,
                error: Some(error.as_str().into()),
            },
        )
        .unwrap();
    assert_eq!(
        worker.claim(Operation::Claim(retry)),
        Ok(ClaimReply::Failed {
            fingerprint,
            reason,
            request
        })
    );
    assert_eq!(
        (text(&redis, "labels"), text(&redis, "error")),
        (Some(labels), Some(error))
    );
    // The fields that nobody has written are still absent.
    assert_eq!(
        (text(&redis, "resolved_at"), text(&redis, "status")),
        (None, None)
    );
}

/// The long response is uploaded in parts.
fn a_completed_record_is_the_same_with_and_without_labels(form: &Scripts) {
    let redis = RedisServer::start();
    let (mut worker, holder) = (writer(&redis, form), claim_ref(1, 1));
    for length in [10, 300_000] {
        let [with, without] = [LABELS, ""].map(|labels| {
            redis.command(&["FLUSHALL"]);
            worker.claim(labelled(&holder, "r-1", labels)).unwrap();
            let write = Write::Complete {
                response: vec![7; length].into(),
                record_ttl: LIFE,
            };
            assert_eq!(worker.write(&holder, write), Ok(WriteReply::Applied));
            // The records are compared by their fields but the time of creation, and by a compact
            // one's length.
            let mut fields = fields_of(&redis, &name(&holder));
            fields.remove("created");
            (
                fields,
                get_string(&redis, &name(&holder)).map(|value| value.len()),
            )
        });
        assert!(
            with == without && with.0["request"] == b"r-1",
            "{:?}",
            with.0.keys()
        );
    }
}

fn a_takeover_brings_its_own_labels(form: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, form);
    // Each owner takes over from the one before, so its number is also the attempt.
    for (owner, labels) in (1..).zip(["", LABELS, "{}", ""]) {
        let reply = worker.claim(labelled(&claim_ref(1, owner), "r-1", labels));
        assert_eq!(
            reply,
            Ok(ClaimReply::Claimed {
                attempt: owner.into()
            })
        );
        assert_eq!(
            text(&redis, "labels").as_deref(),
            Some(labels).filter(|labels| !labels.is_empty())
        );
        set_field(&redis, &name(&claim_ref(1, 1)), "lease_until", "1");
    }
}
