//! Runs the programs of `examples/clients/` against a real Envoy and against an upstream that
//! imitates every refusal, and checks the execution counts.
//!
//! The examples run unmodified. Go and Java run only if `GO_PATH` and
//! `JAVAC_PATH` are set, as `make clients` does.
//!
//! A client retries an intent (one operation with one key) until the service answers, the request
//! is rejected without running, or its outcome is unsettled because it may have run. Each language
//! has a small driver in this folder, which takes intents and prints their outcomes.

mod sdks;
#[path = "../../../examples/clients/send.rs"]
mod send;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::process::Command;

use send::Failure;
use testkit::*;

fn example(file: &str) -> String {
    testkit::files::read(format!("examples/clients/{file}"))
}

/// An operation that a client retries until it settles or times out.
#[derive(Clone)]
struct Intent {
    to: SocketAddr,
    path: String,
    key: String,
    body: &'static str,
    /// The value of `x-account-id`, which names the caller.
    account: Option<&'static str>,
    /// How long one try may take.
    timeout: Duration,
    /// How long the client keeps retrying.
    patience: Duration,
    /// Whether an earlier process of the client may have sent it already.
    resent: bool,
}

impl Intent {
    fn new(to: SocketAddr, path: impl Into<String>) -> Intent {
        Intent {
            to,
            path: path.into(),
            key: unique_key(),
            body: "amount=1",
            account: Some("alice"),
            timeout: PATIENCE,
            patience: Duration::from_secs(60),
            resent: false,
        }
    }

    fn to_json(&self) -> Value {
        let headers = self.account.map(|account| json!({"x-account-id": account}));
        json!({
            "url": format!("http://{}{}", self.to, self.path),
            "key": self.key,
            "body": self.body,
            "headers": headers.unwrap_or_else(|| json!({})),
            "timeout_ms": self.timeout.as_millis() as u64,
            "patience_ms": self.patience.as_millis() as u64,
            "resent": self.resent,
        })
    }

    /// Serializes for languages without built-in JSON.
    fn to_words(&self) -> [String; 7] {
        [
            format!("http://{}{}", self.to, self.path),
            self.key.clone(),
            self.body.to_owned(),
            self.account.unwrap_or_default().to_owned(),
            self.patience.as_millis().to_string(),
            self.timeout.as_millis().to_string(),
            u8::from(self.resent).to_string(),
        ]
    }
}

/// Parses the tab-separated result of a language without JSON.
fn from_words(line: &str) -> Value {
    let fields: Vec<&str> = line.split('\t').collect();
    match fields[..] {
        ["answer", status, replayed, content] => {
            json!({"answer": status.parse::<u16>().unwrap(), "replayed": replayed == "true", "content": content})
        }
        [outcome, why] => json!({outcome: why}),
        _ => panic!("{line:?}"),
    }
}

