//! Runs the programs of `examples/clients/` against a real Envoy and against an upstream that imitates every refusal, and
//! checks the execution counts.
//!
//! The examples run unmodified. Go and Java run only if `GO_PATH` and
//! `JAVAC_PATH` are set, as `make clients` does.
//!
//! An *intent* is one operation with one key. A client retries it until it has an *answer* of the
//! service, a *rejection* (nothing ran), or an *unsettled* outcome (it may have run). Each language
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

    /// Sends the intents concurrently. Each result is `{"answer": status, "content": …, "replayed": …}`,
    /// `{"rejected": why}` or `{"unsettled": why}`.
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
async fn payments(origin: &Origin) -> Envoy {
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
        .origin_addr(origin.addr());
    with_execution(builder, &default_routes()).start().await
}

/// The status of the answer, or 0 without one, and whether it is a replay.
fn answered(outcome: &Value) -> (u64, bool) {
    (
        outcome["answer"].as_u64().unwrap_or_default(),
        outcome["replayed"] == true,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_clients_run_an_intent_at_most_once() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Origin::start().await;

    let created = || Reply::status(201).chunk("paid");
    let fails = |status| Behaviour::Sequence(vec![Reply::status(status), created()]);
    origin.respond("/inline/plain", created());
    origin.on("/inline/busy", fails(503));
    origin.on("/inline/broken", fails(500));
    origin.respond("/inline/large", Reply::status(201).chunk(vec![b'x'; 100]));
    let held = |path: &str| {
        let barrier = Barrier::new();
        origin.on(path, Behaviour::Barrier(barrier.clone(), created()));
        barrier
    };
    let stuck = held("/stuck");

    let envoy = payments(&origin).await;
    let languages = languages(folder.path());

    // A client tells an answer, a rejection and an unsettled outcome apart.
    let tell = async |language: &Language| {
        let at = |path: &str| Intent::new(envoy.addr(), path);
        let runs = |intent: &Intent| origin.executions_of(&intent.key);
        let name = language.name();
        let (plain, busy, broken, large) = (
            at("/inline/plain"),
            at("/inline/busy"),
            at("/inline/broken"),
            at("/inline/large"),
        );
        let nobody = Intent {
            account: None,
            ..at("/inline/plain")
        };

        let first = [&plain, &busy, &broken, &large, &nobody].map(Intent::clone);
        let first = language.send_all(&first).await;
        assert_eq!(answered(&first[0]), (201, false), "{name}");
        // A 503 was not processed, so it runs again. A 500 may have been, so it does not.
        assert_eq!(
            (answered(&first[1]), runs(&busy)),
            ((201, false), 2),
            "{name}"
        );
        assert_eq!(
            (&first[2], runs(&broken)),
            (&json!({"unsettled": "failed"}), 1),
            "{name}"
        );
        assert_eq!(answered(&first[3]), (201, false), "{name}");
        assert_eq!(
            (&first[4], runs(&nobody)),
            (&json!({"rejected": "invalid-scope"}), 0),
            "{name}"
        );

        // Resend after a client crash. Reusing the key for another body is a client error, unless the client cannot
        // know what it sent.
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
        let second = language
            .send_all(&[again, other, unsure, large.clone()])
            .await;
        assert_eq!(
            (answered(&second[0]), &second[0]["content"]),
            ((201, true), &json!("paid")),
            "{name}"
        );
        assert_eq!(second[1], json!({"rejected": "mismatch"}), "{name}");
        assert_eq!(second[2], json!({"unsettled": "mismatch"}), "{name}");
        assert_eq!(
            second[3],
            json!({"unsettled": "response-not-kept"}),
            "{name}"
        );
        assert_eq!((runs(&plain), runs(&large)), (1, 1), "{name}");
    };

    let refused = async |intent: &Intent, status: &str| {
        let line = |line: &str| line.starts_with(status) && line.ends_with(&intent.path);
        envoy.wait_access_log(line, PATIENCE).await;
    };

    // A client that is refused as in flight comes back, and gets the replay.
    let wait = async |language: &Language| {
        let name = language.name();
        // The first request is another process's, and still runs.
        let intent = Intent::new(envoy.addr(), format!("/inline/held/{name}"));
        let barrier = held(&intent.path);
        let first = Request::post(&intent.path).authority(&intent.to.to_string());
        let first = vec![first.key(&intent.key).body(intent.body)];
        let first = tokio::spawn(burst(intent.to, Protocol::Http1, first));
        origin.wait_executions_of(&intent.key, 1, PATIENCE).await;

        let (outcome, ()) = tokio::join!(language.send(&intent), async {
            refused(&intent, "409 ").await;
            barrier.open();
        });
        assert_eq!(answered(&outcome), (201, true), "{name}");
        assert_eq!(
            first.await.unwrap().pop().unwrap().unwrap().status,
            201,
            "{name}"
        );
        assert_eq!(origin.executions_of(&intent.key), 1, "{name}");
    };

    // The first try times out while the service works. `status` is what a retry gets meanwhile.
    let leave = async |language: &Language, path: &str, status: &str| {
        let path = format!("{path}/{}", language.name());
        let barrier = held(&path);
        // The first try must reach the service before it times out, although all the programs start at once.
        let intent = Intent {
            timeout: Duration::from_secs(4),
            ..Intent::new(envoy.addr(), &path)
        };

        let outcome = tokio::join!(language.send(&intent), async {
            // By then its first try is over.
            refused(&intent, status).await;
            barrier.open();
        });

        assert_eq!(
            origin.executions_of(&intent.key),
            1,
            "{} {path}",
            language.name()
        );
        outcome.0
    };

    // A client that never gets an answer stops when its patience ends.
    let give_up = async |language: &Language| {
        // The timeout exceeds the time a busy machine needs to send a request.
        let (timeout, patience) = (Duration::from_secs(1), Duration::from_secs(6));
        let intent = Intent {
            timeout,
            patience,
            ..Intent::new(origin.addr(), "/stuck")
        };

        let begin = Instant::now();
        assert_eq!(
            language.send(&intent).await,
            json!({"unsettled": "no answer"}),
            "{}",
            language.name()
        );
        // This service is unprotected, so every attempt runs.
        assert!(
            origin.executions_of(&intent.key) >= 2,
            "{}: gave up at once",
            language.name()
        );
        assert!(
            begin.elapsed() < PATIENCE,
            "{}: did not give up",
            language.name()
        );
    };

    all_at_once(languages.iter().map(async |language| {
        let (inline, detached, ..) = tokio::join!(
            leave(language, "/inline/slow", "424 "),
            leave(language, "/detached/slow", "409 "),
            wait(language),
            give_up(language),
            tell(language),
        );
        assert_eq!(
            inline,
            json!({"unsettled": "failed"}),
            "{}",
            language.name()
        );
        assert_eq!(answered(&detached), (201, true), "{}", language.name());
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
            // The columns are the refusal as a link, its status, its gRPC status and
            // `x-should-retry`.
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let kind = cells[1].split('`').nth(1).unwrap();
            let advice = match (kind, cells[4]) {
                (_, "`true`") => Advice::Again,
                ("failed" | "abandoned" | "response-not-kept", _) => Advice::Reconcile,
                _ => Advice::Reject,
            };
            (kind.to_owned(), cells[2].parse().unwrap(), advice)
        });
    rows.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_clients_do_what_its_table_says() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Origin::start().await;
    let table = refusals();
    assert_eq!(table.len(), 18);
    for (kind, status, _) in &table {
        let refusal = Reply::status(*status).header("x-idempotency-refusal", kind);
        origin.on(
            &format!("/{kind}/"),
            Behaviour::Sequence(vec![refusal, Reply::status(201)]),
        );
    }

    // Request arrival times by path.
    let arrivals: Arc<Mutex<HashMap<String, Vec<Instant>>>> = Arc::default();
    let log = Arc::clone(&arrivals);
    let asked = Behaviour::func(move |seen, nth| {
        log.lock()
            .unwrap()
            .entry(seen.path)
            .or_default()
            .push(Instant::now());
        let refusal = Reply::status(409)
            .header("x-idempotency-refusal", "in-flight")
            .header("retry-after", "1");
        async move {
            if nth == 1 {
                refusal
            } else {
                Reply::status(201)
            }
        }
    });
    origin.on("/asked/", asked);

    let unknown = Reply::status(400).header("x-idempotency-refusal", "of-tomorrow");
    origin.respond("/unknown/", unknown);
    for status in MARKED {
        let marked = Reply::status(status).header("idempotent-outcome", "unknown");
        let failed = Reply::status(424).header("x-idempotency-refusal", "failed");
        origin.on(
            &format!("/marked/{status}/"),
            Behaviour::Sequence(vec![marked, failed]),
        );
    }
    for status in AGAIN.into_iter().chain(FINAL) {
        let first = Reply::status(status).header("location", "/200/");
        origin.on(
            &format!("/{status}/"),
            Behaviour::Sequence(vec![first, Reply::status(201)]),
        );
    }

    let at = |path: String| Intent::new(origin.addr(), path);
    let tried = |intent: &Intent| origin.executions_of(&intent.key);
    all_at_once(languages(folder.path()).iter().map(async |language| {
        let name = language.name();
        let mut cases: Vec<(Intent, (Value, usize))> = vec![];
        let mut expect = |intent, outcome, tries| cases.push((intent, (outcome, tries)));
        let answer = |status: u16| json!({"answer": status, "content": "", "replayed": false});

        for (kind, _, advice) in &table {
            let (outcome, tries) = match advice {
                Advice::Again => (answer(201), 2),
                Advice::Reject => (json!({"rejected": kind}), 1),
                Advice::Reconcile => (json!({"unsettled": kind}), 1),
            };
            expect(at(format!("/{kind}/{name}")), outcome, tries);
        }
        expect(
            at("/unknown/".to_owned()),
            json!({"unsettled": "of-tomorrow"}),
            1,
        );

        for status in AGAIN {
            expect(at(format!("/{status}/{name}")), answer(201), 2);
        }
        for status in MARKED {
            let intent = at(format!("/marked/{status}/{name}"));
            expect(intent, json!({"unsettled": "failed"}), 2);
        }
        // `fetch` reports a 407 as a network error.
        let hidden = |status| status == 407 && name == "JavaScript";
        for status in FINAL.into_iter().filter(|status| !hidden(*status)) {
            expect(at(format!("/{status}/{name}")), answer(status), 1);
        }

        // After a resend, these statuses say nothing about the earlier request.
        for status in [401, 403, 407]
            .into_iter()
            .filter(|status| !hidden(*status))
        {
            let intent = Intent {
                resent: true,
                ..at(format!("/{status}/{name}"))
            };
            expect(intent, json!({"unsettled": format!("status {status}")}), 1);
        }
        expect(at(format!("/asked/{name}")), answer(201), 2);

        let (intents, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
        let outcomes = language.send_all(&intents).await;
        for ((intent, outcome), expected) in intents.iter().zip(outcomes).zip(expected) {
            assert_eq!((outcome, tried(intent)), expected, "{name} {}", intent.path);
        }

        // The first back-off has at most half a second of jitter.
        let times = arrivals.lock().unwrap()[&format!("/asked/{name}")].clone();
        let waited = times[1] - times[0];
        assert!(
            waited >= Duration::from_secs(1),
            "{name}: Retry-After, {waited:?}"
        );
    }))
    .await;
}
