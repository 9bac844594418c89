//! Labels in both forms of a record: they stay while it is open, and go when it is completed.
//!
//! Labels are a text that a claim leaves in its record for operators. Setting `lease_until` to 1
//! ends a lease.

use std::collections::BTreeMap;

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

/// A text as long as `plain_bytes` can become when `protect` encrypts them.
fn longest_sealed_text(plain_bytes: usize) -> String {
    let (framing, longest_key_id, owner_and_tag) = (8, 128, 32);
    let in_base64 = (plain_bytes + owner_and_tag).div_ceil(3) * 4;
    "s".repeat(framing + longest_key_id + in_base64)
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
    let request = "r".repeat(128);
    let labels = longest_sealed_text(MAX_LABELS_BYTES);
    // As a JSON string, an error can double in length by escapes, and has two quotes.
    let error = longest_sealed_text(2 * MAX_ERROR_BYTES + 2);

    // The labels survive a renewal.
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

/// What Redis holds of a completed record.
#[derive(PartialEq)]
struct Completed {
    fields: BTreeMap<String, Vec<u8>>,
    /// `None` for a hash.
    compact_length: Option<usize>,
}

/// A response of 10 bytes is written by one command, and one of 300,000 bytes by several.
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
            let mut fields = fields_of(&redis, &name(&holder));
            // The two records are created at different times.
            fields.remove("created");
            let compact_length = get_string(&redis, &name(&holder)).map(|value| value.len());
            Completed {
                fields,
                compact_length,
            }
        });
        assert!(
            with == without && with.fields["request"] == b"r-1",
            "{:?}",
            with.fields.keys()
        );
    }
}

fn a_takeover_brings_its_own_labels(form: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, form);
    // Each owner takes over from the one before, so its number is also the attempt.
    // Each row has the owner, the labels of its claim, and the labels that the record then has.
    for (owner, labels, stored) in [
        (1, "", None),
        (2, LABELS, Some(LABELS)),
        (3, "{}", Some("{}")),
        (4, "", None),
    ] {
        let reply = worker.claim(labelled(&claim_ref(1, owner), "r-1", labels));
        assert_eq!(
            reply,
            Ok(ClaimReply::Claimed {
                attempt: owner.into()
            })
        );
        assert_eq!(text(&redis, "labels").as_deref(), stored);
        set_field(&redis, &name(&claim_ref(1, 1)), "lease_until", "1");
    }
}
