//! The console's overview, which changes while an operator uses it.
//!
//! It lists the failed and abandoned records in `#unknown` and the running ones in `#running`, and
//! has a chart of the traffic. The page fills in while the console surveys all records.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use testkit::console::Console;
use testkit::*;
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::TcpStream;

use crate::browser::Browser;
use crate::looks;
use crate::shop_behind_envoy::{ShopBehindEnvoy, charge, redis_key};

/// A script for Redis that copies the record `KEYS[1]` to `ARGV[1]` new keys. A store key has 64
/// hex digits, so the script extends the 40 of a SHA-1 by 24.
const COPY: &str = "
    local record = redis.call('DUMP', KEYS[1])
    for number = 1, tonumber(ARGV[1]) do
        local digits = redis.sha1hex(KEYS[1] .. number)
        redis.call('RESTORE', 'idem:' .. digits .. digits:sub(1, 24), 0, record)
    end";

/// The two scenarios share one browser and one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn the_overview_fills_in_and_refreshes_and_keeps_the_focus() {
    let (shop, browser) = tokio::join!(ShopBehindEnvoy::start(), Browser::start());
    let running = create_incidents(&shop).await;
    the_chart_follows_the_traffic(&shop, &browser).await;
    running.barrier.open();
    assert_eq!(running.pending.finish().await.unwrap().status, 200);
    many_records_fill_in_without_a_reload(&shop, &browser).await;
}

/// Leaves five failed records and an abandoned one of the last hours, and a request that runs.
async fn create_incidents(shop: &ShopBehindEnvoy) -> HeldRequest {
    let redis = shop.redis.blocking();

    // The ages only spread the records over the last hours.
    for (path, age_in_seconds, is_abandoned) in [
        ("/payments/slow", 95, false),
        ("/payments/reset", 412, false),
        ("/orders/declined", 1_310, false),
        ("/payments/slow", 2_875, false),
        ("/refunds/declined", 8_040, false),
        ("/orders/reset", 11_520, true),
    ] {
        let key = redis_key(&shop.fail(charge(path)).await.record_id);
        let created = redis.field(&key, "created").parse::<u64>().unwrap() - age_in_seconds * 1000;
        redis.set_fields(&key, &[("created", &created.to_string())]);

        // An abandoned record is in flight, with a lease that has ended: here after one minute.
        if is_abandoned {
            redis.set_fields(
                &key,
                &[
                    ("state", "in_flight"),
                    ("lease_until", &(created + 60_000).to_string()),
                ],
            );
        }
    }

    HeldRequest::start(&shop.envoy, &shop.service, Protocol::Http1, "/payments").await
}

async fn the_chart_follows_the_traffic(shop: &ShopBehindEnvoy, browser: &Browser) {
    let (port, admin) = (Port::new(), format!("http://{}", shop.envoy.admin_addr()));
    let console = shop.console(&["--admin", &admin, "--listen", &port.addr().to_string()]);
    browser.open(console.url()).await;
    browser.wait_for("#running a").await;

    // A refresh must disturb neither this text nor the focus.
    browser.fill(&[("#q", "half typed")]).await;
    browser.tab_to("#running a").await;

    trade_until_the_chart_is_replaced(shop, browser).await;
    assert!(browser.has_focus("#running a").await);
    assert_eq!(browser.text("#q").await, "half typed");

    // It lists the six incidents, and draws executions, replays and refusals.
    assert_eq!(
        (
            browser.count("#unknown a").await,
            browser.count("polyline").await
        ),
        (6, 3)
    );
    looks::check(browser, "overview").await;

    publish_a_screenshot_on_request(shop, &console, browser).await;
    the_page_notices_the_end_of_its_console(console, browser).await;
}

/// Sends traffic until a refresh has replaced the chart, and no count in its legend is 0.
async fn trade_until_the_chart_is_replaced(shop: &ShopBehindEnvoy, browser: &Browser) {
    browser
        .run("window.chart = document.querySelector('#traffic svg')")
        .await;
    let refreshed = "window.chart?.isConnected === false && !/: 0\\b/.test(document.querySelector('.legend').innerText)";
    let is_refreshed = Cell::new(false);
    let wait = async {
        browser.wait_until(refreshed).await;
        is_refreshed.set(true);
    };
    tokio::join!(wait, trade(shop, |_| is_refreshed.get()));
}

/// With `SCREENSHOTS=1`, makes the picture for the documents, after a minute of traffic.
async fn publish_a_screenshot_on_request(
    shop: &ShopBehindEnvoy,
    console: &Console,
    browser: &Browser,
) {
    if std::env::var_os("SCREENSHOTS").is_some_and(|value| value == "1") {
        trade(shop, |seconds| seconds > 60.0).await;
        browser.open(console.url()).await;
        browser.wait_for_final("#q:focus").await;
        browser.run("document.activeElement.blur()").await;
        looks::publish(browser, "docs/images/console.png").await;
    }
}