/// A language of the guide, ready to run.
#[derive(Clone)]
enum Language {
    /// The name, and the command without its last argument.
    Program(&'static str, PathBuf, Vec<PathBuf>),
    /// Like `Program`, but with plain fields instead of JSON.
    Words(&'static str, PathBuf, Vec<PathBuf>),
    Rust,
}

impl Language {
    fn name(&self) -> &'static str {
        match self {
            Language::Program(name, ..) | Language::Words(name, ..) => name,
            Language::Rust => "Rust",
        }
    }

    async fn send(&self, intent: &Intent) -> Value {
        self.send_all(std::slice::from_ref(intent))
            .await
            .pop()
            .unwrap()
    }

    /// Sends the intents concurrently. Each result is `{"answer": status, "content": …, "replayed":
    /// …}`, `{"rejected": why}` or `{"unsettled": why}`.
    async fn send_all(&self, intents: &[Intent]) -> Vec<Value> {
        match self {
            Language::Program(name, program, arguments) => {
                let intents = Value::Array(intents.iter().map(Intent::to_json).collect());
                let printed = run(name, program, arguments, &[intents.to_string()]).await;
                serde_json::from_str(&printed).unwrap_or_else(|e| panic!("{name}: {e}: {printed}"))
            }
            Language::Words(name, program, arguments) => {
                let words: Vec<String> = intents.iter().flat_map(Intent::to_words).collect();
                run(name, program, arguments, &words)
                    .await
                    .lines()
                    .map(from_words)
                    .collect()
            }
            Language::Rust => {
                all_at_once(intents.iter().map(async |intent| {
                    let intent = intent.clone();
                    tokio::task::spawn_blocking(move || send_by_rust(&intent))
                        .await
                        .unwrap()
                }))
                .await
            }
        }
    }
}

/// Runs a driver, and returns what it prints.
async fn run(name: &str, program: &Path, arguments: &[PathBuf], intents: &[String]) -> String {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .args(intents)
        .env("NO_PROXY", "*")
        .kill_on_drop(true);
    let output = command
        .output()
        .await
        .unwrap_or_else(|error| panic!("{program:?}: {error}: install it"));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

/// The driver for Rust, which calls the example in this process.
fn send_by_rust(intent: &Intent) -> Value {
    let mut request = Request::post(&intent.path)
        .key(&intent.key)
        .body(intent.body)
        .without("x-account-id");
    request = request.authority(&intent.to.to_string());
    if let Some(account) = intent.account {
        request = request.account(account);
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let post = || -> Result<http::Response<String>, String> {
        runtime.block_on(async {
            let answer = send_once(intent.to, Protocol::Http1, &request);
            let answer = tokio::time::timeout(intent.timeout, answer)
                .await
                .map_err(|late| late.to_string())?;
            let answer = answer.map_err(|error| format!("{error:?}"))?;
            let mut response = http::Response::builder().status(answer.status);
            for (name, value) in &answer.headers {
                response = response.header(name.as_slice(), value.as_slice());
            }
            response
                .body(answer.text())
                .map_err(|error| error.to_string())
        })
    };

    match send::send(intent.patience, intent.resent, post) {
        Ok(answer) => json!({
            "answer": answer.status().as_u16(),
            "replayed": answer.headers().get("idempotent-replayed").is_some_and(|value| value == "true"),
            "content": answer.into_body(),
        }),
        Err(Failure::Rejected(why)) => json!({"rejected": why}),
        Err(Failure::Unsettled(why)) => json!({"unsettled": why}),
    }
}

/// Writes the examples and their drivers into `folder`, compiles those that need it, and returns
/// the languages.
fn languages(folder: &Path) -> Vec<Language> {
    let compile = |program: &Path, arguments: &[&str]| {
        process::run(
            std::process::Command::new(program)
                .args(arguments)
                .current_dir(folder),
        )
    };
    let place = |name: &str, text: &str| {
        let path = folder.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    };

    place("intent.sh", &example("intent.sh"));
    place("intent.py", &example("intent.py"));
    place("intent.mjs", &example("intent.mjs"));
    let curl = place("driver.sh", include_str!("driver.sh"));
    let python = place("driver.py", include_str!("driver.py"));
    let node = place("driver.mjs", include_str!("driver.mjs"));

    process::run(std::process::Command::new("curl").arg("--version"));
    let mut languages = vec![
        Language::Words("curl", "bash".into(), vec![curl]),
        Language::Program("Python", "python3".into(), vec!["-B".into(), python]),
        Language::Program("JavaScript", "node".into(), vec![node]),
        Language::Rust,
    ];

    if let Some(go) = std::env::var_os("GO_PATH") {
        place("go.mod", "module guide\n\ngo 1.21\n");
        place("intent/intent.go", &example("intent.go"));
        place("main.go", include_str!("driver.go"));
        let binary = folder.join("guide");
        let go = |program: &str| Path::new(&go).with_file_name(program);
        compile(&go("go"), &["vet", "./..."]);
        assert_eq!(
            compile(&go("gofmt"), &["-l", "."]),
            "",
            "gofmt would change these"
        );
        compile(&go("go"), &["build", "-o", binary.to_str().unwrap(), "."]);
        languages.push(Language::Program("Go", binary, vec![]));
    }

    if let Some(javac) = std::env::var_os("JAVAC_PATH") {
        place("Intent.java", &example("Intent.java"));
        place("Driver.java", include_str!("Driver.java"));
        let lints = [
            "--release",
            "17",
            "-Xlint:all,-serial",
            "-Werror",
            "Intent.java",
            "Driver.java",
        ];
        compile(Path::new(&javac), &lints);
        let java = Path::new(&javac).with_file_name("java");
        languages.push(Language::Words(
            "Java",
            java,
            vec!["-cp".into(), folder.to_owned(), "Driver".into()],
        ));
    }

    languages
}

/// Starts the filter in front of the service. It covers `/inline` and `/detached`, and keeps
/// responses of up to 64 bytes.
async fn payments(service: &FakeService) -> Envoy {
    let detached = json!({"execution": "detached", "execute_timeout": "30s"});
    let plugin = json!({
        "store": {"shared_data": {}},
        "execute_cluster": "idempotency-execute",
        "defaults": {"max_response_body_bytes": 64},
        "rules": [rule_for("detached", detached), rule_for("inline", json!({}))],
    });
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr());
    with_execution(builder, &default_routes()).start().await
}

/// The status of the answer, or 0 without one, and whether it is a replay.
fn answered(outcome: &Value) -> (u64, bool) {
    (
        outcome["answer"].as_u64().unwrap_or_default(),
        outcome["replayed"] == true,
    )
}

/// What [`answered`] gives for the service's own 201, and for its replay.
const FIRST_ANSWER: (u64, bool) = (201, false);
const REPLAY: (u64, bool) = (201, true);

fn created() -> Reply {
    Reply::status(201).chunk("paid")
}

/// Lets the service hold the requests below `path` until the barrier is open.
fn hold(service: &FakeService, path: &str) -> Barrier {
    let barrier = Barrier::new();
    service.on(path, Behaviour::Barrier(barrier.clone(), created()));
    barrier
}

/// Waits until Envoy has answered a try of this intent with this status.
async fn wait_for_refusal(envoy: &Envoy, intent: &Intent, status: u16) {
    let start = format!("{status} ");
    let is_refusal = |line: &str| line.starts_with(&start) && line.ends_with(&intent.path);
    envoy.wait_access_log(is_refusal, PATIENCE).await;
}

/// The service's replies for [`tells_the_outcomes_apart`].
fn script_each_outcome(service: &FakeService) {
    let fails_once = |status| Behaviour::Sequence(vec![Reply::status(status), created()]);
    service.respond("/inline/plain", created());
    service.on("/inline/busy", fails_once(503));
    service.on("/inline/broken", fails_once(500));
    service.respond("/inline/large", Reply::status(201).chunk(vec![b'x'; 100]));
}

/// A client tells an answer, a rejection and an unsettled outcome apart.
async fn tells_the_outcomes_apart(language: &Language, envoy: &Envoy, service: &FakeService) {
    let at = |path: &str| Intent::new(envoy.addr(), path);
    let runs = |intent: &Intent| service.executions_of(&intent.key);
    let name = language.name();
    let plain = at("/inline/plain");
    let busy = at("/inline/busy");
    let broken = at("/inline/broken");
    let large = at("/inline/large");
    // The rule's scope needs an account, and this intent has none.
    let nobody = Intent {
        account: None,
        ..at("/inline/plain")
    };

    let intents = [&plain, &busy, &broken, &large, &nobody].map(Intent::clone);
    let outcomes = language.send_all(&intents).await;
    let [of_plain, of_busy, of_broken, of_large, of_nobody] = outcomes.as_slice() else {
        panic!("{name}: {outcomes:?}")
    };
    assert_eq!(answered(of_plain), FIRST_ANSWER, "{name}");
    // The service's 503 releases the key, so the retry runs. After its 500 the key stays failed.
    assert_eq!(
        (answered(of_busy), runs(&busy)),
        (FIRST_ANSWER, 2),
        "{name}"
    );
    assert_eq!(
        (of_broken, runs(&broken)),
        (&json!({"unsettled": "failed"}), 1),
        "{name}"
    );
    assert_eq!(answered(of_large), FIRST_ANSWER, "{name}");
    assert_eq!(
        (of_nobody, runs(&nobody)),
        (&json!({"rejected": "invalid-scope"}), 0),
        "{name}"
    );

    resends_run_nothing(language, service, &plain, &large).await;
}

/// Sends the keys of two finished intents again, as after a crash of the client. The response of
/// `large` was too large to keep.
async fn resends_run_nothing(
    language: &Language,
    service: &FakeService,
    plain: &Intent,
    large: &Intent,
) {
    let runs = |intent: &Intent| service.executions_of(&intent.key);
    let name = language.name();
    let again = Intent {
        resent: true,
        ..plain.clone()
    };
    let other = Intent {
        body: "amount=2",
        ..plain.clone()
    };
    let unsure = Intent {
        resent: true,
        ..other.clone()
    };

    let outcomes = language
        .send_all(&[again, other, unsure, large.clone()])
        .await;
    let [of_again, of_other, of_unsure, of_large] = outcomes.as_slice() else {
        panic!("{name}: {outcomes:?}")
    };
    assert_eq!(
        (answered(of_again), &of_again["content"]),
        (REPLAY, &json!("paid")),
        "{name}"
    );
    // A mismatch is a rejection. After a resend it is unsettled, since an earlier process of the
    // client may have run the operation with the other body.
    assert_eq!(*of_other, json!({"rejected": "mismatch"}), "{name}");
    assert_eq!(*of_unsure, json!({"unsettled": "mismatch"}), "{name}");
    assert_eq!(
        *of_large,
        json!({"unsettled": "response-not-kept"}),
        "{name}"
    );
    assert_eq!((runs(plain), runs(large)), (1, 1), "{name}");
}

/// The service answers 403 to an expired token, and would accept the next one. The client reports
/// the replay, and leaves it to its caller to start a new intent.
async fn needs_a_new_key_after_a_replayed_403(
    language: &Language,
    envoy: &Envoy,
    service: &FakeService,
) {
    let name = language.name();
    let path = format!("/inline/forbidden/{name}");
    service.respond(&path, Reply::status(403));
    let intent = Intent::new(envoy.addr(), &path);
    assert_eq!(
        answered(&language.send(&intent).await),
        (403, false),
        "{name}"
    );

    service.respond(&path, created());
    assert_eq!(
        answered(&language.send(&intent).await),
        (403, true),
        "{name}"
    );
    assert_eq!(service.executions_of(&intent.key), 1, "{name}");

    let with_new_key = Intent::new(envoy.addr(), &path);
    assert_eq!(
        answered(&language.send(&with_new_key).await),
        FIRST_ANSWER,
        "{name}"
    );
}

/// A client that is refused as in flight comes back, and gets the replay.
async fn waits_for_a_running_request(language: &Language, envoy: &Envoy, service: &FakeService) {
    let name = language.name();
    let intent = Intent::new(envoy.addr(), format!("/inline/held/{name}"));
    let barrier = hold(service, &intent.path);

    // The first request is another process's, and still runs.
    let request = Request::post(&intent.path)
        .authority(&intent.to.to_string())
        .key(&intent.key)
        .body(intent.body);
    let running = tokio::spawn(burst(intent.to, Protocol::Http1, vec![request]));
    service.wait_executions_of(&intent.key, 1, PATIENCE).await;

    let (outcome, ()) = tokio::join!(language.send(&intent), async {
        wait_for_refusal(envoy, &intent, 409).await;
        barrier.open();
    });
    assert_eq!(answered(&outcome), REPLAY, "{name}");
    let first = running.await.unwrap().pop().unwrap().unwrap();
    assert_eq!(first.status, 201, "{name}");
    assert_eq!(service.executions_of(&intent.key), 1, "{name}");
}

/// The first try times out while the service works, which goes on until a retry has got
/// `retry_status`. Asserts that the intent runs once, and returns its outcome.
async fn times_out(
    language: &Language,
    envoy: &Envoy,
    service: &FakeService,
    prefix: &str,
    retry_status: u16,
) -> Value {
    let name = language.name();
    let path = format!("{prefix}/{name}");
    let barrier = hold(service, &path);
    // The first try must reach the service before it times out, although all the programs start at
    // once.
    let intent = Intent {
        timeout: Duration::from_secs(4),
        ..Intent::new(envoy.addr(), &path)
    };

    let (outcome, ()) = tokio::join!(language.send(&intent), async {
        wait_for_refusal(envoy, &intent, retry_status).await;
        barrier.open();
    });

    assert_eq!(service.executions_of(&intent.key), 1, "{name} {path}");
    outcome
}

/// A client that never gets an answer stops when its patience ends. It calls the service itself,
/// which holds every request to `/stuck`.
async fn gives_up(language: &Language, service: &FakeService) {
    let name = language.name();
    let intent = Intent {
        // This exceeds the time a busy machine needs to send a request.
        timeout: Duration::from_secs(1),
        patience: Duration::from_secs(6),
        ..Intent::new(service.addr(), "/stuck")
    };

    let begin = Instant::now();
    assert_eq!(
        language.send(&intent).await,
        json!({"unsettled": "no answer"}),
        "{name}"
    );
    // Without the filter, every try runs.
    assert!(
        service.executions_of(&intent.key) >= 2,
        "{name}: gave up at once"
    );
    assert!(begin.elapsed() < PATIENCE, "{name}: did not give up");
}

/// All languages run all scenarios at once, through one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn the_guides_clients_run_an_intent_at_most_once() {
    let folder = tempfile::tempdir().unwrap();
    let service = FakeService::start().await;
    script_each_outcome(&service);
    let stuck = hold(&service, "/stuck");

    let envoy = payments(&service).await;
    let languages = languages(folder.path());

    all_at_once(languages.iter().map(async |language| {
        let (inline, detached, ..) = tokio::join!(
            times_out(language, &envoy, &service, "/inline/slow", 424),
            times_out(language, &envoy, &service, "/detached/slow", 409),
            waits_for_a_running_request(language, &envoy, &service),
            needs_a_new_key_after_a_replayed_403(language, &envoy, &service),
            gives_up(language, &service),
            tells_the_outcomes_apart(language, &envoy, &service),
        );

        // An inline execution ends with its client. A detached one goes on, and is replayed.
        let name = language.name();
        assert_eq!(inline, json!({"unsettled": "failed"}), "{name}");
        assert_eq!(answered(&detached), REPLAY, "{name}");
    }))
    .await;
    stuck.open();
}

/// Statuses without a refusal header that the clients retry, and those that they return.
const AGAIN: [u16; 8] = [408, 425, 429, 500, 502, 503, 504, 599];
const FINAL: [u16; 11] = [200, 204, 303, 400, 401, 403, 404, 407, 409, 422, 424];
/// Statuses that come with the mark of an unknown outcome, which no client may return as an answer.
const MARKED: [u16; 4] = [200, 403, 409, 503];

/// What the reference tells a client to do about a refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Advice {
    /// Retry with the same key.
    Again,
    /// Report that nothing ran.
    Reject,
    /// Report an unsettled outcome.
    Reconcile,
}

