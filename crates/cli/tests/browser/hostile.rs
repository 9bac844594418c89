//! The console's pages with hostile texts from clients, services, operators and Redis, and its
//! pages about mistakes.
//!
//! The texts have markup that would set `window.ran` or create the element `#planted` if a page
//! didn't escape it.

use testkit::console::Console;
use testkit::*;

use crate::browser::Browser;
use crate::looks;
use crate::shop_behind_envoy::{Failure, ShopBehindEnvoy, charge, page, record_page, redis_key};

/// Markup that breaks out of an attribute and a text area. It has no space, so it is a valid
/// request id, and a line can't break in it.
const MARKUP: &str =
    r#""'></textarea><script>ran=1</script><img/src=x/onerror=ran=1><i/id=planted>&lt;"#;

/// Returns one long word: the label and the markup, padded with the wide letter W to this length.
/// The tests choose lengths that are far wider than a phone's screen.
pub fn hostile(label: &str, length: usize) -> String {
    format!("{:W<length$}", [label, MARKUP].concat())
}

/// The scenarios share one browser and one console.
#[tokio::test(flavor = "multi_thread")]
async fn hostile_texts_are_shown_as_text_and_fit_a_phone() {
    let (mut shop, browser) = tokio::join!(ShopBehindEnvoy::start(), Browser::start());
    let console = shop.console(&[]);
    the_console_asks_for_its_token(&console, &browser).await;
    a_hostile_response_is_inert(&shop, &console, &browser).await;
    a_hostile_record_and_its_resolution_are_inert(&shop, &console, &browser).await;
    the_overview_says_that_redis_is_down(&mut shop, &console, &browser).await;
    a_planted_script_is_blocked_and_logged(&browser).await;
}

/// Without the token in its address, the console asks for it.
async fn the_console_asks_for_its_token(console: &Console, browser: &Browser) {
    browser.open(&page(console, "/")).await;
    looks::check(browser, "sign-in").await;
    browser.wait_for("input:focus").await;
    browser
        .paste(console.url().split_once("token=").unwrap().1)
        .await;
    browser.enter().await;
    browser.wait_for("#survey").await;
    assert_eq!(browser.address().await, page(console, "/"));
    looks::check(browser, "empty").await;
}

/// A stored response has a hostile header and body. The operator then forgets its record.
async fn a_hostile_response_is_inert(shop: &ShopBehindEnvoy, console: &Console, browser: &Browser) {
    let (header, body) = (
        hostile("header", 300),
        format!("\n</pre>{}\n\u{202e}reversed", hostile("body", 600)),
    );
    let reply = Reply::ok(body.clone())
        .header("content-type", "text/html")
        .header("x-note", &header);
    shop.service.respond("/orders/hostile", reply);
    let request = charge("/orders/hostile");
    assert_eq!(shop.send(&request).await.status, 200);
    browser
        .open(&record_page(console, &shop.record_id_of(&request).await))
        .await;
    assert_eq!(browser.text("#body").await, body);
    assert_inert(browser, "hostile-response", &[&header]).await;

    browser.tab_to("#show-forget").await;
    browser.enter().await;
    browser
        .fill(&[("#by", "Ada"), ("#note", "a test order")])
        .await;
    browser.click("#forget").await;
    browser.wait_for("#confirm").await;
    looks::check(browser, "forget").await;
    browser.click("#confirm").await;
    browser.assert_shows(".notice", "Removed").await;
    looks::check(browser, "forgotten").await;
    assert_eq!(shop.executions(&request), 1);
}