async fn the_page_notices_the_end_of_its_console(console: Console, browser: &Browser) {
    drop(console);
    browser.run("return refresh()").await;
    browser
        .assert_shows("#survey [role=alert]", "The console no longer answers")
        .await;

    // Leave the page, so that it stops refreshing. The log has only its failed connections.
    browser.open("about:blank").await;
    let complaints = browser.complaints().await;
    assert!(
        complaints.iter().all(|line| line.contains("net::ERR_")),
        "{complaints:?}"
    );
}

/// Sends purchases in waves, some retries, and a few reused keys. `is_over` gets the seconds so
/// far.
async fn trade(shop: &ShopBehindEnvoy, is_over: impl Fn(f64) -> bool) {
    let start = Instant::now();
    for number in (0_u64..).take_while(|_| !is_over(start.elapsed().as_secs_f64())) {
        // A tenth are refunds, three tenths orders, and the rest payments.
        let request = charge(match number % 10 {
            0 => "/refunds",
            1..4 => "/orders",
            _ => "/payments",
        });
        assert_eq!(shop.send(&request).await.status, 201);

        // The numbers from here on only give the chart a lifelike shape.
        let seconds = start.elapsed().as_secs_f64();
        let is_retry_storm = (30.0..40.0).contains(&seconds);
        if number % if is_retry_storm { 2 } else { 6 } == 0 {
            assert!(shop.send(&request).await.is_replay());
        }
        if number % 19 == 0 {
            assert_eq!(shop.send(&request.body("amount=2")).await.status, 422);
        }

        let pause = 0.035 + 0.008 * (seconds / 6.0).sin() + 0.004 * (seconds / 1.3).sin();
        tokio::time::sleep(Duration::from_secs_f64(pause)).await;
    }
}

/// A survey that is held halfway shows what it has so far, and goes on to the end in the same page.
async fn many_records_fill_in_without_a_reload(shop: &ShopBehindEnvoy, browser: &Browser) {
    shop.redis.ask(&["FLUSHALL"]).await;
    let completed = charge("/payments");
    assert_eq!(shop.send(&completed).await.status, 201);
    let failed = shop.fail(charge("/payments/reset")).await.record_id;

    // With their copies, there are 20,000 completed records and 90 failed ones.
    for (record_id, copies) in [
        (shop.record_id_of(&completed).await, "19999"),
        (failed, "89"),
    ] {
        shop.redis
            .ask(&["EVAL", COPY, "1", &redis_key(&record_id), copies])
            .await;
    }

    // The console gets the first megabyte of Redis's replies, and the rest once the barrier opens.
    let rest = Barrier::new();
    let gate = gate(shop.redis.addr(), 1_000_000, &rest);
    let console = shop.console_on(gate.addr, &["--timeout", "2m"]);
    browser.open(console.url()).await;

    browser
        .wait_until(
            "document.querySelector('progress')?.value > 0 && document.querySelector('#unknown a')",
        )
        .await;
    browser.assert_shows("#survey", "so far").await;

    // Focus a row, and remember its link, to see later that the list was replaced and the focus
    // kept.
    browser.tab_to("#unknown a").await;
    let row = browser
        .run("window.link = document.activeElement; return window.link.id")
        .await;
    looks::check(browser, "filling-in").await;

    rest.wait_arrived(1, PATIENCE).await;
    rest.open();

    // On a busy machine, the whole survey can outlast the limit of one wait. So the test waits for
    // each tenth of it separately.
    for percent in (10..100).step_by(10) {
        browser
            .wait_until(&format!(
                "(document.querySelector('progress')?.value ?? 100) > {percent}"
            ))
            .await;
    }

    browser.wait_for_final("#unknown a").await;
    browser.assert_shows("#survey", "20,090 records").await;
    assert_eq!(browser.count("#unknown a").await, 90);
    assert_eq!(
        browser.run("return window.link?.isConnected").await,
        false,
        "the list must have been replaced without a reload, which would remove `window.link`"
    );
    assert!(
        browser
            .has_focus(&format!("#{}", row.as_str().unwrap()))
            .await
    );
    assert_eq!(browser.complaints().await, [""; 0]);
}

/// Starts a TCP proxy to Redis. It passes the first `bytes` of the replies, and holds the others
/// until the barrier `rest` opens. A survey through it stays unfinished however fast the machine
/// is.
fn gate(redis: SocketAddr, bytes: u64, rest: &Barrier) -> Server {
    let rest = rest.clone();
    Server::start(Port::new().listen(), move |console| {
        let rest = rest.clone();
        async move {
            let (mut commands, mut to_console) = console.into_split();
            let redis = TcpStream::connect(redis).await?;
            redis.set_nodelay(true)?;
            let (mut replies, mut to_redis) = redis.into_split();
            tokio::try_join!(copy(&mut commands, &mut to_redis), async {
                copy(&mut (&mut replies).take(bytes), &mut to_console).await?;
                rest.pass().await;
                copy(&mut replies, &mut to_console).await
            })
        }
    })
}
