//! The way from a failed charge to the client's 201, through the console in a browser.
//!
//! The service hangs up on `/payments/reset`, and answers `/payments/declined` with 500. Both leave
//! a failed record. To resolve it, an operator describes the response that retries should get, sees
//! a preview, and confirms.

use testkit::console::Console;
use testkit::*;

use crate::browser::Browser;
use crate::looks;
use crate::shop_behind_envoy::{Failure, ShopBehindEnvoy, TRACE_ID, charge, page, record_page};

const RECEIPT: &str = "{\n  \"id\": \"pay_7\",\n  \"amount\": 4200\n}";

/// The scenarios share one browser and one console.
#[tokio::test(flavor = "multi_thread")]
async fn operators_resolve_failed_charges_and_none_runs_twice() {
    let (shop, browser, traces) = tokio::join!(
        ShopBehindEnvoy::start(),
        Browser::start(),
        FakeService::start()
    );
    let console = shop.console(&[
        "--trace-url",
        &format!("http://{}/trace/{{trace_id}}", traces.addr()),
    ]);

    a_pasted_424_becomes_a_201_within_five_clicks(&shop, &console, &browser).await;
    the_trace_server_gets_no_referrer(&traces, &console, &browser).await;
    the_keyboard_is_enough(&shop, &console, &browser).await;
    the_second_operator_is_told_and_the_first_response_stays(&shop, &console, &browser).await;
    a_decision_can_be_reloaded_and_shared(&shop, &console, &browser).await;

    // The audit log names Ada for the first scenario, Kim for the one with the keyboard, and Ada
    // for the next. There, Ben's resolution was refused, so it has no line. Lea's release has one.
    let names: Vec<_> = console
        .audit_lines()
        .iter()
        .map(|line| line["by"].clone())
        .collect();
    assert_eq!(names, ["Ada", "Kim", "Ada", "Lea"]);
}

async fn a_pasted_424_becomes_a_201_within_five_clicks(
    shop: &ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    let failure = shop.fail(charge("/payments/reset")).await;

    browser.open(console.url()).await;
    assert_eq!(
        browser.address().await,
        page(console, "/"),
        "the token has left the address"
    );

    browser.wait_for("#q:focus").await;
    browser.paste(&failure.refusal).await;
    assert_eq!(browser.text("#q").await, failure.refusal.trim_end());
    browser.click("header button").await;
    browser.assert_shows("#next-retry", "424").await;
    looks::check(browser, "failed").await;

    browser.click("#by").await;
    describe_response(browser, "Ada", RECEIPT).await;
    browser.click("#resolve").await;
    browser.assert_shows("#body", RECEIPT).await;

    assert_a_second_click_on_confirm_is_ignored(browser).await;
    assert_eq!(
        shop.send(&failure.request).await.status,
        424,
        "a preview changes nothing"
    );

    browser.click("#confirm").await;
    browser.assert_shows(".notice", "Resolved").await;
    assert_resolved(shop, &failure, RECEIPT).await;
    assert!(browser.clicks() <= 5, "{} clicks", browser.clicks());
    looks::check(browser, "resolved").await;
}

/// The second click of a double click would send the resolution again, and the operator would see
/// an error for it. `dispatchEvent` returns false if the page cancels the click.
async fn assert_a_second_click_on_confirm_is_ignored(browser: &Browser) {
    let second_click = "new MouseEvent('click', {detail: 2, bubbles: true, cancelable: true})";
    let click = format!("return document.querySelector('#confirm').dispatchEvent({second_click})");
    assert_eq!(
        browser.run(&click).await,
        false,
        "a double click counts once"
    );
}

/// Follows the link to the trace, on the record's page that the previous step has left open.
async fn the_trace_server_gets_no_referrer(
    traces: &FakeService,
    console: &Console,
    browser: &Browser,
) {
    browser.click("#trace").await;
    let path = format!("/trace/{TRACE_ID}");
    let find_visit = async || traces.requests().into_iter().find(|seen| seen.path == path);
    let visit = poll_until(PATIENCE, "the trace is opened", find_visit).await;

    assert_eq!(visit.header("referer"), None);
    let token = console.url().split_once("token=").unwrap().1;
    assert!(
        visit
            .headers
            .iter()
            .all(|(_, value)| !String::from_utf8_lossy(value).contains(token))
    );

    // The link has opened another tab, so bring the console's back to the front.
    let client = &browser.chromium.client;
    client
        .switch_to_window(client.window().await.unwrap())
        .await
        .unwrap();
}

