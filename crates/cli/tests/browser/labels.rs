//! From an order number to its record, and from a filter to the release of several records.

use testkit::console::Console;
use testkit::*;

use crate::browser::Browser;
use crate::hostile::{assert_inert, hostile};
use crate::looks;
use crate::shop_behind_envoy::{Failure, ShopBehindEnvoy, charge, page};

/// The checks share one browser and one Envoy, and look at the same three failed records.
#[tokio::test(flavor = "multi_thread")]
async fn an_order_number_finds_its_record_and_several_are_released_at_once() {
    let (shop, browser) = tokio::join!(ShopBehindEnvoy::start(), Browser::start());
    let console = shop.console(&[]);
    shop.service.respond(
        "/payments/busy",
        Reply::status(500).chunk("the ledger is locked"),
    );

    // Three payments fail: one with a 500, and two by a reset, with hostile order numbers.
    let long_order = hostile("order", 400);
    let ledger_failure = shop
        .fail(charge("/payments/busy").header("x-order", "100482"))
        .await;
    let resets = [
        shop.fail(charge("/payments/reset").header("x-order", "A-17\u{202e}81"))
            .await,
        shop.fail(charge("/orders/reset").header("x-order", &long_order))
            .await,
    ];

    the_overview_shows_hostile_order_numbers_as_text(&console, &browser, &long_order).await;
    a_search_finds_the_order_number(&browser, &ledger_failure).await;
    a_records_page_has_the_whole_order_number(&console, &browser, &resets[1], &long_order).await;
    select_the_two_resets(&console, &browser).await;
    release_the_selected_records(&browser).await;

    // The retries of the released payments run, and the third payment stays blocked.
    for (failure, executions) in [(&resets[0], 2), (&resets[1], 2), (&ledger_failure, 1)] {
        shop.send(&failure.request).await;
        assert_eq!(shop.executions(&failure.request), executions);
    }
}

/// U+202E would reverse the text behind it, so the page shows it as an escape. Of a long order
/// number, the overview shows only the start.
async fn the_overview_shows_hostile_order_numbers_as_text(
    console: &Console,
    browser: &Browser,
    long_order: &str,
) {
    browser.open(console.url()).await;
    browser.wait_for_final("#unknown a").await;
    assert_inert(
        browser,
        "labels-overview",
        &["A-17\\u{202e}81", &long_order[..120]],
    )
    .await;
}

/// Both the list of results and the record's page show the facts of the payment that failed with
/// 500.
async fn a_search_finds_the_order_number(browser: &Browser, ledger_failure: &Failure) {
    browser.fill(&[("#q", "100482")]).await;
    browser.enter().await;
    browser
        .wait_for_final(&format!("#listed #record-{}", ledger_failure.record_id))
        .await;
    let key = ledger_failure.request.value("idempotency-key").unwrap();
    let facts = [
        "500",
        "/payments/busy",
        key,
        "100482",
        "the ledger is locked",
    ];
    assert_inert(browser, "labels-search", &facts).await;
    browser.click("#listed a").await;
    browser.wait_for("#request").await;
    assert_inert(browser, "labels-record", &facts).await;
}

async fn a_records_page_has_the_whole_order_number(
    console: &Console,
    browser: &Browser,
    failure: &Failure,
    long_order: &str,
) {
    browser
        .open(&page(console, &format!("/records/{}", failure.record_id)))
        .await;
    assert_inert(browser, "labels-hostile", &[long_order]).await;
}

async fn select_the_two_resets(console: &Console, browser: &Browser) {
    browser.open(&page(console, "/")).await;
    browser.tab_to("#reason").await;
    // Typing R in the list of reasons selects the reset.
    browser.press(&['r']).await;
    browser.click("#apply-filter").await;
    browser.wait_for_final("#listed a").await;
    browser.click("#choose-all").await;

    // The appended text makes the list differ from the one that a refresh gets. The two records
    // must stay selected.
    browser
        .run("document.getElementById('matches').append('outdated'); return refresh()")
        .await;
    assert_eq!(browser.count("input:checked").await, 2);
}

async fn release_the_selected_records(browser: &Browser) {
    browser.click("#release-chosen").await;
    browser
        .fill(&[("#by", "Ada"), ("#note", "neither has reached the service")])
        .await;
    looks::check(browser, "release-several").await;
    browser.click("#confirm").await;
    browser.wait_for("#released").await;
    assert_inert(browser, "released-several", &["Released 2 of 2 records"]).await;
    browser.click("#to-decisions").await;
    browser.wait_for("#decisions").await;
    assert_inert(browser, "decisions", &["released by Ada", "A-17"]).await;
}
