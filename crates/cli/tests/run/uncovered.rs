//! A request that no rule covers is served as if `run` weren't there. A covered request stays
//! covered, however its path, method or host is spelled.
//!
//! `transparent: true`, which `init` writes, leaves the path and the time limit of an uncovered
//! request alone.

use std::time::Duration;

use idempotency::config::SAFE_METHODS;
use idempotency::http::header_names::REMOVED;
use testkit::cli::{Running, send_raw, url};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{
    End, FakeService, RawReply, RawService, Reply, Request, Response, Seen, new_payment, refusal,
    unique_key,
};

type Lines = Vec<(String, Vec<u8>)>;

/// What ordinary clients and proxies send: a start line, and what follows `Host`.
#[rustfmt::skip]
const ORDINARY: &[(&str, &str)] = &[
    ("GET /plain?a=1&b=%2F%20+ HTTP/1.1", "Accept: */*\r\nCookie: a=1; b=2\r\n\r\n"),
    ("GET /old HTTP/1.0", "Connection: close\r\n\r\n"),
    ("POST /login HTTP/1.0", "Content-Length: 3\r\n\r\na=b"),
    ("GET /projects/group%2Fname/files/a%5Cb%2f HTTP/1.1", "\r\n"),
    ("PUT /file;v=1 HTTP/1.1", "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"),
    ("GET /search HTTP/1.1", "Content-Length: 2\r\n\r\n{}"),
    ("GET /query?a[]=1&b={\"c\":\"d|e^\"} HTTP/1.1", "\r\n"),
    ("QUERY /new-method HTTP/1.1", "Content-Type: text/plain\r\nContent-Length: 1\r\n\r\nq"),
    ("PROPFIND /dav/ HTTP/1.1", "Depth: 1\r\nX_Under_Score: 1\r\nX-Empty:\r\nX-Name: Jürgen\r\n\r\n"),
    ("GET /apache HTTP/1.1", "Upgrade: TLS/1.2\r\nConnection: Upgrade\r\n\r\n"),
    ("GET /java HTTP/1.1", "Upgrade: h2c\r\nConnection: Upgrade\r\n\r\n"),
    ("GET /nginx HTTP/1.1", "Connection: upgrade\r\n\r\n"),
    ("DELETE /twice HTTP/1.1", "X-Tag: a\r\nX-Tag: b\r\nAuthorization: Bearer forged\r\n\r\n"),
    ("GET /response/redirect HTTP/1.1", "\r\n"),
    ("GET /response/old HTTP/1.1", "\r\n"),
    ("GET /response/cookies HTTP/1.1", "\r\n"),
    ("GET /response/error HTTP/1.0", "\r\n"),
];
/// What a file without `transparent` normalizes, and the result.
const SPELLINGS: &[(&str, &str)] = &[
    ("//a//b/", "/a/b/"),
    ("/a/./b/../c", "/a/c"),
    ("/proxy/https://example.com/", "/proxy/https:/example.com/"),
    ("/%7Ea", "/~a"),
];

/// The service's reply. A path under `/response/` chooses an unusual one.
fn answer(seen: &Seen, _: usize) -> RawReply {
    let cookies: String = (0..150)
        .map(|number| format!("Set-Cookie: c{number}=1\r\n"))
        .collect();
    let (head, end) = match seen.path.strip_prefix("/response/") {
        Some("redirect") => (
            "HTTP/1.1 302 Found\r\nLocation: //other/../x\r\nContent-Length: 2\r\n".to_owned(),
            End::KeepOpen,
        ),
        Some("old") => ("HTTP/1.0 200 OK\r\n".to_owned(), End::Close),
        Some("cookies") => (
            format!("HTTP/1.1 200 OK\r\n{cookies}Content-Length: 2\r\n"),
            End::KeepOpen,
        ),
        Some(_) => (
            "HTTP/1.1 503 Busy\r\nRetry-After: 1\r\nContent-Length: 2\r\n".to_owned(),
            End::KeepOpen,
        ),
        None => (
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n".to_owned(),
            End::KeepOpen,
        ),
    };
    RawReply::new(format!("{head}Server: own\r\n\r\nok"), end)
}

/// The headers that the manual lets differ, without `server`, which may only be added.
fn listed() -> Vec<String> {
    let page = read("docs/reference/run.md");
    let section = page
        .split("## What the service and the client see")
        .nth(1)
        .unwrap()
        .split("\n#")
        .next()
        .unwrap();

    // The names are the section's words in backticks.
    let names = section
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|name| *name != "server");
    let names: Vec<String> = names.map(str::to_owned).collect();
    assert!(names.contains(&"x-forwarded-for".to_owned()), "{names:?}");
    names
}