/// A failed record has a hostile request id, trace id and rule. The operator resolves it with
/// hostile input.
async fn a_hostile_record_and_its_resolution_are_inert(
    shop: &ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    let (id, trace, rule) = (
        hostile("id", 128),
        hostile("trace", 128),
        hostile("rule", 200),
    );
    let (_, payment) = new_payment("/payments/declined");
    let request = payment.header("x-request-id", &id);
    let failure = shop.fail(request.header("x-b3-traceid", &trace)).await;
    shop.fail(charge("/payments/reset")).await;

    // The filter refuses such a rule name, so the test writes it into Redis. The longest reason and
    // a creation in 1970 make the record's row as wide as it can be.
    let widest = [
        ("rule", rule.as_str()),
        ("reason", "intermediary"),
        ("created", "1"),
    ];
    shop.redis
        .blocking()
        .set_fields(&redis_key(&failure.record_id), &widest);
    browser.open(&page(console, "/?again")).await;
    browser.wait_for_final("#unknown a").await;
    assert_inert(browser, "hostile-overview", &[&id, &rule]).await;

    browser.fill(&[("#q", &id)]).await;
    browser.enter().await;
    browser.wait_for_final("#matches a").await;
    assert_inert(browser, "hostile-search", &[&id, &rule]).await;

    browser.click("#matches a").await;
    resolve_with_hostile_input(shop, browser, &failure, &[&id, &trace, &rule]).await;
}

/// Starts on the page of the failed record, which shows the hostile `record_texts`.
async fn resolve_with_hostile_input(
    shop: &ShopBehindEnvoy,
    browser: &Browser,
    failure: &Failure,
    record_texts: &[&str],
) {
    // The first try has markup as its status, so the form comes back with all that was entered.
    let (by, note) = (hostile("by", 100), hostile("note", 300));
    let (header, body) = (
        format!("x-note: {}", hostile("header", 300)),
        hostile("body", 600),
    );
    browser.fill(&[("#by", &by), ("#note", &note)]).await;
    browser.tab_to("select").await;
    browser.press(&['p']).await;
    let response = [("#status", MARKUP), ("#headers", &header), ("#data", &body)];
    browser.fill(&response).await;
    browser.click("#resolve").await;
    browser
        .assert_shows(".notice", "Status: expected a number")
        .await;
    for (field, entered) in [("#by", by.as_str()), ("#note", &note)]
        .into_iter()
        .chain(response)
    {
        assert_eq!(browser.text(field).await, entered);
    }
    assert_inert(browser, "hostile-form", record_texts).await;

    // The second try replaces the status with a valid one.
    browser.fill(&[("#status", "201")]).await;
    browser.click("#resolve").await;
    browser.wait_for("#confirm").await;
    assert_inert(browser, "hostile-preview", &[&by, &note, &header, &body]).await;
    browser.click("#confirm").await;
    browser.assert_shows(".notice", "Resolved").await;
    assert_inert(browser, "hostile-resolved", &[&by, &note, &header, &body]).await;

    // The client gets the operator's body, unchanged.
    let retry = shop.send(&failure.request).await;
    assert_eq!(
        (
            retry.status,
            retry.text(),
            shop.executions(&failure.request)
        ),
        (201, body, 1)
    );
}

async fn the_overview_says_that_redis_is_down(
    shop: &mut ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    shop.redis.kill();
    browser.open(&page(console, "/")).await;
    browser
        .assert_shows(".notice", "Redis is not available")
        .await;
    looks::check(browser, "redis-down").await;
}

/// The other scenarios expect an empty log of the browser. This one adds a script to the page on
/// purpose, to show that the Content Security Policy blocks it and that the log reports that.
async fn a_planted_script_is_blocked_and_logged(browser: &Browser) {
    browser
        .run("document.body.insertAdjacentHTML('beforeend', '<img src=/icon.svg onload=ran=1>')")
        .await;
    let is_violation = |line: &String| line.contains("Content Security Policy");
    eventually("a violation in the log", async || {
        browser.complaints().await.iter().any(is_violation)
    })
    .await;
    assert_eq!(browser.run("return 'ran' in window").await, false);
}

/// The page shows each text as it is, and none of them has become an element or has run.
pub async fn assert_inert(browser: &Browser, name: &str, texts: &[&str]) {
    looks::check(browser, name).await;
    for text in texts {
        browser.assert_shows("main", text).await;
    }
    assert_eq!(
        browser.count("#planted, img, body script").await,
        0,
        "{name}"
    );
    assert_eq!(browser.run("return 'ran' in window").await, false, "{name}");
}
