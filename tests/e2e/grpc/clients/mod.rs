//! grpcio and grpc-js call a grpcio service through the filter, with their own policies, deadlines
//! and cancellation.
//!
//! A call's path begins with the name of its rule: `inline`, `detached`, `field` (the key is field
//! 2 of the message), or `open-…` (with the short default of `grpc_end_timeout`). `asking(…)` tells
//! the service to `hold` the call until `GrpcTestbed::release`, to `raise` an exception, to
//! `decline` the payment, or to `gzip` its answer. The service sends the header `x-head` and the
//! trailers `x-tail` (twice) and `x-tail-bin`.

mod driver;
mod grpc_testbed;

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::{all_at_once, eventually, files};

use self::driver::{Call, Driver, Library, Outcome, message};
use self::grpc_testbed::GrpcTestbed;

/// The scenarios share one Envoy and one service. Each library runs all of them at each listener.
#[tokio::test(flavor = "multi_thread")]
async fn real_clients_get_the_answer_of_one_execution() {
    let testbed = GrpcTestbed::start().await;
    let libraries = [Library::Grpcio, Library::GrpcJs];
    let pairs = libraries
        .into_iter()
        .flat_map(|library| testbed.listeners().map(|listener| (library, listener)));

    all_at_once(pairs.map(async |(library, (store, address))| {
        let mut user = User {
            testbed: &testbed,
            driver: Driver::start(library).await,
            library,
            store,
            address,
        };
        for rule in ["inline", "detached"] {
            user.gets_replays(rule).await;
            user.gets_the_replay_of_an_error(rule).await;
            user.cannot_stream(rule).await;
            user.reads_refusals(rule).await;
            if library == Library::GrpcJs {
                user.hedges(rule).await;
            }
        }

        user.retries_after_its_deadline(retry_policy()).await;
        user.retries_after_its_deadline(policy_that_needs_the_pushback())
            .await;
        user.retries_after_cancelling().await;
        user.has_the_key_in_a_field().await;
    }))
    .await;

    testbed.envoy.assert_sound().await;
}

/// One library at one listener.
struct User<'a> {
    testbed: &'a GrpcTestbed,
    driver: Driver,
    library: Library,
    store: &'static str,
    address: SocketAddr,
}

/// The service config that the manual shows, for every method.
fn retry_policy() -> Value {
    let page = files::read("docs/guides/grpc.md");
    let mut blocks = page
        .split("```")
        .filter_map(|block| block.strip_prefix("json\n"));
    let mut config: Value = blocks
        .find(|block| block.contains("retryPolicy"))
        .unwrap()
        .parse()
        .unwrap();
    config["methodConfig"][0]["name"] = json!([{}]);
    config
}

/// A policy whose own backoff would outlast the call's deadline. It retries in time only if the
/// client obeys the refusal's pushback, which is gRPC's `Retry-After`.
fn policy_that_needs_the_pushback() -> Value {
    let mut config = retry_policy();
    for backoff in ["initialBackoff", "maxBackoff"] {
        config["methodConfig"][0]["retryPolicy"][backoff] = json!("36000s");
    }
    config
}

