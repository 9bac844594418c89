//! The recipe for the Model Context Protocol. A retry has a new JSON-RPC id, and a call may take
//! several rounds: the server asks a [`QUESTION`], and the client repeats the call with its answer.
//!
//! Every call has the key `k`, and the first has the id 1.

use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::both_stores::Scenario;
use crate::detached::{Executions as _, Kind};
use crate::{MORE_FOLLOWS, configuration};

const JSON: (&str, &str) = ("content-type", "application/json");
const STREAM: (&str, &str) = ("content-type", "text/event-stream");
/// The result for the id 1. Two more `id`s inside it must not be replaced.
const RESULT: &str = r#"{"result": {"id": 1, "text": "\"id\":1}"}, "id": 1, "jsonrpc": "2.0"}"#;
const QUESTION: &str =
    r#"{"jsonrpc":"2.0","id":1,"result":{"resultType":"input_required","requestState":"s"}}"#;
/// Events that may precede the result and must not be taken for it: a comment, a notification, a
/// request of the server with the call's id, and an event of a type that clients ignore.
const PRELUDE: &str = ": ping\n\ndata: {\"method\":\"notifications/progress\"}\n\n\
                       data: {\"id\":1,\"method\":\"roots/list\"}\n\nevent: other\ndata: {\"id\":1,\"result\":0}\n\n";

/// Reads the rule from the file that is shipped to users.
fn recipe() -> Value {
    let rules: Value = serde_saphyr::from_str(&testkit::files::read(
        "crates/envoy/templates/recipes/mcp.yaml",
    ))
    .unwrap();
    rules[0].clone()
}

/// A call of the tool `pay`. `id` is its JSON-RPC id and `more` adds parameters, both as JSON text.
fn call(id: &str, more: &str) -> Request {
    let body = format!(
        r#"{{"jsonrpc":"2.0","method":"tools/call","params":{{"name":"pay","id":0{more}}},"id":{id}}}"#
    );
    Request::post("k", body)
        .with(":path", "/mcp")
        .with(JSON.0, JSON.1)
}

/// Starts the call with the id 1 on each store.
fn first_calls() -> [Scenario; 2] {
    Scenario::each(&recipe(), &call("1", ""))
}

/// Sends a request, and lets the store answer before and after it.
fn send(scenario: &mut Scenario, request: &Request) -> StreamId {
    scenario.serve();
    let id = scenario.proxy.send(request);
    scenario.serve();
    id
}

/// Returns what the request gets, and how often the server has run by then.
fn ask(scenario: &mut Scenario, request: &Request) -> (String, usize) {
    let id = send(scenario, request);
    (scenario.proxy.outcome(id), scenario.proxy.executions.len())
}

