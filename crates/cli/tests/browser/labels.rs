//! From an order number to its record, and from a filter to the release of several records.
//!
//! A record has *labels*, such as its path and here the header `x-order`, which the console shows
//! and searches. The shop's service hangs up on `/reset`. `assert_inert` checks that a page shows
//! the given texts as text, and takes a screenshot with the given name.

use testkit::*;

use crate::browser::Browser;
use crate::hostile::{assert_inert, hostile};
use crate::looks;
use crate::shop::{Shop, charge, page};

#[tokio::test(flavor = "multi_thread")]
async fn an_order_number_finds_its_record_and_several_are_released_at_once() {
    let (shop, browser) = tokio::join!(Shop::start(), Browser::start());
    let console = shop.console(&[]);
    shop.service.respond(
        "/payments/busy",
        Reply::status(500).chunk("the ledger is locked"),
    );

    // Three payments fail: one with a 500, and two by a reset, with hostile order numbers.
    let long_order = hostile("order", 400);
    let wanted = shop
        .fail(charge("/payments/busy").header("x-order", "100482"))
        .await;
    let resets = [
        shop.fail(charge("/payments/reset").header("x-order", "A-17\u{202e}81"))
            .await,
        shop.fail(charge("/orders/reset").header("x-order", &long_order))
            .await,
    ];

    // The overview escapes the mark that reverses text, and shows the start of the long number.
    browser.open(console.url()).await;
    browser.wait_for_final("#unknown a").await;
    assert_inert(
        &browser,
        "labels-overview",
        &["A-17\\u{202e}81", &long_order[..120]],
    )
    .await;

    // A search for the order number finds its record, and both pages have its facts.
    browser.fill(&[("#q", "100482")]).await;
    browser.enter().await;
    browser
        .wait_for_final(&format!("#listed #record-{}", wanted.digits))
        .await;
    let key = wanted.request.value("idempotency-key").unwrap();
    let facts = [
        "500",
        "/payments/busy",
        key,
        "100482",
        "the ledger is locked",
    ];
    assert_inert(&browser, "labels-search", &facts).await;
    browser.click("#listed a").await;
    browser.wait_for("#request").await;
    assert_inert(&browser, "labels-record", &facts).await;

    // A record's own page has the whole of a long label.
    browser
        .open(&page(&console, &format!("/records/{}", resets[1].digits)))
        .await;
    assert_inert(&browser, "labels-hostile", &[&long_order]).await;

    // Filter by the reason, where the key R chooses the reset, and tick all that is left.
    browser.open(&page(&console, "/")).await;
    browser.tab_to("#reason").await;
    browser.press(&['r']).await;
    browser.click("#apply-filter").await;
    browser.wait_for_final("#listed a").await;
    browser.click("#choose-all").await;
    // The ticks survive when the list is replaced, as it is while the console reads the store.
    browser
        .run("document.getElementById('matches').append('outdated'); return refresh()")
        .await;
    assert_eq!(browser.count("input:checked").await, 2);

    browser.click("#release-chosen").await;
    browser
        .fill(&[("#by", "Ada"), ("#note", "neither has reached the service")])
        .await;
    looks::check(&browser, "release-several").await;
    browser.click("#confirm").await;
    browser.wait_for("#released").await;
    assert_inert(&browser, "released-several", &["Released 2 of 2 records"]).await;
    browser.click("#to-decisions").await;
    browser.wait_for("#decisions").await;
    assert_inert(&browser, "decisions", &["released by Ada", "A-17"]).await;

    // The retries of the released payments run, and the third payment stays blocked.
    for (failure, executions) in [(&resets[0], 2), (&resets[1], 2), (&wanted, 1)] {
        shop.send(&failure.request).await;
        assert_eq!(shop.executions(&failure.request), executions);
    }
}
