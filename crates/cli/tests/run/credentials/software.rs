//! Real clients and a real framework, under `run` with nothing but its scope.

use std::process::Command;

use testkit::cli::{Running, url};
use testkit::credentials::assert_other_credential;
use testkit::files::project;
use testkit::process::run;
use testkit::provided::installed;
use testkit::scratch::Scratch;
use testkit::{
    FakeService, Process, Reply, Request, Response, START_PATIENCE, new_payment, poll_until,
    unique_key,
};

fn script(program: &str, file: &str, (variable, packages): (&str, &str)) -> Command {
    let mut command = Command::new(program);
    command
        .arg(project("crates/cli/tests/run/credentials").join(file))
        .env(variable, packages)
        .env("no_proxy", "127.0.0.1");
    command
}

/// Each script makes the same calls, and prints what each of them has got.
#[tokio::test(flavor = "multi_thread")]
async fn stripes_sdks_pay_once_with_a_refreshed_key_and_keep_callers_apart() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let charge = Reply::ok(r#"{"id": "ch_1", "object": "charge"}"#);
    service.respond(
        "/v1/charges",
        charge.header("content-type", "application/json"),
    );
    let running = Running::start(&url(&service), &["--scope", "authorization"]).await;

    let (python, node) = tokio::join!(installed("stripe"), installed("stripe-node"));
    let clients = [
        script("python3", "stripe_keys.py", ("PYTHONPATH", &python)),
        script("node", "stripe_keys.cjs", ("NODE_PATH", &node)),
    ];
    for (number, mut client) in (1..).zip(clients) {
        let (refreshed, connected) = (unique_key(), unique_key());
        client
            .args([&running.addr.port().to_string(), &refreshed, &connected])
            .env("XDG_CONFIG_HOME", scratch.path());

        let said = tokio::task::block_in_place(|| run(&mut client));
        assert_eq!(
            said.lines().collect::<Vec<_>>(),
            ["ch_1", "424", "424", "ch_1", "ch_1", "ch_1", "422"]
        );
        let runs = [&*refreshed, "order-42", &connected].map(|key| service.executions_of(key));
        assert_eq!(runs, [1, 2 * number, 1]);
    }
}

/// The session cookie that a response sets, as a request sends it.
fn session(response: &Response) -> &str {
    response
        .header("set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flask_session_that_changes_with_each_order_pays_once() {
    let (flask, scratch) = (installed("flask").await, Scratch::new());
    let shop = script("python3", "flask_shop.py", ("PYTHONPATH", &flask));
    let shop = Process::start(shop, scratch.path().join("log"));
    let port = poll_until(START_PATIENCE, "the shop's port", async || {
        shop.output().split_once('\n')?.0.parse::<u16>().ok()
    })
    .await;
    let running = Running::start(
        &format!("http://127.0.0.1:{port}"),
        &["--scope", "cookie:session"],
    )
    .await;

    let log_in = async |user: &str| running.ask(&Request::get(&format!("/login/{user}"))).await;
    let order_as = async |order: &Request, session: &str| {
        running.ask(&order.clone().header("cookie", session)).await
    };

    let (_, order) = new_payment("/orders");
    let login = log_in("alice").await;
    let first = order_as(&order, session(&login)).await;
    assert_eq!(first.status, 201);

    // The order has rewritten the cookie, and so does a new login.
    for response in [&first, &log_in("alice").await] {
        assert_ne!(session(response), session(&login));
        assert_other_credential(&order_as(&order, session(response)).await, 201);
    }

    for user in ["bob", "carol"] {
        let order = Request::post("/orders").key("order-42").body("amount=1");
        assert_eq!(
            order_as(&order, session(&log_in(user).await)).await.text(),
            user
        );
    }
    assert_eq!(
        running.ask(&Request::get("/orders")).await.text(),
        "alice bob carol"
    );
}
