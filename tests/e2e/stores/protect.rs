//! Protected records: Redis holds no byte of a response, and the key changes under load.
//!
//! With `protect`, the filter seals (encrypts) each response with the key `seal_with`, and can read
//! those of all listed keys. Each key comes from an environment variable.

use serde_json::json;

use testkit::*;

const SECRET: &str = "card 4111 1111 1111 1111";
/// Lanes run at the same time. Each sends its payments one after the other.
const LANES: usize = 4;
const KEYS_OF_A_LANE: usize = 40;

/// Starts an Envoy that lists the keys with these IDs, and seals with one of them.
async fn envoy(redis: &Redis, service: &FakeService, keys: &[&str], seal_with: &str) -> Envoy {
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    let listed: Vec<_> = keys
        .iter()
        .map(|id| json!({"id": id, "env": format!("KEY_{id}")}))
        .collect();
    plugin["protect"] = json!({"keys": listed, "seal_with": seal_with, "hash_key_env": "KEY_0"});
    let mut builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr());
    // A key is 64 hexadecimal digits. Key 0 is for hashing, and keys 1 and 2 are for sealing.
    for id in ["0", "1", "2"] {
        builder = builder.vm_env(&format!("KEY_{id}"), &id.repeat(64));
    }
    linked(builder, redis.addr(), Pace::PATIENT).start().await
}

/// Sends each payment to both Envoys at once, and then retries it at one of them, in turns. The
/// retry must be a replay, whichever Envoy has sealed the response.
async fn assert_each_payment_runs_once(pair: [&Envoy; 2], service: &FakeService) {
    let lanes = (0..LANES).map(async |lane| {
        for number in 0..KEYS_OF_A_LANE {
            let (key, request) = new_payment("/pay");
            let send = |envoy| ask(envoy, Protocol::BOTH[lane % 2], &request);
            let (one, other) = tokio::join!(send(pair[0]), send(pair[1]));
            let is_conflict = |answer: &Response| answer.status == 409;
            assert!(
                !is_conflict(&one) || !is_conflict(&other),
                "{one:?} {other:?}"
            );

            let retry = send(pair[number % 2]).await;
            assert_eq!(
                (retry.status, retry.text().as_str()),
                (201, SECRET),
                "{retry:?}"
            );
            assert_eq!(retry.header("location"), Some("/cards/7"));
            assert!(retry.is_replay());
            assert_eq!(service.executions_of(&key), 1, "{key}");
        }
    });
    all_at_once(lanes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sealing_keys_rotate_under_load_and_redis_holds_no_plaintext() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond(
        "/pay",
        Reply::status(201)
            .header("location", "/cards/7")
            .chunk(SECRET),
    );

    // The three Envoys are the steps of a rotation: key 1 alone, key 2 listed, and key 2 in use.
    let (old, changing, new) = tokio::join!(
        envoy(&redis, &service, &["1"], "1"),
        envoy(&redis, &service, &["1", "2"], "1"),
        envoy(&redis, &service, &["1", "2"], "2")
    );

    // During a rollout, only neighbouring steps run together.
    for pair in [[&old, &changing], [&changing, &new]] {
        assert_each_payment_runs_once(pair, &service).await;
    }

    // Redis has the completed records of both pairs, and none shows its response.
    let script = "local all = '' for _, k in ipairs(redis.call('KEYS', '*')) do \
        all = all .. table.concat(redis.call('HGETALL', k), ' ') .. ' ' end return all";
    let all = redis.command(&format!("EVAL \"{script}\" 0")).await;
    assert_eq!(
        all.matches("state completed").count(),
        2 * LANES * KEYS_OF_A_LANE
    );
    for secret in [SECRET, "4111 1111", "/cards/7"] {
        assert!(!all.contains(secret), "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_without_its_keys_is_refused_by_the_name_of_the_variable() {
    let mut plugin = default_plugin();
    plugin["protect"] =
        json!({"keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_0"});
    // `s3cret` is no valid key. The log must name the variable without showing its value.
    let failed = Envoy::builder()
        .plugin(plugin)
        .vm_env("KEY_1", "s3cret")
        .try_start()
        .await;
    let log = failed.err().unwrap();
    assert!(
        log.contains("protect: the environment variable KEY_1 has no key")
            && !log.contains("s3cret"),
        "{log}"
    );
}