impl User<'_> {
    fn new_call(&self, rule: &str, method: &str) -> Call {
        Call::new(self.address, format!("/{rule}.Payments/{method}"))
    }

    /// Names the case for the message of a failed assertion.
    fn about(&self, call: &Call) -> String {
        format!(
            "{:?}, {}, {} {:?}",
            self.library,
            self.store,
            call.path,
            call.metadata.get("x-service")
        )
    }

    async fn assert_executions(&self, call: &Call, expected: usize) {
        assert_eq!(
            self.testbed.executions(call).await,
            expected,
            "{}",
            self.about(call)
        );
    }

    /// Asserts that the call ends with this gRPC status, and that the filter names this problem.
    async fn assert_refused(&mut self, call: &Call, code: &str, problem: &str) {
        let outcome = self.decided(call).await;
        let about = format!("{}: {outcome:?}", self.about(call));
        assert_eq!(
            (
                outcome.code.as_str(),
                outcome.metadata("x-idempotency-refusal")
            ),
            (code, Some(problem)),
            "{about}"
        );
        assert!(
            !outcome.text.is_empty() && outcome.messages.is_empty(),
            "{about}"
        );
        // The check of `reason` applies to grpcio only.
        assert!(
            self.library != Library::Grpcio || outcome.reason.as_deref() == Some(problem),
            "{about}"
        );
    }

    /// Repeats the call until it is no longer refused as in flight.
    async fn decided(&mut self, call: &Call) -> Outcome {
        testkit::poll_until(
            testkit::PATIENCE,
            "an answer other than in-flight",
            async || {
                let outcome = self.driver.call(call).await;
                (outcome.metadata("x-idempotency-refusal") != Some("in-flight")).then_some(outcome)
            },
        )
        .await
    }

    /// Asserts that an immediate retry gets everything that `first` has, and that the service ran
    /// once.
    async fn assert_replayed(&mut self, call: &Call, first: &Outcome) {
        let retry = self.driver.call(call).await;
        let about = format!("{}: {first:?}, then {retry:?}", self.about(call));
        assert!(retry.is_replay(), "{about}");
        assert_eq!(
            (&retry.code, &retry.text, &retry.messages),
            (&first.code, &first.text, &first.messages),
            "{about}"
        );

        for name in ["x-head", "grpc-status-details-bin"] {
            assert_eq!(retry.metadata(name), first.metadata(name), "{about}");
        }
        for outcome in [first, &retry] {
            let trailers =
                ["x-tail", "x-tail-bin"].map(|name| outcome.trailers.get(name).map(String::as_str));
            // The driver joins the two `x-tail` values, and shows the binary trailer in hex.
            assert_eq!(trailers, [Some("1, 2"), Some("00ff")], "{about}");
        }

        assert_eq!(retry.reason, first.reason, "{about}");
        self.assert_executions(call, 1).await;
    }

    /// A unary call, a compressed one and a server stream are each replayed.
    async fn gets_replays(&mut self, rule: &str) {
        let compressed = Call {
            gzip: true,
            ..self.new_call(rule, "Create").asking("gzip")
        };

        // Each call comes with the number of messages in its answer.
        for (call, messages) in [
            (self.new_call(rule, "Create"), 1),
            (compressed, 1),
            (self.new_call(rule, "Watch"), 3),
        ] {
            let first = self.driver.call(&call).await;
            let seen = (
                first.code.as_str(),
                first.messages.len(),
                first.metadata("x-head"),
                first.is_replay(),
            );
            assert_eq!(
                seen,
                ("OK", messages, Some("h"), false),
                "{}: {first:?}",
                self.about(&call)
            );
            self.assert_replayed(&call, &first).await;
        }
    }

    /// An error is replayed with its text and its details.
    async fn gets_the_replay_of_an_error(&mut self, rule: &str) {
        let call = self.new_call(rule, "Create").asking("decline");
        let first = self.driver.call(&call).await;
        assert_eq!(
            (first.code.as_str(), first.text.as_str()),
            ("FAILED_PRECONDITION", "no fünds: 100%")
        );
        assert!(
            first
                .metadata("grpc-status-details-bin")
                .is_some_and(|details| details.contains(&hex::encode("NO_FUNDS")))
        );
        self.assert_replayed(&call, &first).await;
    }

    /// A client stream and a bidirectional one are refused, and never reach the service.
    async fn cannot_stream(&mut self, rule: &str) {
        let upload = Call {
            messages: vec![message(&[(1, "part")]); 2],
            ..self.new_call(rule, "Upload")
        };
        for call in [upload, self.new_call(&format!("open-{rule}"), "Chat")] {
            self.assert_refused(&call, "UNIMPLEMENTED", "grpc-not-protected")
                .await;
            self.assert_executions(&call, 0).await;
        }
    }

    /// The library shows the refusals of a missing key, a failed record and another message.
    async fn reads_refusals(&mut self, rule: &str) {
        let mut keyless = self.new_call(rule, "Create");
        keyless.metadata.remove("idempotency-key");
        self.assert_refused(&keyless, "INVALID_ARGUMENT", "missing-key")
            .await;
        self.assert_executions(&keyless, 0).await;

        // An exception in the service leaves the outcome unknown.
        let call = self.new_call(rule, "Create").asking("raise");
        assert_eq!(
            self.driver.call(&call).await.code,
            "UNKNOWN",
            "{}",
            self.about(&call)
        );
        self.assert_refused(&call, "FAILED_PRECONDITION", "failed")
            .await;

        let other = Call {
            messages: vec![message(&[(1, "amount=2")])],
            ..call.clone()
        };
        self.assert_refused(&other, "INVALID_ARGUMENT", "mismatch")
            .await;
        self.assert_executions(&call, 1).await;
    }

    /// Waits until an attempt of the call has been refused as in flight, and then lets the service
    /// answer. Returns the outcome that the client reports.
    async fn finish_after_a_conflict(&mut self, call: &Call) -> Outcome {
        eventually("an attempt that finds the call in flight", async || {
            self.testbed.conflicts(call) > 0
        })
        .await;
        self.testbed.release(call).await;
        self.driver.finish().await
    }

    /// Asserts that `outcome` is a success with one message, and that a retry replays it.
    async fn assert_answered_once(&mut self, call: &Call, outcome: &Outcome) {
        assert_eq!(
            (outcome.code.as_str(), outcome.messages.len()),
            ("OK", 1),
            "{}: {outcome:?}",
            self.about(call)
        );
        self.assert_replayed(call, outcome).await;
    }

    /// A hedging client sends further attempts while the service holds the first. Only that one
    /// runs.
    async fn hedges(&mut self, rule: &str) {
        let policy = json!({"maxAttempts": 3, "hedgingDelay": "0.05s", "nonFatalStatusCodes": ["UNAVAILABLE"]});
        let call = self.new_call(rule, "Create").asking("hold");
        let config = json!({"methodConfig": [{"name": [{}], "hedgingPolicy": policy}]});
        self.driver
            .begin(&Call {
                config,
                ..call.clone()
            })
            .await;
        let first = self.finish_after_a_conflict(&call).await;
        self.assert_answered_once(&call, &first).await;
    }

    /// Returns a call that the service holds, and whose deadline has expired.
    async fn expired_call(&mut self) -> Call {
        // On a busy machine, a short deadline can expire before the call has reached the service.
        for deadline_ms in [300, 1500, 7500, 30_000] {
            let call = self.new_call("detached", "Create").asking("hold");
            let outcome = self
                .driver
                .call(&Call {
                    deadline_ms,
                    ..call.clone()
                })
                .await;
            assert_eq!(
                outcome.code,
                "DEADLINE_EXCEEDED",
                "{}: {outcome:?}",
                self.about(&call)
            );
            if self.testbed.executions(&call).await == 1 {
                return call;
            }
            self.testbed.release(&call).await;
        }
        panic!("no call reached the service");
    }

    /// A call outlives its deadline. The retry policy in `config` then gets the replay by itself.
    async fn retries_after_its_deadline(&mut self, config: Value) {
        // On a busy machine, the policy's attempts can run out before the service has answered.
        for _ in 0..10 {
            let call = self.expired_call().await;
            self.driver
                .begin(&Call {
                    config: config.clone(),
                    ..call.clone()
                })
                .await;
            let answer = self.finish_after_a_conflict(&call).await;
            if answer.metadata("x-idempotency-refusal") != Some("in-flight") {
                assert!(answer.is_replay(), "{}: {answer:?}", self.about(&call));
                return self.assert_answered_once(&call, &answer).await;
            }
            self.assert_executions(&call, 1).await;
        }
        panic!(
            "{:?}, {}: the policy never got the replay",
            self.library, self.store
        );
    }

    /// Returns a call that the service holds, and that its client has cancelled.
    async fn cancelled_call(&mut self, rule: &str) -> Call {
        let call = self.new_call(rule, "Create").asking("hold");
        self.driver.begin(&call).await;
        eventually("the execution", async || {
            self.testbed.executions(&call).await == 1
        })
        .await;
        self.driver.cancel().await;
        call
    }

    async fn retries_after_cancelling(&mut self) {
        // An inline execution ends with its client, so its outcome is unknown.
        let inline = self.cancelled_call("inline").await;
        self.assert_refused(&inline, "FAILED_PRECONDITION", "failed")
            .await;
        self.testbed.release(&inline).await;
        self.assert_executions(&inline, 1).await;

        // A detached one goes on. A retry finds it in flight, and later gets its answer.
        let detached = self.cancelled_call("detached").await;
        assert_eq!(
            self.driver.call(&detached).await.code,
            "UNAVAILABLE",
            "{}",
            self.about(&detached)
        );
        self.testbed.release(&detached).await;
        let answer = self.decided(&detached).await;
        assert_eq!(answer.code, "OK", "{}: {answer:?}", self.about(&detached));
        self.assert_replayed(&detached, &answer).await;
    }

    /// Under the rule `field`, a call without field 2 has no key, and one with it is replayed.
    async fn has_the_key_in_a_field(&mut self) {
        for gzip in [false, true] {
            let mut call = Call {
                gzip,
                ..self.new_call("field", "Create")
            };
            let key = call.metadata.remove("idempotency-key").unwrap();
            self.assert_refused(&call, "INVALID_ARGUMENT", "missing-key")
                .await;

            call.messages = vec![message(&[(1, &"amount=1 ".repeat(12)), (2, &key)])];
            let first = self.driver.call(&call).await;
            assert_eq!(first.code, "OK", "{}: {first:?}", self.about(&call));
            self.assert_replayed(&call, &first).await;
        }
    }
}