/// The kind, the status and the advice of each refusal in the reference.
fn refusals() -> Vec<(String, u16, Advice)> {
    let page = testkit::files::read("docs/reference/errors.md");
    let rows = page
        .lines()
        .filter(|line| line.starts_with("| [`"))
        .map(|row| {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let [_, link, status, _grpc_status, should_retry, ..] = cells[..] else {
                panic!("{row}")
            };
            // The link's text is the kind, in backticks.
            let kind = link.split('`').nth(1).unwrap();
            let advice = match (kind, should_retry) {
                (_, "`true`") => Advice::Again,
                ("failed" | "abandoned" | "response-not-kept", _) => Advice::Reconcile,
                _ => Advice::Reject,
            };
            (kind.to_owned(), status.parse().unwrap(), advice)
        });
    rows.collect()
}

/// What a client must make of the service's replies below one path.
struct Case {
    /// The language's name is appended to it.
    prefix: String,
    resent: bool,
    outcome: Value,
    tries: usize,
}

impl Case {
    fn without_retry(prefix: String, outcome: Value) -> Case {
        Case {
            prefix,
            resent: false,
            outcome,
            tries: 1,
        }
    }

    fn after_one_retry(prefix: String, outcome: Value) -> Case {
        Case {
            tries: 2,
            ..Case::without_retry(prefix, outcome)
        }
    }
}