/// Returns [`RESULT`] with `id` as its JSON-RPC id.
fn result_for(id: &str) -> String {
    RESULT.replace(
        r#""id": 1, "jsonrpc""#,
        &format!(r#""id": {id}, "jsonrpc""#),
    )
}

#[test]
fn a_retry_gets_the_result_under_its_own_id_and_keeps_its_session() {
    for mut scenario in first_calls() {
        scenario.proxy.respond_with(
            scenario.first,
            200,
            &[JSON, ("etag", "e"), ("mcp-session-id", "old")],
            RESULT,
        );

        for id in [
            "1",
            "2",
            "-7",
            r#""1""#,
            r#""a\"\n ü""#,
            "123456789012345678901234567890",
        ] {
            let retry = send(&mut scenario, &call(id, "").with("mcp-session-id", "new"));
            assert_eq!(
                scenario.proxy.outcome(retry),
                format!("replayed 200 {}", result_for(id))
            );
            // Another id changes the body, so the `etag` is dropped. The old session is never
            // replayed.
            let answer = &scenario.proxy.received[&retry];
            assert_eq!(
                (answer.line("etag").is_some(), answer.line("mcp-session-id")),
                (id == "1", None)
            );
        }

        assert_eq!(scenario.proxy.executions.len(), 1);
    }
}

#[test]
fn a_stream_is_complete_at_its_result_with_every_line_end_and_split() {
    for line_end in ["\n", "\r\n", "\r"] {
        for piece_size in [1, 7, 1000] {
            assert_stream_is_replayed(line_end, piece_size);
        }
    }
}

/// Returns the result for `id` as a server-sent event that spans several `data` lines.
fn event(id: &str) -> String {
    format!("data: {}\n\n", result_for(id).replace("}, ", "},\ndata: "))
}

/// The server streams its result in pieces and never ends the response. The client then leaves.
fn assert_stream_is_replayed(line_end: &str, size: usize) {
    // `id: 9` is the event's ID in the stream, and has nothing to do with the JSON-RPC id.
    let stream = format!("{PRELUDE}id: 9\n{}", event("1")).replace('\n', line_end);
    for mut scenario in first_calls() {
        scenario
            .proxy
            .response_head(scenario.first, 200, &[STREAM], MORE_FOLLOWS);
        for piece in stream.as_bytes().chunks(size) {
            scenario
                .proxy
                .response_body(scenario.first, piece, MORE_FOLLOWS);
            scenario.serve();
        }

        assert_eq!(
            scenario.proxy.received[&scenario.first].body,
            stream.as_bytes()
        );
        scenario.proxy.disconnect(scenario.first);

        // A new id gets only the result, and the first id gets the stream as it was.
        let retry = send(&mut scenario, &call("2", ""));
        assert_eq!(
            scenario.proxy.received[&retry].body,
            format!("event: message\n{}", event("2")).as_bytes()
        );
        assert_eq!(
            ask(&mut scenario, &call("1", "")),
            (format!("replayed 200 {}", stream.trim_end()), 1)
        );
    }
}

/// The call of the second round, which carries the client's answer to [`QUESTION`].
fn answered(id: &str) -> Request {
    call(
        id,
        r#","requestState":"s","inputResponses":{"sure":{"action":"accept"}}"#,
    )
}

#[test]
fn the_round_after_a_question_runs_and_its_result_is_the_answer_to_every_round() {
    for (media_type, body) in [
        (JSON, QUESTION.to_owned()),
        (STREAM, format!("{PRELUDE}data: {QUESTION}\n\n")),
    ] {
        for mut scenario in first_calls() {
            scenario
                .proxy
                .response_head(scenario.first, 200, &[media_type], MORE_FOLLOWS);
            // A JSON response ends here, whereas a stream stays open.
            scenario
                .proxy
                .response_body(scenario.first, &body, media_type == JSON);

            // The second round runs, and a duplicate of it is refused.
            let last = send(&mut scenario, &answered("2"));
            assert_eq!(
                ask(&mut scenario, &answered("3")),
                ("409 in-flight".to_owned(), 2)
            );

            scenario
                .proxy
                .respond_with(last, 200, &[JSON], result_for("2"));
            // A retry of either round gets the final result.
            for retry in [answered("4"), call("4", "")] {
                assert_eq!(
                    ask(&mut scenario, &retry),
                    (format!("replayed 200 {}", result_for("4")), 2)
                );
            }
        }
    }
}

#[test]
fn only_an_answer_after_which_the_protocol_retries_lets_the_call_run_again() {
    let error = |code: i32| json!({"jsonrpc": "2.0", "id": 1, "error": {"code": code}}).to_string();
    let quoted =
        json!({"id": 1, "result": {"structuredContent": {"resultType": "input_required"}}});

    for (status, body, expected) in [
        // After these errors, an MCP client sends the call again.
        (404, error(-32600), "runs"),
        (403, String::new(), "runs"),
        (400, error(-32020), "runs"),
        (400, error(-32021), "runs"),
        (400, error(-32022), "runs"),
        (200, error(-32042), "runs"),
        // These are final, even if the result only quotes a question.
        (400, error(-32602), "replayed"),
        (200, quoted.to_string(), "replayed"),
        (400, "no JSON".to_owned(), "replayed"),
        // A 500 fails the key, even if its body is a question.
        (500, QUESTION.to_owned(), "failed.status"),
        // Broken JSON, two ids, or no body can't be replayed under another id.
        (200, QUESTION.replace("}}", "}"), "response-not-kept"),
        (
            200,
            QUESTION.replace("\"id\":1", "\"id\":1,\"id\":1"),
            "response-not-kept",
        ),
        (202, String::new(), "response-not-kept"),
    ] {
        for mut scenario in first_calls() {
            scenario
                .proxy
                .respond_with(scenario.first, status, &[JSON], &body);
            scenario.assert_retry(expected, &body);
        }
    }
}

#[test]
fn a_cancelled_call_has_an_unknown_outcome() {
    for (code, message, expected) in [
        // A server reports a cancellation by this code, or by this message.
        (-32800, "stopped", "failed.client_gone"),
        (0, "Request cancelled", "failed.client_gone"),
        // Any other error is an ordinary answer.
        (0, "no such account", "replayed"),
    ] {
        let error = json!({"jsonrpc": "2.0", "id": 1, "error": {"code": code, "message": message}});
        for (media_type, body) in [
            (JSON, error.to_string()),
            (STREAM, format!("data: {error}\n\n")),
        ] {
            for mut scenario in first_calls() {
                scenario
                    .proxy
                    .respond_with(scenario.first, 200, &[media_type], &body);
                scenario.assert_retry(expected, &body);
            }
        }
    }
}

#[test]
fn a_stream_without_its_result_is_refused() {
    for (is_cut, expected) in [(true, "424 failed"), (false, "409 response-not-kept")] {
        for mut scenario in first_calls() {
            scenario
                .proxy
                .response_head(scenario.first, 200, &[STREAM], MORE_FOLLOWS);
            scenario
                .proxy
                .response_body(scenario.first, PRELUDE, !is_cut);
            if is_cut {
                scenario.proxy.disconnect(scenario.first);
            }
            assert_eq!(ask(&mut scenario, &call("2", "")), (expected.to_owned(), 1));
        }
    }
}

#[test]
fn a_refusal_has_the_id_of_its_request_and_advises_no_new_key() {
    // With its quotes, this id is one byte over the limit of 1,024.
    let long = format!("\"{}\"", "a".repeat(1023));
    for mut scenario in first_calls() {
        for (request, id, code) in [
            (call("2", ""), json!(2), 409),
            (call(r#""a\"b""#, r#","amount":2"#), json!("a\"b"), 422),
            // The filter refuses a request without a caller before it reads the id.
            (call("2", "").without("x-account-id"), Value::Null, 400),
            // These ids are too long, neither string nor number, and invalid JSON.
            (call(&long, ""), Value::Null, 400),
            (call("{}", ""), Value::Null, 400),
            (call("01", ""), Value::Null, 400),
        ] {
            let refused = send(&mut scenario, &request);
            let body: Value =
                serde_json::from_slice(&scenario.proxy.received[&refused].body).unwrap();
            assert_eq!(
                (&body["id"], &body["error"]["code"]),
                (&id, &json!(code)),
                "{body}"
            );
            assert!(!body.to_string().contains("new key"), "{body}");
        }

        assert_eq!(scenario.proxy.executions.len(), 1);
    }
}

#[test]
fn a_record_of_an_earlier_fingerprint_spec_is_replayed() {
    // Release 0.3.0 had these two fingerprints, which the recipe lists under `previous`.
    for authority in [json!(true), json!("host")] {
        let fingerprint =
            json!({"authority": authority, "body": {"as": "value", "exclude": ["/params/_meta"]}});
        let memory = Memory::default();
        let mut earlier = Proxy::new(
            &memory,
            &configuration(&json!({}), &json!({"fingerprint": fingerprint})),
        );
        let first = earlier.send(&call("1", ""));
        earlier.respond_with(first, 200, &[JSON], RESULT);

        let mut proxy = Proxy::new(&memory, &configuration(&json!({}), &recipe()));
        let retry = proxy.send(&call("1", ""));
        assert_eq!(
            (proxy.outcome(retry), proxy.executions.len()),
            (format!("replayed 200 {RESULT}"), 0)
        );
    }
}

#[test]
fn a_detached_rule_delivers_a_question_and_replays_under_the_new_id() {
    let mut rule = recipe();
    // A detached rule can't have this setting.
    rule.as_object_mut().unwrap().remove("event_streams");
    let mut proxy = Proxy::new(
        &Memory::default(),
        &Kind::Listener.configuration(&json!({}), &rule),
    );

    // The question releases the key, so the second round runs too.
    for answer in [QUESTION, RESULT] {
        let round = proxy.send(&call("1", ""));
        proxy.finish_execution("200", answer);
        assert_eq!(proxy.outcome(round), format!("200 {answer}"));
    }

    let retry = proxy.send(&call("2", ""));
    assert_eq!(
        (proxy.outcome(retry), proxy.runs()),
        (format!("replayed 200 {}", result_for("2")), 2)
    );
}

#[test]
fn a_truncated_response_is_neither_replayed_nor_run_again() {
    let stream = format!("data: {RESULT}\n\n");
    for (media_type, whole) in [(JSON, RESULT), (STREAM, stream.as_str())] {
        for length in 0..whole.len() {
            // The embedded store is enough here.
            let [mut scenario, _] = first_calls();
            scenario
                .proxy
                .respond_with(scenario.first, 200, &[media_type], &whole[..length]);
            assert_eq!(
                ask(&mut scenario, &call("2", "")),
                ("409 response-not-kept".to_owned(), 1),
                "{length}"
            );
        }
    }
}
