//! `other-caller` on a server that refuses a random key which another credential has used.

use idempotency_verify::Verification;
use serde_json::json;
use testkit::verify::{Run, Service, curl, mock};

use super::{in_process, options};

const BOB: &str = "--other-caller=authorization: Bearer bob";
/// Leaves `retry` and `new-key`, which run once each, and `other-caller`.
const SKIP: &str = "--skip=other-body,other-query,missing-key,malformed-key,hang-up,race";
const UUID_4: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";
const UUID_7: &str = "017f22e2-79b0-7cc3-98c4-dc0c0c07398f";

/// Verifies a mock with the faults of `path`, by a request of alice with this key.
async fn verify(path: &str, key: &str) -> Run {
    let service = Service::start(in_process).await;
    let front = mock::start(&service).await;
    let headers = format!("-H 'authorization: Bearer alice' -H 'idempotency-key: {key}'");
    let command = format!("{} {headers}", curl(front.addr(), path));

    service.verify(&command, &["COUNT", "--strict", SKIP, BOB])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_not_random_runs_once_for_each_credential() {
    verify("/marking", UUID_4)
        .await
        .has("other-caller", "pass", "runs apart")
        .ended(0, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refusal_passes_where_no_key_avoids_it() {
    verify("/marking-all", UUID_4)
        .await
        .has("other-caller", "pass", "mark_keys: all")
        .ended(0, 3);
    verify("/marking-version7", UUID_7)
        .await
        .has("other-caller", "pass", "random key")
        .ended(0, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_answer_passes() {
    verify("/marking-all-timeout", UUID_4)
        .await
        .has("other-caller", "not-testable", "424")
        .ended(1, 3);
    verify("/marking-all-leaking", UUID_4)
        .await
        .fails("other-caller", "ran although")
        .ended(1, 4);
    verify("/shared", UUID_4)
        .await
        .fails("other-caller", "the first one's response")
        .ended(1, 3);
}

#[test]
fn the_check_has_a_key_of_its_own_only_if_that_can_avoid_the_refusal() {
    let by_credential = json!([{ "authorization": true }]);
    let by_account = json!([{ "header": "x-account-id" }]);

    for (scope, format, other_caller, has_own_key) in [
        (&by_credential, "any", BOB, true),
        (&by_credential, "uuid", BOB, true),
        (&by_credential, "uuid7", BOB, false),
        (
            &by_credential,
            "any",
            "--other-caller=x-account-id: bob",
            false,
        ),
        (&by_account, "any", BOB, false),
    ] {
        let rule = json!({ "name": "all", "match": { "methods": ["POST"] }, "scope": scope, "key": { "format": format } });
        let settings = json!({ "store": { "shared_data": {} }, "rules": [rule] });
        let config = idempotency::config::load(settings.to_string().as_bytes()).unwrap();
        let options = options("curl http://127.0.0.1:1/ -d a=1", &[SKIP, other_caller]);

        let preview = Verification::plan(&options, Some(&config))
            .unwrap()
            .preview();

        let check = preview
            .checks
            .iter()
            .find(|planned| planned.check.name() == "other-caller");
        assert_eq!(check.unwrap().requests.len() > 1, has_own_key, "{rule}");
    }
}
