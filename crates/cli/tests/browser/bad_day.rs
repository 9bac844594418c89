//! The console on a bad day: thousands of blocked payments, more that fail, and a store that stops.

use serde_json::json;
use testkit::cli::database::Database;
use testkit::cli::on_call::console;
use testkit::cli::{Config, command};
use testkit::console::Console;
use testkit::*;

use crate::browser::Browser;
use crate::looks;
use crate::resolving::describe_response;
use crate::shop_behind_envoy::{page, record_page};

/// Copies the record `KEYS[1]` 4,999 times. The higher a copy's ID is, the older it is, but two
/// copies share each millisecond.
const COPY: &str = "
    local created = tonumber(redis.call('HGET', KEYS[1], 'created'))
    for number = 1, 4999 do
        local key = string.format('idem:%064x', number)
        redis.call('COPY', KEYS[1], key)
        redis.call('HSET', key, 'created', string.format('%.0f', created - 1 - math.floor((number - 1) / 2)))
    end
    return 1";

const RECEIPT: &str = r#"{"id":"pay_7"}"#;

/// The scenarios share one browser, and the first five share one Redis and one console.
#[tokio::test(flavor = "multi_thread")]
async fn many_blocked_payments_and_an_outage_stay_easy_to_handle() {
    let (mut redis, browser) = tokio::join!(Redis::start(), Browser::start());
    let config = Config::payments(json!({}));
    let console = Console::start(console(
        &redis.blocking().url(),
        &["--config", &config.file()],
    ));
    // In the default window, the first row of a list begins behind the list's buttons.
    let screen = json!({"width": 1200, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    browser
        .chromium
        .devtools("Emulation.setDeviceMetricsOverride", screen)
        .await;
    browser.open(console.url()).await;

    searches_take_any_state_a_comma_and_a_short_id(&redis, &console, &browser).await;
    a_ticked_list_holds_still(&redis, &console, &browser).await;
    going_back_ticks_the_same_records(&redis, &browser).await;
    an_outage_is_noticed_and_loses_no_form(&mut redis, &console, &browser).await;
    the_oldest_of_5000_is_two_clicks_away(&redis, &console, &browser).await;
    a_large_release_can_be_checked_and_is_found_afterwards(&console, &browser).await;
    a_locked_sqlite_file_is_reported_within_seconds(&browser).await;
}

fn id_of(key: &str) -> &str {
    key.strip_prefix(record::PREFIX).unwrap()
}

async fn wait_for_text(browser: &Browser, selector: &str, text: &str) {
    browser
        .wait_until(&format!(
            "document.querySelector({selector:?})?.innerText.includes({text:?})"
        ))
        .await;
}

/// Follows a link, goes back, and waits for the element.
async fn leave_and_return(browser: &Browser, link: &str, selector: &str) {
    let address = browser.address().await;
    browser.click(link).await;
    browser
        .wait_until(&format!("location.href !== {address:?}"))
        .await;
    browser.chromium.client.back().await.unwrap();
    browser.wait_for(selector).await;
    assert_eq!(browser.address().await, address);
}

async fn assert_in_sight(browser: &Browser, selector: &str) {
    browser.wait_for(selector).await;
    let script = format!(
        "return document.querySelector({selector:?}).getBoundingClientRect().bottom <= innerHeight"
    );
    assert_eq!(browser.run(&script).await, true, "{selector}");
}

async fn searches_take_any_state_a_comma_and_a_short_id(
    redis: &Redis,
    console: &Console,
    browser: &Browser,
) {
    let key = redis.blocking().failed(0xeb19_260d << 32);
    let labels = json!({"caller": "acme", "order": "A-17"}).to_string();
    redis.blocking().set_fields(&key, &[("labels", &labels)]);
    let link = format!("#record-{}", id_of(&key));

    browser.click("#state option[value='']").await;
    browser.click("#apply-filter").await;
    browser.wait_for_final(&format!("#listed {link}")).await;

    browser.open(&page(console, "/search?q=acme,+A-17")).await;
    browser.wait_for_final(&format!("#listed {link}")).await;

    browser.open(&page(console, "/search?q=eb19260d")).await;
    browser.wait_for_final(&format!("#alike {link}")).await;
    assert_eq!(browser.count("#gaps").await, 0);
}

async fn a_ticked_list_holds_still(redis: &Redis, console: &Console, browser: &Browser) {
    let position =
        "return [...document.querySelectorAll('input:checked, #release-chosen, .in-sight')]
        .map((part) => part.getBoundingClientRect()).map(({ top, height }) => [top, height])";
    browser.open(&page(console, "/?again")).await;
    browser
        .wait_for_final("#unknown input[type=checkbox]")
        .await;
    browser.click("#unknown input[type=checkbox]").await;
    // The page is as if the row had been ticked during a count.
    let bar = "<div class=progress data-busy><progress></progress></div>";
    browser
        .run(&format!(
            "document.getElementById('survey').insertAdjacentHTML('afterbegin', '{bar}')"
        ))
        .await;
    let before = browser.run(position).await;

    // A new count spares the test the wait for the page's own.
    redis.blocking().failed(2);
    browser.run("return fetch('/?again').then(refresh)").await;
    wait_for_text(browser, "#news", "has 2 records").await;
    browser.wait_for_final(".totals").await;
    browser.assert_shows("#survey", "2 records").await;
    assert_eq!(
        (
            browser.run(position).await,
            browser.count("#unknown a").await
        ),
        (before, 1)
    );

    browser.click("input:checked").await;
    assert_eq!(browser.count("#unknown a").await, 2);
}

/// The overview is open at an address that counts again, and has the previous step's two records.
async fn going_back_ticks_the_same_records(redis: &Redis, browser: &Browser) {
    let ticked = "return [...document.querySelectorAll('input:checked')].map((box) => box.name)";
    browser.click("#unknown input[type=checkbox]").await;
    let before = browser.run(ticked).await;
    browser.click("#release-chosen").await;
    browser.wait_for("#confirm").await;

    // The new record takes the place of the ticked row.
    redis.blocking().failed(3);
    browser.chromium.client.back().await.unwrap();
    browser.wait_for("input:checked").await;
    assert_eq!(browser.run(ticked).await, before);

    browser.click("input:checked").await;
    wait_for_text(browser, "#unknown", "3 records").await;
}

/// The overview stays open in one tab, and a preview in another.
async fn an_outage_is_noticed_and_loses_no_form(
    redis: &mut Redis,
    console: &Console,
    browser: &Browser,
) {
    let client = &browser.chromium.client;
    let overview_tab = client.window().await.unwrap();
    let form_tab = client.new_window(true).await.unwrap().handle;
    let fail = |redis: &Redis| {
        let key = redis.blocking().failed(1);
        redis.blocking().set_fields(&key, &[("rule", "payments")]);
        key
    };
    let key = fail(redis);

    client.switch_to_window(form_tab.clone()).await.unwrap();
    browser.open(&record_page(console, id_of(&key))).await;
    describe_response(browser, "Ada", RECEIPT).await;
    browser.click("#resolve").await;
    browser.wait_for("#confirm").await;
    leave_and_return(browser, "#to-decisions", "#confirm").await;
    let address = browser.address().await;
    assert!(
        !address.contains("Ada") && !address.contains("pay_7"),
        "{address}"
    );

    redis.kill();
    browser.click("#confirm").await;
    wait_for_text(browser, ".notice", "Nothing was changed").await;
    leave_and_return(browser, "#to-decisions", "#confirm").await;
    browser
        .assert_shows(
            ".notice",
            "check the address in the console's options, and whether Redis runs",
        )
        .await;
    looks::check(browser, "try-again").await;
    client.switch_to_window(overview_tab).await.unwrap();
    wait_for_text(browser, "#survey", "Redis is not available").await;

    // Redis restarts without its data.
    redis.restart().await;
    fail(redis);
    browser.wait_for_final(".totals").await;

    client.close_window().await.unwrap();
    client.switch_to_window(form_tab).await.unwrap();
    browser.click("#confirm").await;
    assert_eq!(browser.text("#body").await, RECEIPT);
    assert_eq!(redis.blocking().field(&key, "resolved_by"), "Ada");
    assert_eq!(console.audit_lines().len(), 1);
}

async fn the_oldest_of_5000_is_two_clicks_away(
    redis: &Redis,
    console: &Console,
    browser: &Browser,
) {
    let first_row = "return document.querySelector('#listed a').id";
    let id = |number: u64| format!("{number:064x}");
    redis.ask(&["FLUSHALL"]).await;
    let newest = redis.blocking().failed(1 << 60);
    redis.ask(&["EVAL", COPY, "1", &newest]).await;

    browser.open(&page(console, "/?again")).await;
    browser.wait_for_final("#oldest-first").await;
    browser.assert_shows("#unknown", "5,000 records").await;

    browser.click("#oldest-first").await;
    // The search reads the newest record first, and must not offer it meanwhile.
    browser.wait_for("#listed a").await;
    assert_eq!(
        browser.run(first_row).await,
        format!("record-{}", id(4_999))
    );
    browser.wait_for_final("#next-page").await;
    browser
        .assert_shows("#pages", "5,000 records. This page has 1 to 1,000.")
        .await;
    assert_in_sight(browser, "#release-chosen").await;
    let list = browser.address().await;
    browser.click("#listed a").await;
    browser.wait_for("#next-retry").await;
    assert_eq!(browser.address().await, record_page(console, &id(4_999)));

    // The first page ends with 3,999, which is as old as 4,000.
    browser.open(&list).await;
    browser.wait_for_final("#next-page").await;
    browser.click("#next-page").await;
    browser.wait_for_final("#first-page").await;
    browser
        .assert_shows("#pages", "5,000 records. This page has 1,001 to 2,000.")
        .await;
    assert_eq!(
        browser.run(first_row).await,
        format!("record-{}", id(4_000))
    );
}

/// The overview has the 100 newest of the previous step's records.
async fn a_large_release_can_be_checked_and_is_found_afterwards(
    console: &Console,
    browser: &Browser,
) {
    browser.open(&page(console, "/")).await;
    browser.wait_for_final("#choose-all").await;
    browser.click("#choose-all").await;
    browser.click("#release-chosen").await;
    assert_in_sight(browser, "#confirm").await;
    let short_id = browser.text("#ready a").await;
    leave_and_return(browser, "#ready a", "#confirm").await;
    assert_eq!(console.audit_lines().len(), 1);

    browser.click("#by").await;
    browser.fill(&[("#by", "Bob"), ("#note", "INC-8")]).await;
    browser.click("#confirm").await;
    wait_for_text(browser, "h1", "Released 100 of 100").await;

    for text in [short_id, format!("{:064x}", 1)] {
        browser
            .open(&page(console, &format!("/search?q={text}")))
            .await;
        browser.assert_shows("#decided", "released by Bob").await;
    }
}

async fn a_locked_sqlite_file_is_reported_within_seconds(browser: &Browser) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("records.db");
    let database = Database::create(file.to_str().unwrap());
    let key = database.failed(1);
    let console = Console::start(command(&database.arguments(&["console"])));
    browser.open(console.url()).await;
    browser.open(&record_page(&console, id_of(&key))).await;
    browser.fill(&[("#by", "Ada"), ("#note", "INC-7")]).await;
    browser.click("#release").await;
    browser.wait_for("#confirm").await;

    let lock = rusqlite::Connection::open(&file).unwrap();
    lock.execute_batch("BEGIN IMMEDIATE").unwrap();
    let began = std::time::Instant::now();
    browser.click("#confirm").await;
    browser
        .assert_shows(".notice", "locked it. Nothing was changed")
        .await;
    // Eight whole timeouts would take 40 seconds.
    assert!(began.elapsed().as_secs() < 30);
    assert!(console.audit_lines().is_empty());

    drop(lock);
    // Going back sends no confirmation.
    leave_and_return(browser, "#to-decisions", ".notice.bad").await;
    assert!(console.audit_lines().is_empty());
    browser.click("#release").await;
    browser.click("#confirm").await;
    browser.assert_shows(".notice", "Released").await;
    assert_eq!(console.audit_lines()[0]["note"], "INC-7");
}