fn empty_answer(status: u16) -> Value {
    json!({"answer": status, "content": "", "replayed": false})
}

/// Imitates one of the filter's refusals.
fn refusal_reply(status: u16, kind: &str) -> Reply {
    Reply::status(status).header("x-idempotency-refusal", kind)
}

/// A client follows the reference's advice for each refusal. One that it doesn't know is unsettled.
fn refusal_cases(service: &FakeService) -> Vec<Case> {
    let table = refusals();
    assert_eq!(table.len(), 18, "the rows of the reference");

    let mut cases = Vec::new();
    for (kind, status, advice) in table {
        let prefix = format!("/{kind}/");
        let replies = vec![refusal_reply(status, &kind), Reply::status(201)];
        service.on(&prefix, Behaviour::Sequence(replies));
        cases.push(match advice {
            Advice::Again => Case::after_one_retry(prefix, empty_answer(201)),
            Advice::Reject => Case::without_retry(prefix, json!({"rejected": kind})),
            Advice::Reconcile => Case::without_retry(prefix, json!({"unsettled": kind})),
        });
    }

    service.respond("/unknown/", refusal_reply(400, "of-tomorrow"));
    let unsettled = json!({"unsettled": "of-tomorrow"});
    cases.push(Case::without_retry("/unknown/".to_owned(), unsettled));
    cases
}