/// The headers that the manual doesn't let differ, sorted by name.
fn unlisted(headers: &[(Vec<u8>, Vec<u8>)]) -> Lines {
    let listed = listed();
    // A name that ends with `*` stands for all that begin so.
    let is_listed = |name: &str| {
        listed.iter().any(|pattern| {
            pattern
                .strip_suffix('*')
                .map_or(pattern == name, |begin| name.starts_with(begin))
        })
    };

    let lines = headers
        .iter()
        .map(|(name, value)| (String::from_utf8_lossy(name).to_lowercase(), value.clone()));
    let mut lines: Lines = lines.filter(|(name, _)| !is_listed(name)).collect();
    lines.sort_by(|one, other| one.0.cmp(&other.0));
    lines
}

/// Sends a request once directly to the service and once through `run`, and compares what the
/// service and the client see.
async fn assert_same(service: &RawService, running: &Running, start: &str, rest: &str) {
    let bytes = format!("{start}\r\nHost: shop.test\r\n{rest}");
    let result = |response: Response| {
        let seen = service.requests().pop().unwrap();
        let request = (seen.method, seen.path, unlisted(&seen.headers), seen.body);
        (
            request,
            response.status,
            unlisted(&response.headers),
            response.body,
        )
    };

    let before = service.requests().len();
    let without = result(send_raw(service.addr(), bytes.as_bytes()).await);
    assert_eq!(
        result(running.ask_raw(bytes.as_bytes()).await),
        without,
        "{start}"
    );
    assert_eq!(service.requests().len(), before + 2, "{start}");
}