async fn the_keyboard_is_enough(shop: &ShopBehindEnvoy, console: &Console, browser: &Browser) {
    let failure = shop.fail(charge("/payments/declined")).await;
    let clicks_before = browser.clicks();

    browser.open(&page(console, "/")).await;
    browser.wait_for("#q:focus").await;
    // The member `instance` of a refusal has only the first 8 digits of the store key. A search for
    // it leads to a list of matching records, and not straight to a record's page.
    let instance = format!("urn:envoy-idempotency:records/{}", &failure.record_id[..8]);
    browser.paste(&instance).await;
    browser.enter().await;
    browser.wait_for_final("#matches a").await;
    looks::check(browser, "search").await;

    browser.tab_to("#matches a").await;
    browser.enter().await;
    describe_response(browser, "Kim", RECEIPT).await;

    // Kim goes to the preview, back to the form, and to the preview again. She enters nothing
    // anew, so the resolution is right only if the form has kept her input.
    for button in ["#resolve", "#back", "#resolve"] {
        browser.tab_to(button).await;
        browser.enter().await;
    }

    browser.tab_to("#confirm").await;
    looks::check(browser, "preview").await;
    browser.enter().await;

    browser.assert_shows(".notice", "Resolved").await;
    assert_resolved(shop, &failure, RECEIPT).await;
    assert_eq!(browser.clicks(), clicks_before);
}

async fn the_second_operator_is_told_and_the_first_response_stays(
    shop: &ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    let failure = shop.fail(charge("/payments/declined")).await;
    let client = &browser.chromium.client;

    let preview = async |by: &str, body: &str| {
        browser
            .open(&record_page(console, &failure.record_id))
            .await;
        describe_response(browser, by, body).await;
        browser.click("#resolve").await;
        browser.assert_shows("#body", body).await;
    };

    // Ben's preview stays open in one tab, while Ada resolves the record in another.
    preview("Ben", r#"{"id":"pay_8"}"#).await;
    let bens_tab = client.window().await.unwrap();
    client
        .switch_to_window(client.new_window(true).await.unwrap().handle)
        .await
        .unwrap();

    preview("Ada", RECEIPT).await;
    browser.click("#confirm").await;
    browser.assert_shows(".notice", "Resolved").await;

    client.switch_to_window(bens_tab).await.unwrap();
    browser.click("#confirm").await;
    browser
        .assert_shows(".notice", "The record has changed meanwhile")
        .await;
    browser.assert_shows(".time-line", "Resolved by Ada").await;
    assert_eq!(browser.text("#body").await, RECEIPT);
    assert_resolved(shop, &failure, RECEIPT).await;
    assert_eq!(
        browser.text("#note").await,
        "",
        "the form for forgetting the record must not inherit Ben's note for his resolution"
    );
    looks::check(browser, "second-operator").await;

    // A correction starts from Ada's response.
    assert_eq!(browser.text("#status").await, "201");
    assert_eq!(browser.text("#data").await, RECEIPT);
    browser
        .assert_shows("#headers", "location: /payments/pay_7")
        .await;
}

async fn a_decision_can_be_reloaded_and_shared(
    shop: &ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    let failure = shop.fail(charge("/payments/declined")).await;
    let record = record_page(console, &failure.record_id);
    let client = &browser.chromium.client;

    browser.open(&record).await;
    browser.fill(&[("#by", "Lea"), ("#note", "<i>INC-7")]).await;
    browser.click("#release").await;
    browser.click("#confirm").await;
    browser.assert_shows(".notice.good", "Released").await;
    let result = browser.address().await;
    assert!(
        !result.contains("Lea") && !result.contains("INC"),
        "{result}"
    );

    client.refresh().await.unwrap();
    browser.assert_shows(".notice.good", "Released").await;

    // The way back leads to the record, where a colleague also learns what has happened.
    client.back().await.unwrap();
    browser
        .assert_shows("#decided", "released by Lea: <i>INC-7")
        .await;
    assert_eq!(browser.count(".notice").await, 0);
    looks::check(browser, "released-by-a-colleague").await;

    // The retry runs and fails again. No address of the decision releases that new record.
    shop.fail(failure.request.clone()).await;
    browser.open(&result).await;
    browser
        .assert_shows(
            ".notice.good",
            "Released. The record may have changed since",
        )
        .await;
    browser.open(&format!("{record}/change")).await;
    assert_eq!(browser.address().await, record);
    assert_eq!(shop.send(&failure.request).await.status, 424);
    assert_eq!(shop.executions(&failure.request), 2);
}

/// Fills in the form for a resolution with 201, a `location` and this body.
pub async fn describe_response(browser: &Browser, by: &str, body: &str) {
    let why = "INC-4711: the bank has booked it";
    let location = "location: /payments/pay_7";
    browser
        .fill(&[
            ("#by", by),
            ("#note", why),
            ("#status", "201"),
            ("#headers", location),
            ("#data", body),
        ])
        .await;
}

/// Asserts that the retry gets the described response, and that the service ran only once.
async fn assert_resolved(shop: &ShopBehindEnvoy, failure: &Failure, body: &str) {
    let retry = shop.send(&failure.request).await;
    assert_eq!(
        (retry.status, retry.is_replay(), retry.text().as_str()),
        (201, true, body)
    );
    assert_eq!(retry.header("location"), Some("/payments/pay_7"));
    assert_eq!(shop.executions(&failure.request), 1);
}