/// What a client makes of responses that are no refusals.
fn status_cases(service: &FakeService) -> Vec<Case> {
    // A first try gets the status in its path, and a retry 201. No client may follow the
    // `location`.
    for status in AGAIN.into_iter().chain(FINAL) {
        let first = Reply::status(status).header("location", "/200/");
        service.on(
            &format!("/{status}/"),
            Behaviour::Sequence(vec![first, Reply::status(201)]),
        );
    }

    let mut cases = Vec::new();
    for status in AGAIN {
        cases.push(Case::after_one_retry(
            format!("/{status}/"),
            empty_answer(201),
        ));
    }
    for status in MARKED {
        let prefix = format!("/marked/{status}/");
        let marked = Reply::status(status).header("idempotent-outcome", "unknown");
        service.on(
            &prefix,
            Behaviour::Sequence(vec![marked, refusal_reply(424, "failed")]),
        );
        cases.push(Case::after_one_retry(
            prefix,
            json!({"unsettled": "failed"}),
        ));
    }
    // A service that has run passes on the refusal of a request of its own.
    let passed_on = refusal_reply(422, "mismatch").header("idempotent-outcome", "unknown");
    service.on(
        "/passed-on/",
        Behaviour::Sequence(vec![passed_on, refusal_reply(424, "failed")]),
    );
    cases.push(Case::after_one_retry(
        "/passed-on/".to_owned(),
        json!({"unsettled": "failed"}),
    ));
    for status in FINAL {
        cases.push(Case::without_retry(
            format!("/{status}/"),
            empty_answer(status),
        ));
    }

    // These statuses refuse the client's credentials. After a resend, they don't say whether the
    // earlier request has run.
    for status in [401, 403, 407] {
        let unsettled = json!({"unsettled": format!("status {status}")});
        cases.push(Case {
            resent: true,
            ..Case::without_retry(format!("/{status}/"), unsettled)
        });
    }
    cases
}