/// Sends spellings of `POST /pay/x`. Without a key each gets 400. With a key each either runs once
/// and is replayed, or never runs.
async fn assert_covered(service: &RawService, running: &Running) {
    let paths = [
        "/pay/x",
        "//pay//x",
        "/x/../pay/x",
        "/pay/../x/../pay/x",
        "/./pay/x",
        "/%70ay/x",
        "/pay%2Fx",
        "/x%2F..%2Fpay/x",
        "/PAY/x",
        "/pay;a/x",
        "/x/%2e%2e/pay/x",
        "/pay\\x",
        "/pay/x#a",
        "http://shop.test/pay/x",
    ];
    let starts = paths.map(|path| format!("POST {path} HTTP/1.1\r\nHost: shop.test"));
    let others = [
        "POST /pay/x HTTP/1.0",
        "post /pay/x HTTP/1.1\r\nHost: shop.test",
        "POST /pay/x HTTP/1.1\r\nHost: a\r\nUpgrade: x\r\nConnection: upgrade",
    ];

    let mut replayed = 0;
    for start in starts.iter().map(String::as_str).chain(others) {
        let (key, before) = (unique_key(), service.requests().len());
        let keyless = running
            .ask_raw(format!("{start}\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .await;
        assert_eq!(
            (keyless.status, service.requests().len()),
            (400, before),
            "{start}"
        );

        let bytes = format!("{start}\r\nIdempotency-Key: {key}\r\nContent-Length: 1\r\n\r\na");
        let (first, retry) = (
            running.ask_raw(bytes.as_bytes()).await,
            running.ask_raw(bytes.as_bytes()).await,
        );
        assert_eq!(
            (service.executions_of(&key), retry.is_replay()),
            (usize::from(first.ran()), first.ran()),
            "{start}"
        );
        replayed += usize::from(retry.is_replay());
    }

    assert_eq!(
        replayed,
        starts.len() + others.len() - 2,
        "all but two are replayed: `/pay/x#a` and the method `post` are refused"
    );
}

/// A client can't send the service the headers that are the filter's own.
async fn assert_own_headers_are_removed(service: &RawService, running: &Running) {
    for method in SAFE_METHODS.into_iter().chain(["PUT"]) {
        let key = unique_key();
        let request = Request::new(method, "/response/old").key(&key);
        let forged = REMOVED
            .iter()
            .fold(request, |request, name| request.header(name, "2"));

        assert_eq!(running.ask(&forged).await.status, 200, "{method}");

        let runs = service.runs_of(&key);
        assert_eq!(runs.len(), 1, "{method}");
        for name in REMOVED {
            assert_eq!(runs[0].header(name), None, "{method}");
        }
    }
}

/// A request whose length is ambiguous or malformed never reaches the service.
async fn assert_framing_is_checked(service: &RawService, running: &Running) {
    let before = service.requests().len();
    for rest in [
        "HTTP/1.1\r\nContent-Length: 4\r\nTransfer-Encoding: chunked",
        "HTTP/1.0\r\nContent-Length: 4\r\nTransfer-Encoding: chunked",
        "HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 5",
        "HTTP/1.1\r\nContent-Length: +5",
        "HTTP/1.1\r\nTransfer-Encoding: identity",
    ] {
        let response = running
            .ask_raw(format!("POST /other {rest}\r\nHost: a\r\n\r\n0\r\n\r\n").as_bytes())
            .await;
        assert!(
            [400, 501].contains(&response.status),
            "{rest}: {response:?}"
        );
    }
    assert_eq!(service.requests().len(), before);
}

/// All checks share two processes of `run`: one started with flags alone, and one with the file
/// that `init` writes.
#[tokio::test(flavor = "multi_thread")]
async fn the_service_and_the_client_see_the_same_with_and_without_run() {
    let (service, scratch) = (RawService::start_with(answer).await, Scratch::new());
    // The one rule covers `/pay/`.
    let (upstream, options) = (
        service.addr().to_string(),
        ["--scope", "shared", "--path", "/pay/"],
    );
    let from_flags = Running::start(&upstream, &options).await;
    let from_file = Running::init(scratch.path(), &upstream, &options).await;

    let many_headers: String = (0..200)
        .map(|number| format!("X-{number}: a\r\n"))
        .chain(["\r\n".to_owned()])
        .collect();
    for running in [&from_flags, &from_file] {
        for (start, rest) in ORDINARY
            .iter()
            .chain(&[("GET /many HTTP/1.1", &*many_headers)])
        {
            assert_same(&service, running, start, rest).await;
        }

        assert_missing_host_becomes_the_services(&service, running, &upstream).await;
        assert_covered(&service, running).await;
        assert_own_headers_are_removed(&service, running).await;
        assert_framing_is_checked(&service, running).await;
    }

    assert_only_flags_normalize_paths(&service, &from_flags, &from_file).await;
}

async fn assert_missing_host_becomes_the_services(
    service: &RawService,
    running: &Running,
    upstream: &str,
) {
    assert_eq!(
        running.ask_raw(b"OPTIONS / HTTP/1.0\r\n\r\n").await.status,
        200
    );
    assert_eq!(service.requests().pop().unwrap().authority, upstream);
}

/// With the file from `init`, `run` passes a path on as it is. With flags alone it normalizes it.
async fn assert_only_flags_normalize_paths(
    service: &RawService,
    from_flags: &Running,
    from_file: &Running,
) {
    for (sent, normalized) in SPELLINGS {
        assert_same(
            service,
            from_file,
            &format!("POST {sent} HTTP/1.1"),
            "Content-Length: 0\r\n\r\n",
        )
        .await;
        from_flags.ask(&Request::get(sent)).await;
        assert_eq!(service.requests().pop().unwrap().path, *normalized);
    }
}

/// The two checks share one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn only_covered_requests_have_the_time_limit_and_one_without_a_host_stays_in_its_rule() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let rules = "\
defaults: { scope: shared }
rules:
- { name: exempt, match: { path: { exact: /pay/report } }, mode: off }
- { name: pay, match: { path: { prefix: /pay } } }
- { name: shop, match: { hosts: [shop.test], path: { prefix: /shop } } }
";
    let run = format!(
        "run: {{ upstream: '{}', listen: 0, timeout: 1s, transparent: true }}\n",
        url(&service)
    );
    scratch.put("idempotency.yaml", &(run + rules));
    let running = Running::start_in(scratch.path()).await;

    assert_only_covered_requests_time_out(&service, &running).await;
    assert_request_without_host_is_refused(&service, &running).await;
}

/// The service takes 2 s, and the limit is 1 s. Only the covered request gets 504, and its retry
/// 424.
async fn assert_only_covered_requests_time_out(service: &FakeService, running: &Running) {
    service.respond("/", Reply::ok("late").after(Duration::from_secs(2)));
    let (key, covered) = new_payment("/pay");
    // Uncovered are a GET, a path without a rule, an exempt path, and another host than
    // `shop.test`.
    let uncovered = [
        Request::get("/pay"),
        Request::post("/report"),
        Request::post("/pay/report"),
        new_payment("/shop").1,
    ];

    let answers = futures_util::future::join_all(
        uncovered
            .iter()
            .chain([&covered])
            .map(|request| running.ask(request)),
    )
    .await;
    assert_eq!(
        answers
            .iter()
            .map(|answer| answer.status)
            .collect::<Vec<_>>(),
        [200, 200, 200, 200, 504]
    );
    assert_eq!(
        (
            running.ask(&covered).await.kind(),
            service.executions_of(&key)
        ),
        (refusal(424, "failed"), 1)
    );
}

/// A request to `/shop` with a missing or empty host gets 400, so it can't avoid the rule for
/// `shop.test`.
async fn assert_request_without_host_is_refused(service: &FakeService, running: &Running) {
    for host in [
        "HTTP/1.0",
        "HTTP/1.1\r\nHost: .",
        "HTTP/1.1\r\nHost:",
        "HTTP/1.1",
    ] {
        let bytes = format!("POST /shop {host}\r\nIdempotency-Key: k\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(
            (
                running.ask_raw(bytes.as_bytes()).await.status,
                service.executions_of("k")
            ),
            (400, 0),
            "{host}"
        );
    }
}
