//! The console's guards: the token, `Host`, `Origin`, the CSRF token, and the headers that restrict
//! a browser.
//!
//! The console prints a URL with its token, and exchanges the token for a session cookie.

use testkit::cli::Config;
use testkit::cli::on_call::{OnCall, RELEASE, console};
use testkit::operator::{Form, Page, encoded, path_of};
use testkit::{Console, Operator, RedisServer, Request};

const ASSETS: [&str; 3] = ["/console.css", "/console.js", "/icon.svg"];
/// The addresses to which a record's form can be sent.
const STEPS: [&str; 3] = ["preview", "edit", "change"];

/// Asserts the headers that keep a browser from loading, framing, guessing or caching anything.
#[track_caller]
fn assert_restricted(page: &Page, referrer_policy: &str) {
    let header = |name| page.response.header(name).unwrap_or_default();
    let policy = header("content-security-policy");
    for part in [
        "default-src 'none'",
        "form-action 'self'",
        "base-uri 'none'",
        "frame-ancestors 'none'",
    ] {
        assert!(
            policy.contains(part) && !policy.contains("unsafe") && !policy.contains('*'),
            "{policy}"
        );
    }
    let others = ["referrer-policy", "x-content-type-options", "cache-control"].map(header);
    assert_eq!(others, [referrer_policy, "nosniff", "no-store"]);
}

/// The request with this header in place of its own.
fn with(request: &Request, name: &str, value: &str) -> Request {
    request.clone().without(name).header(name, value)
}

/// The request as a page that is served under this name would send it.
fn under(request: &Request, host: &str) -> Request {
    with(request, "origin", &format!("https://{host}")).authority(host)
}

#[tokio::test]
async fn every_page_asset_and_form_needs_the_token() {
    let redis = RedisServer::start();
    let (key, operator) = (redis.failed(1), OnCall::start(&redis.url(), &[]).await);
    assert!(operator.console.addr().ip().is_loopback());

    let (before, form) = (redis.record(&key), operator.form(&key, &RELEASE).await);
    let record = path_of(&key);
    let (_, token) = operator.console.url().split_once('=').unwrap();
    let cookie = operator.request("/").value("cookie").unwrap().to_owned();

    let paths = ["/", "/search?q=0000", &record, "/nothing"]
        .into_iter()
        .chain(ASSETS);
    let pages: Vec<Request> = paths.map(|path| operator.request(path)).collect();
    let forms = STEPS.map(|step| operator.submission(&form.clone().to(step)));
    for request in pages.iter().chain(&forms) {
        assert_refused_without_the_secret(&operator, request, &cookie, token).await;
    }

    // None of the refused requests has changed the record.
    assert_eq!(
        (redis.record(&key), operator.audited("done")),
        (before, vec![])
    );

    // With the session's cookie, also among others, the pages are served.
    for request in &pages {
        let page = operator
            .send(&with(
                request,
                "cookie",
                &format!("other=1; {cookie}; last=2"),
            ))
            .await;
        assert_eq!(
            page.response.status,
            if request.path == "/nothing" { 404 } else { 200 }
        );
        assert_restricted(&page, "same-origin");
        assert!(!page.html.contains(token), "{}", request.path);
    }
}

/// Sends `request` with each wrong form of the session's `cookie` and of the console's `token`.
async fn assert_refused_without_the_secret(
    operator: &OnCall,
    request: &Request,
    cookie: &str,
    token: &str,
) {
    let (name, _) = cookie.split_once('=').unwrap();
    let stranger = request.clone().without("cookie");
    let with_token = |token: &str| {
        let separator = if request.path.contains('?') { '&' } else { '?' };
        Request {
            path: format!("{}{separator}token={token}", request.path),
            ..stranger.clone()
        }
    };

    // The cookie is missing, empty, the token itself, or cut short. Or the token is empty or
    // cut short.
    #[rustfmt::skip]
    let rows = [
        (stranger.clone(), "needs its token"),
        (with(request, "cookie", &format!("{name}=")), "needs its token"),
        (with(request, "cookie", &format!("{name}={token}")), "needs its token"),
        (with(request, "cookie", &cookie[..cookie.len() - 1]), "needs its token"),
        (with_token(""), "token is wrong"),
        (with_token(&token[1..]), "token is wrong"),
    ];
    for (refused, says) in rows {
        let page = operator.send(&refused).await.expect(401, says);
        assert_restricted(&page, "no-referrer");
        assert_eq!(page.response.header("set-cookie"), None);
    }
}

