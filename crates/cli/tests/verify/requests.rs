//! What `idempotency verify` sends, when it sends it, and what it shows of it.
//!
//! The service is unprotected, so a run ends after two requests: the first, and a retry that runs
//! again.

use testkit::cli::{Cli, run};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::verify::curl;
use testkit::{Behaviour, FakeService, Port, Reply, Seen, exit};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sent_without_consent_or_with_a_doubtful_command() {
    let service = FakeService::start().await;
    let request = curl(service.addr(), "/");

    // Nobody confirms, the user declines, or it is a dry run. The output states upper
    // bounds on what the default checks would cause.
    run(&["verify", "--curl", &request]).expect(exit::UNCONFIRMED, "at most 35 executions");
    Cli::new(&["verify", "--curl", &request])
        .ask()
        .answer("no")
        .expect(exit::UNCONFIRMED, "not confirmed");
    run(&["verify", "--curl", &request, "--dry-run"]).expect(0, "up to 20 times");

    assert_eq!(service.requests().len(), 0);

    // Each row has an addition that makes the curl command doubtful, and words of the error.
    for (more, says) in [
        ("--digest", "--digest"),
        ("-b jar", "-b with a file"),
        ("-H \"authorization: $TOKEN\"", "shell"),
        ("--tlsv1.2", "--tlsv1.2"),
        ("-d \"{\"\"amount\"\":1}\"", "Windows's cmd"),
        ("| jq", "| is for the shell"),
        ("-X GET", "needs no key"),
        ("--resolve x", "HOST:PORT:ADDRESS"),
    ] {
        run(&["verify", "--yes", "--curl", &format!("{request} {more}")]).expect(exit::USAGE, says);
    }

    assert_eq!(service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sent_with_a_wrong_flag_and_the_error_names_it() {
    let service = FakeService::start().await;
    let request = curl(service.addr(), "/");

    // `--other-caller` is wrong because alice is the request's own caller.
    for wrong in [
        "--skip=retry",
        "--other-caller=x-account-id: alice",
        "--also=nowhere",
        "--key-field=id",
        "--junit=/dev/null/x",
    ] {
        let (flag, _value) = wrong.split_once('=').unwrap();
        run(&["verify", "--yes", "--curl", &request, wrong]).expect(exit::USAGE, flag);
    }

    assert_eq!(service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sent_if_the_counter_of_executions_is_unreachable() {
    let service = FakeService::start().await;
    let request = curl(service.addr(), "/");

    let closed = Port::new();
    run(&[
        "verify",
        "--yes",
        "--curl",
        &request,
        &format!("--count=http://{}", closed.addr()),
    ])
    .expect(exit::UNREACHABLE, "Nothing was sent");
    assert_eq!(service.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn consent_sends_the_request_and_its_retry() {
    let service = FakeService::start().await;
    let request = curl(service.addr(), "/");

    Cli::new(&["verify", "--curl", &request])
        .ask()
        .answer("yes")
        .expect(exit::FINDINGS, "Likely cause");
    assert_eq!(service.requests().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_ends_if_the_service_is_down_silent_or_answers_with_too_much() {
    let (service, closed) = (FakeService::start().await, Port::new());

    run(&["verify", "--yes", "--curl", &curl(closed.addr(), "/")])
        .expect(exit::UNREACHABLE, "refused");

    service.hold("/held");
    Cli::new(&[
        "verify",
        "--yes",
        "--timeout=1s",
        "--curl",
        &curl(service.addr(), "/held"),
    ])
    .run_watched()
    .expect(exit::UNREACHABLE, "checking retry")
    .expect(exit::UNREACHABLE, "--timeout");

    let nine_mib = vec![b'a'; 9 << 20];
    service.respond("/huge", Reply::ok(nine_mib));
    run(&["verify", "--yes", "--curl", &curl(service.addr(), "/huge")])
        .expect(exit::UNREACHABLE, "larger than 8 MiB");
}

/// Verifies a curl command whose URL ends in `path_and_options`, and returns the last request that
/// the service saw. Asserts that this lacks the user's own key, which the tests write as `REAL`.
async fn last_sent(path_and_options: &str, flags: &[&str]) -> Seen {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.put(
        "request",
        &format!(
            "curl -sSL \\\n http://{}{path_and_options}\n",
            service.addr()
        ),
    );
    Cli::new(&[&["verify", "--yes"], flags].concat())
        .env("IDEMPOTENCY_VERIFY_CURL", format!("@{file}"))
        .run()
        .expect(exit::FINDINGS, "ran again");

    let seen = service.requests().pop().unwrap();
    let whole_request = format!(
        "{seen:?}{:?}{}",
        seen.header("idempotency-key"),
        String::from_utf8_lossy(&seen.body)
    );
    assert!(!whole_request.contains("REAL"));
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_is_sent_as_curl_sends_it_but_never_with_its_own_key() {
    let scratch = Scratch::new();
    let body = scratch.put("body", "a=1\n");
    let seen = last_sent(
        &format!(
            "/ -u a:b -b c=1 -b d=2 --compressed -d @{body} --data-urlencode 'e=&' -H 'Idempotency-Key: \"order-REAL\"'"
        ),
        &[],
    )
    .await;

    // `YTpi` is `a:b` in Base64.
    let headers =
        ["authorization", "cookie", "accept-encoding"].map(|name| seen.header(name).unwrap());
    assert_eq!(
        (headers, &seen.body[..]),
        (["Basic YTpi", "c=1; d=2", "gzip"], &b"a=1&e=%26"[..])
    );

    // The fresh key keeps the prefix and the quotes of the user's key.
    assert!(seen.key().unwrap().starts_with(b"\"order-") && seen.key().unwrap().ends_with(b"\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_in_another_header_is_replaced_there() {
    let seen = last_sent(
        "/ -XPOST -H 'request-id: REAL'",
        &["--key-header=Request-Id"],
    )
    .await;

    // A fresh key has 20 characters, and no `Idempotency-Key` is added.
    assert_eq!(
        (seen.header("request-id").unwrap().len(), seen.key()),
        (20, None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_in_json_is_replaced_and_the_bytes_before_it_stay() {
    let seen = last_sent(
        r#"/ --json '{"a":["\":",1.10], "b": {"idempotencyKey" : "REAL"}}'"#,
        &[],
    )
    .await;

    assert!(
        seen.body
            .starts_with(br#"{"a":["\":",1.10], "b": {"idempotencyKey" : ""#)
            && seen.key().is_none()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_in_the_query_is_replaced_there() {
    let seen = last_sent("/?a=1\\&token=REAL -d x=1", &["--key-field=token"]).await;

    assert!(seen.path.starts_with("/?a=1&token="));
}

/// Every secret has the word `sesame`. `/echo` repeats the request's secrets in its response.
/// `/pay` answers with secrets of its own.
#[tokio::test(flavor = "multi_thread")]
async fn no_credential_is_shown_even_if_the_server_repeats_it() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.on(
        "/echo",
        Behaviour::func(async |seen, _| {
            let headers =
                ["cookie", "x-custom", "authorization"].map(|name| seen.header(name).unwrap());
            Reply::status(401).chunk(format!("<wrong> {headers:?} {} sesame1 sesame5", seen.path))
        }),
    );
    service.on(
        "/pay",
        Behaviour::func(async |_, nth| {
            Reply::ok(format!("sesame-new{nth}"))
                .header("set-cookie", "sesame")
                .header("location", "/a?sesame")
        }),
    );

    let junit = scratch.put("junit.xml", "");

    // Each row has a path, and what the JUnit file must have of its outcome.
    for (path, element) in [("echo", "&lt;wrong&gt;"), ("pay", "<failure")] {
        let request = format!(
            "curl 'http://user:sesame1@{}/{path}?t=sesame2' -b s=sesame3 -H 'x-custom: sesame4' -d password=sesame5",
            service.addr()
        );
        for form in [
            &["--yes"][..],
            &["--yes", "--json"],
            &["--dry-run"],
            &["--dry-run", "--json"],
        ] {
            let ended = run(&[
                &[
                    "verify",
                    "--curl",
                    &request,
                    "--other-caller=x-id: sesame6",
                    "--junit",
                    &junit,
                ],
                form,
            ]
            .concat());

            // A header's name is shown, but no secret, not even `user:sesame1` in Base64.
            let all = format!("{}{}{}", ended.out, ended.err, read(&junit));
            assert!(
                all.contains("x-custom")
                    && !all.contains("sesame")
                    && !all.contains("dXNlcjpzZXNhbWUx"),
                "{all}"
            );
        }

        assert!(read(&junit).contains(element));
    }
}