/// When each request has arrived, by its path.
type Arrivals = Arc<Mutex<HashMap<String, Vec<Instant>>>>;

/// A first try below `/asked/` is told to come back in a second. Each try is noted in `arrivals`.
fn retry_after_case(service: &FakeService, arrivals: Arrivals) -> Case {
    let asks_to_wait = Behaviour::func(move |seen, nth| {
        arrivals
            .lock()
            .unwrap()
            .entry(seen.path)
            .or_default()
            .push(Instant::now());
        std::future::ready(if nth == 1 {
            refusal_reply(409, "in-flight").header("retry-after", "1")
        } else {
            Reply::status(201)
        })
    });
    service.on("/asked/", asks_to_wait);
    Case::after_one_retry("/asked/".to_owned(), empty_answer(201))
}

/// No Envoy runs here: the service imitates the filter, and counts each client's tries.
#[tokio::test(flavor = "multi_thread")]
async fn the_guides_clients_do_what_its_table_says() {
    let folder = tempfile::tempdir().unwrap();
    let service = FakeService::start().await;
    let arrivals = Arrivals::default();
    let mut all_cases = refusal_cases(&service);
    all_cases.extend(status_cases(&service));
    all_cases.push(retry_after_case(&service, Arc::clone(&arrivals)));

    all_at_once(languages(folder.path()).iter().map(async |language| {
        let name = language.name();
        // `fetch` reports a 407 as a network error.
        let cases: Vec<&Case> = all_cases
            .iter()
            .filter(|case| name != "JavaScript" || case.prefix != "/407/")
            .collect();
        let intents: Vec<Intent> = cases
            .iter()
            .map(|case| Intent {
                resent: case.resent,
                ..Intent::new(service.addr(), format!("{}{name}", case.prefix))
            })
            .collect();

        let outcomes = language.send_all(&intents).await;
        for ((case, intent), outcome) in cases.iter().zip(&intents).zip(&outcomes) {
            let tries = service.executions_of(&intent.key);
            assert_eq!(
                (outcome, tries),
                (&case.outcome, case.tries),
                "{name} {}",
                intent.path
            );
        }

        assert_obeyed_retry_after(&arrivals, name);
    }))
    .await;
}

/// A client's own first back-off is at most half a second, so a longer wait is due to
/// `Retry-After`.
fn assert_obeyed_retry_after(arrivals: &Arrivals, name: &str) {
    let times = arrivals.lock().unwrap()[&format!("/asked/{name}")].clone();
    let waited = times[1] - times[0];
    assert!(
        waited >= Duration::from_secs(1),
        "{name}: Retry-After, {waited:?}"
    );
}