#[tokio::test]
async fn the_token_is_removed_from_the_url_and_a_token_from_a_file_is_never_printed() {
    // Like a token from `openssl rand -base64`, this has `+`, `/` and `=`, which a URL must encode.
    const TOKEN: &str = "+Zq8/kL3+vN1xY7bT0cD5w==";
    let (redis, files) = (
        RedisServer::start(),
        Config::from_rules(serde_json::json!([])),
    );
    let file = files.put("token", format!("{TOKEN}\r\n").as_bytes());
    let console = Console::start(console(&redis.url(), &["--token-file", &file]));
    assert_eq!(console.url(), format!("http://{}/", console.addr()));

    let encoded = encoded(TOKEN);

    // The address with the token, and where it redirects.
    for (path, target) in [
        (format!("/?token={encoded}"), "/"),
        (format!("/?token={TOKEN}"), "/"),
        (format!("/search?q=a+b&token={encoded}"), "/search?q=a%20b"),
        (format!("/records/00?token={encoded}"), "/records/00"),
        // With two slashes, the target would be another host.
        (
            format!("//other.invalid/?token={encoded}"),
            "/other.invalid/",
        ),
    ] {
        let page = Operator::stranger(console.addr())
            .get(&path)
            .await
            .expect(303, "");
        assert_eq!(page.response.header("location"), Some(target));
        assert_restricted(&page, "no-referrer");
        let cookie = page.response.header("set-cookie").unwrap();
        assert!(
            cookie.contains("; HttpOnly") && cookie.contains("; SameSite="),
            "{cookie}"
        );

        // This part of the token looks the same in each encoding.
        assert!(!cookie.contains("vN1xY7"), "{cookie}");
    }

    let operator = Operator::sign_in(&format!("{}?token={encoded}", console.url())).await;
    operator.overview().await.expect(200, "0 records");
    assert!(!console.output().contains("vN1xY7"));
}

#[tokio::test]
async fn a_change_from_a_foreign_host_or_origin_is_refused() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    let operator = OnCall::start(&redis.url(), &["--allow-host", "Console.Internal"]).await;
    let (before, form) = (redis.record(&key), operator.preview(&key, &RELEASE).await);
    let change = operator.submission(&form);

    assert_only_own_names_are_served(&operator, &key, &change).await;
    assert_other_origins_are_refused(&operator, &change).await;

    assert_wrong_csrf_tokens_are_refused(&operator, &redis, &key, &form).await;

    // None of the refused requests has changed the record.
    assert_eq!(
        (redis.record(&key), operator.audited("done")),
        (before, vec![])
    );

    // The same form does work under the allowed name, as behind a proxy with TLS.
    operator
        .send(&under(&change, "console.internal"))
        .await
        .expect(303, "");
    assert_eq!(redis.record(&key), "");
}

async fn assert_wrong_csrf_tokens_are_refused(
    operator: &OnCall,
    redis: &RedisServer,
    key: &str,
    form: &Form,
) {
    // The CSRF token is empty, wrong, that of another console, or missing.
    let another = OnCall::start(&redis.url(), &[]).await.form(key, &[]).await;
    let mut without = form.clone();
    without.fields.remove("csrf");
    let wrong =
        ["", "0", &another.fields["csrf"]].map(|token| form.clone().with(&[("csrf", token)]));
    for form in wrong.iter().chain([&without]) {
        for step in STEPS {
            let page = operator
                .submit(&form.clone().to(step))
                .await
                .expect(403, "Nothing was changed");
            assert!(!page.html.contains("name=\"csrf\""));
        }
    }
}

async fn assert_only_own_names_are_served(operator: &OnCall, key: &str, change: &Request) {
    // Its own names are those of the loopback interface and of `--allow-host`, with any port.
    for host in [
        "localhost",
        "LOCALHOST:8080",
        "127.0.0.1:1",
        "[::1]:8080",
        "console.internal:443",
    ] {
        operator
            .send(&operator.request(&path_of(key)).authority(host))
            .await
            .expect(200, "failed");
    }

    // Under any other name, not even the address with the token is served.
    let own = operator.console.addr();
    let sign_in = operator.request(&operator.console.url()[format!("http://{own}").len()..]);
    for host in [
        "other.invalid",
        "localhost.other.invalid",
        "a.console.internal",
        "a@localhost",
        "192.0.2.1",
        "",
    ] {
        for request in [&operator.request("/"), &sign_in, change] {
            let page = operator
                .send(&under(request, host))
                .await
                .expect(421, "--allow-host");
            assert_restricted(&page, "no-referrer");
        }
    }
}

async fn assert_other_origins_are_refused(operator: &OnCall, change: &Request) {
    let own = operator.console.addr();

    // Another origin is refused, even a neighbouring port of the same host.
    let neighbour = format!("http://127.0.0.1:{}", own.port() ^ 1);
    for origin in [
        "http://other.invalid",
        "null",
        "",
        &neighbour,
        &format!("http://{own}.other.invalid"),
    ] {
        for request in [&operator.request("/"), change] {
            operator
                .send(&with(request, "origin", origin))
                .await
                .expect(403, "doesn't come from a page");
        }
    }

    // A change also needs an origin, and the method POST.
    operator
        .send(&change.clone().without("origin"))
        .await
        .expect(403, "doesn't come from a page");
    let page = operator.send(&change.clone().method("GET")).await;
    assert_eq!(
        page.expect(303, "").response.header("location"),
        change.path.strip_suffix("/change")
    );
}
