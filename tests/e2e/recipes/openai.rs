//! The `openai` package streams chat completions through the recipe of that name.
//!
//! The test in `apis.rs` calls these scenarios, with its Envoy on `envoy/recipes/apis.yaml`. A
//! stream is whole if it ends with `[DONE]`.

use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::*;

const PATH: &str = "/v1/chat/completions";
/// Whether the SDK disconnects before the end of the stream is a race, unless the service lingers.
const REPEATS: usize = 10;
/// Enough chunks to exceed the default of `max_response_body_bytes`.
const LONG: usize = 1200;

/// One event of a completion, padded by a long ID.
fn chunk(text: &str) -> String {
    let choices = json!([{"index": 0, "delta": {"content": text}}]);
    format!(
        "data: {}\n\n",
        json!({"id": "c".repeat(160), "object": "chat.completion.chunk", "choices": choices})
    )
}

/// The beginning of the key says how the stream ends.
fn completion(key: &str) -> Reply {
    const DONE: &str = "data: [DONE]\n\n";
    let head = Reply::status(200)
        .header("content-type", "text/event-stream; charset=utf-8")
        .no_content_length();
    // Every stream begins with two chunks, of which the second differs in each execution.
    let begun = head.chunk(chunk("Hello")).chunk(chunk(&unique_key()));
    match key.split('-').next() {
        // Nobody opens this barrier, so the stream stays open after `[DONE]`.
        Some("lingers") => begun.chunk(DONE).wait(&Barrier::new()),
        Some("long") => begun.chunk(chunk("more").repeat(LONG)).chunk(DONE),
        Some("cut") => begun,
        Some("error") => {
            begun.chunk("data: {\"error\": {\"message\": \"overloaded\", \"code\": \"own\"}}\n\n")
        }
        _ => begun.chunk(DONE),
    }
}

/// Lets the SDK call twice with each key, and returns what it saw of both calls. The empty key
/// stands for none.
async fn stream_twice(envoy: &Envoy, keys: &[String]) -> Vec<[Value; 2]> {
    let mut python = std::process::Command::new("python3");
    python.arg(repository().join("tests/e2e/recipes/openai_driver.py"));
    python.arg(format!("http://{}/v1", envoy.addr())).args(keys);
    python
        .env("PYTHONPATH", provided::installed("openai").await)
        .env("no_proxy", "*");
    let output = tokio::task::spawn_blocking(move || process::run(&mut python))
        .await
        .unwrap();
    serde_json::from_str(&output).unwrap()
}

pub async fn a_stream_runs_once_and_is_kept_if_it_is_whole(envoy: &Envoy, service: &FakeService) {
    service.on(
        PATH,
        Behaviour::func(async |seen, _| {
            completion(seen.header("idempotency-key").unwrap_or_default())
        }),
    );
    let repeated =
        (0..REPEATS).flat_map(|number| [format!("ends-{number}"), format!("lingers-{number}")]);
    let keys: Vec<String> = repeated
        .chain(["long", "cut", "error", ""].map(str::to_owned))
        .collect();

    let calls = stream_twice(envoy, &keys).await;
    assert_eq!(calls.len(), keys.len());

    for (key, [first, retry]) in keys.iter().zip(calls) {
        let chunks = first["chunks"].as_array().map(Vec::len);
        match key.as_str() {
            // Without a key, both calls run.
            "" => {
                assert!(
                    chunks == Some(2) && first["chunks"] != retry["chunks"],
                    "{first}, then {retry}"
                );
                assert_eq!(
                    service.executions(|seen| seen.path == PATH && seen.key().is_none()),
                    2
                );
                continue;
            }

            // A stream without `[DONE]` is not kept, and doesn't run again either.
            "cut" | "error" => {
                // The SDK doesn't notice that a stream is cut.
                assert!(
                    if key == "cut" {
                        chunks == Some(2)
                    } else {
                        first["code"] == "own"
                    },
                    "{key}: {first}"
                );
                let refusal = json!({"exception": "ConflictError", "code": "response-not-kept", "type": "invalid_request_error"});
                assert_eq!(retry, refusal, "{key}");
            }

            // A whole stream is replayed.
            _ => {
                assert_eq!(
                    chunks,
                    Some(if key == "long" { LONG + 2 } else { 2 }),
                    "{key}: {first}"
                );
                assert_eq!(first["is_replay"], false, "{key}");
                assert_eq!(
                    retry,
                    json!({"chunks": first["chunks"], "is_replay": true}),
                    "{key}"
                );
            }
        }
        assert_eq!(service.executions_of(key), 1, "{key}");
    }
}

/// Both errors have `x-should-retry: true`, but only the prompt 503 frees the key.
pub async fn only_a_status_says_that_a_call_was_not_processed(
    envoy: &Envoy,
    service: &FakeService,
) {
    // Each row has the service's first status, and then the retry's status and the runs.
    for (status, expected) in [(503, (200, 2)), (500, (424, 1))] {
        let key = unique_key();
        let call = Request::post(PATH).key(&key).json(&json!({"model": "any"}));
        let error = Reply::status(status).header("x-should-retry", "true");
        service.on(PATH, Behaviour::Sequence(vec![error, Reply::ok("{}")]));
        assert_eq!(ask(envoy, Protocol::Http1, &call).await.status, status);
        let retry = ask(envoy, Protocol::Http1, &call).await;
        assert_eq!(
            (retry.status, service.executions_of(&key)),
            expected,
            "after {status}"
        );
    }
}
