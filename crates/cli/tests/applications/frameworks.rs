//! Django, FastAPI and Express behind nginx and `run`.
//!
//! The rule covers the paths below `/api/`, and each application counts the payments that it runs.
//! The caller is the subject of a token, or Django's session.

use testkit::{PATIENCE, Redis, poll_until, unique_key};

use crate::application::Application;
use crate::claims::{a_payment_runs_once_across_a_refresh, payment, serves_its_clients};
use crate::deployed_app::{Answer, DeployedApp};
use crate::issuer::Issuer;
use crate::nginx::Nginx;

/// The options of `init` that make room for the upload of 1.1 MB in `claims.rs`.
const UPLOADS: [&str; 2] = ["--max-body", "2MiB"];

#[tokio::test]
async fn fastapi_works_with_a_jwks_file() {
    let issuer = Issuer::new();
    works_with_tokens(&Application::fastapi().await, &issuer, &issuer.key_set()).await;
}

#[tokio::test]
async fn express_works_with_a_jwks_url() {
    let issuer = Issuer::new();

    // This nginx only serves the issuer's key set.
    let keys = Nginx::with_only(&format!(
        "root {}",
        issuer.key_set().trim_end_matches("/jwks.json")
    ))
    .await;

    works_with_tokens(
        &Application::express().await,
        &issuer,
        &format!("{}/jwks.json", keys.url),
    )
    .await;
}

#[tokio::test]
async fn django_works_with_its_admin_login_and_sessions() {
    let django = Application::django().await;
    let app = DeployedApp::start(
        &django,
        &[["--scope", "cookie:sessionid"], UPLOADS].concat(),
    )
    .await;

    let alice = Session::log_in(&app, "alice").await;
    let bob = Session::log_in(&app, "bob").await;

    assert_the_session_is_the_caller(&app, &django, &alice, &bob).await;
    serves_its_clients(&app, ("cookie", &alice.cookies)).await;
}

async fn assert_the_session_is_the_caller(
    app: &DeployedApp<'_>,
    django: &Application,
    alice: &Session,
    bob: &Session,
) {
    // With a random key, Bob's request would count as Alice's retry after a new login.
    let key = "order-42";

    let first = alice.check_out(app, key, "theme=light").await;
    assert_eq!(first.json()["user"], "alice");

    // Another cookie beside the session's doesn't make another caller.
    assert_eq!(
        alice.check_out(app, key, "theme=dark").await.text,
        first.text
    );
    assert_eq!(django.runs("payments").await, 1);

    // Bob's session is another caller, for whom the same key is new.
    assert_eq!(
        bob.check_out(app, key, "theme=light").await.json()["user"],
        "bob"
    );
    assert_eq!(django.runs("payments").await, 2);
}

/// `instance` is the member of a refusal that names its record.
#[tokio::test]
async fn a_payment_of_django_that_timed_out_is_resolved_by_its_instance_alone() {
    let (django, redis, issuer) = (
        Application::django().await,
        Redis::start().await,
        Issuer::new(),
    );
    let (jwks, url) = (issuer.key_set(), redis.blocking().url());
    let app = DeployedApp::start(
        &django,
        &[
            &Issuer::options(&jwks)[..],
            &["--redis", &url, "--timeout=4s", "--execute-timeout=4s"],
        ]
        .concat(),
    )
    .await;

    // Payments that end in time work on Redis too.
    a_payment_runs_once_across_a_refresh(&app, &issuer).await;

    // With `?held`, Django counts the payment and then doesn't answer.
    let (key, runs_before) = (unique_key(), django.runs("payments").await);
    let pay = || {
        Answer::to(
            payment(app.post("/api/payments?held"), &key)
                .header("authorization", issuer.bearer("alice")),
        )
    };

    pay().await.expect(504);

    // Retries get 409 while the record is in flight, and 424 once the execution has timed out.
    let refusal = poll_until(PATIENCE, "the claim ends", async || {
        Some(pay().await).filter(|answer| answer.status != 409)
    })
    .await;
    let problem = refusal.expect(424).json();

    // The refusal has nginx's request id, of 32 hex digits. One from Envoy would have 36
    // characters.
    assert_eq!(
        problem["request_id"].as_str().unwrap().len(),
        32,
        "{problem}"
    );

    // An operator needs nothing from the refusal but its `instance`.
    app.operate(&[
        "resolve",
        problem["instance"].as_str().unwrap(),
        "--status",
        "201",
        "--yes",
    ]);
    pay().await.expect(201);
    assert_eq!(django.runs("payments").await, runs_before + 1);
}

/// `jwks` is the path or the URL of the issuer's key set.
async fn works_with_tokens(application: &Application, issuer: &Issuer, jwks: &str) {
    let app = DeployedApp::start(
        application,
        &[&Issuer::options(jwks)[..], &UPLOADS].concat(),
    )
    .await;
    a_payment_runs_once_across_a_refresh(&app, issuer).await;
    serves_its_clients(&app, ("authorization", &issuer.bearer("alice"))).await;
}

/// A browser that has logged in to Django.
struct Session {
    cookies: String,
    csrf_token: String,
}

impl Session {
    /// Fills in the admin site's login form, and checks that the session works.
    async fn log_in(app: &DeployedApp<'_>, user: &str) -> Self {
        let page = Answer::to(app.get("/admin/login/")).await.expect(200);
        let token = page
            .text
            .split_once(r#"name="csrfmiddlewaretoken" value=""#)
            .unwrap()
            .1
            .split('"')
            .next()
            .unwrap();

        let submit = |origin: &str| {
            let form = format!(
                "csrfmiddlewaretoken={token}&username={user}&password=correct+horse&next=/admin/"
            );
            let post = app
                .post("/admin/login/")
                .header("content-type", "application/x-www-form-urlencoded");
            let cookie = format!("csrftoken={}", page.cookie("csrftoken"));
            Answer::to(
                post.header("origin", origin)
                    .header("cookie", cookie)
                    .body(form),
            )
        };

        // Django's CSRF check refuses the origin `http://…`. This shows that Django learns, through
        // nginx and `run`, that the browser has used HTTPS.
        submit(&app.nginx.url.replace("https:", "http:"))
            .await
            .expect(403);

        let login = submit(&app.nginx.url).await.expect(302);
        let csrf_token = login.cookie("csrftoken");
        let cookies = format!(
            "csrftoken={csrf_token}; sessionid={}",
            login.cookie("sessionid")
        );

        let index = Answer::to(app.get("/admin/").header("cookie", &cookies))
            .await
            .expect(200);
        assert!(
            index.text.contains(&format!("<strong>{user}</strong>")),
            "{}",
            index.text
        );

        Self {
            cookies,
            csrf_token,
        }
    }

    /// Pays with this key, and expects 201.
    async fn check_out(&self, app: &DeployedApp<'_>, key: &str, other_cookie: &str) -> Answer {
        let request = payment(app.post("/api/checkout"), key)
            .header("origin", &app.nginx.url)
            .header("x-csrftoken", &self.csrf_token)
            .header("cookie", format!("{other_cookie}; {}", self.cookies));
        Answer::to(request).await.expect(201)
    }
}
