//! A proxy stands between `run` and the service, while the service is stopped, killed or reloaded.
//!
//! The filter releases a key after a prompt 503, and blocks it with 424 after a 502. So a proxy must
//! answer 503 only for a request that the service never got, unless the filter knows its page.
//! docs/reference/proxies.md ("the page")
//! recommends settings for each proxy, and describes a rehearsal that checks them.

use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::{Request, eventually, unique_key};

use crate::command::replaced;
use crate::restart::front::Front;
use crate::restart::page;
use crate::restart::proxy::Proxy;
use crate::restart::remedies::restart_under_load;
use crate::restart::shop::{Server, Shop};
use crate::restart::terminal::Terminal;

// The forms of a payment, as options of curl. The page's shell function `pay` has the first. The
// other two are tested because a proxy is more likely to send them again by itself.
const WITH_BODY: &str = "-d amount=1";
const WITHOUT_BODY: &str = "-X POST";
const AS_PUT: &str = "-X PUT -d amount=1";

#[derive(Debug, Clone, Copy)]
enum Fault {
    KilledWorkers,
    KilledServer,
    Reload,
}

/// What became of a payment that was sent during a fault, and retried after it.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// The status of the first try.
    first: u16,
    /// The status of the retry.
    retry: u16,
    /// How often the service has run the payment.
    runs: usize,
}

const RAN_ON_RETRY: Outcome = Outcome {
    first: 503,
    retry: 201,
    runs: 1,
};
const COMPLETED: Outcome = Outcome {
    first: 201,
    retry: 201,
    runs: 1,
};
const BLOCKED_WITHOUT_A_RUN: Outcome = Outcome {
    first: 502,
    retry: 424,
    runs: 0,
};

#[tokio::test(flavor = "multi_thread")]
async fn by_default_nginx_blocks_the_payments_of_an_outage() {
    let shop = Shop::new(Server::Gunicorn).await;
    let nginx = Proxy::nginx(&shop, "").await;
    let mut proxied = ProxiedShop::new(shop, nginx).await;

    assert_eq!(proxied.pay_during_outage().await, BLOCKED_WITHOUT_A_RUN);

    // The summary of the failed records points the operator to the page.
    proxied.front.summary().expect(0, page::PATH);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_recommended_settings_nginx_releases_only_unsent_payments() {
    let shop = Shop::new(Server::GunicornWithThreads).await;
    let nginx = Proxy::nginx(&shop, &page::block("nginx")).await;
    let mut proxied = ProxiedShop::new(shop, nginx).await;

    assert_eq!(proxied.pay_during_outage().await, RAN_ON_RETRY);
    proxied.assert_no_kill_repeats_a_payment().await;
    assert_eq!(
        proxied.pay_during(Fault::Reload, WITH_BODY).await,
        COMPLETED
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rehearsal_exposes_an_nginx_whose_error_page_answers_503() {
    let shop = Shop::new(Server::Gunicorn).await;
    let maintenance_page = "error_page 502 =503 @page; location @page { return 503; }";
    let nginx = Proxy::nginx(&shop, maintenance_page).await;
    let mut proxied = ProxiedShop::new(shop, nginx).await;

    let outcome = proxied.pay_during(Fault::KilledWorkers, WITH_BODY).await;

    // The error page turns the 502 into a 503, which releases the key. So the retry runs again.
    assert_eq!((outcome.retry, outcome.runs), (201, 2));
}

/// nginx has its defaults here, so it answers 502 while the service is down. If the script ended
/// the pause before the service is back, payments would be blocked.
#[tokio::test(flavor = "multi_thread")]
async fn behind_nginx_the_script_keeps_the_pause_until_the_service_answers() {
    let mut shop = Shop::new(Server::Gunicorn).await;
    let nginx = Proxy::nginx(&shop, "").await;
    let front = Front::run(nginx.addr()).await;
    let command = page::restart_command(&front, shop.addr());

    let tally = restart_under_load(&front, &mut shop, &command).await;

    tally.assert_all_paid_once();
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_apache_charges_once_and_an_outage_blocks_payments() {
    let shop = Shop::new(Server::PhpFpm).await;
    let apache = Proxy::apache(&shop, "").await;
    let mut proxied = ProxiedShop::new(shop, apache).await;

    let outage = proxied.pay_during_outage().await;
    assert_eq!((outage.first, outage.retry, outage.runs), (503, 424, 0));
    proxied.assert_no_kill_repeats_a_payment().await;

    let reload = proxied.pay_during(Fault::Reload, WITH_BODY).await;
    assert_eq!((reload.first, reload.retry, reload.runs), (503, 424, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_treats_503_as_a_failure_covers_a_custom_error_page_of_apache() {
    let rule_patch = settings_that_treat_503_as_a_failure();
    let shop = Shop::new(Server::PhpFpm).await;
    let apache = Proxy::apache(&shop, r#"ErrorDocument 503 "Back soon""#).await;
    let mut proxied = ProxiedShop {
        front: Front::run_with(apache.addr(), &rule_patch).await,
        _proxy: apache,
        shop,
    };

    for fault in [Fault::KilledWorkers, Fault::Reload] {
        let outcome = proxied.pay_during(fault, WITH_BODY).await;
        assert_eq!((outcome.retry, outcome.runs), (424, 1), "{fault:?}");
    }

    assert_a_pause_releases_the_key(&mut proxied).await;
}

/// Returns the first block of YAML in the section "Treat 503 and 408" of the guarantees.
fn settings_that_treat_503_as_a_failure() -> serde_json::Value {
    let guarantees = read("docs/reference/guarantees.md");
    let (_, section) = guarantees.split_once("## Treat 503 and 408").unwrap();
    let statuses = section.split("```").nth(1).unwrap();
    parse_yaml(statuses.strip_prefix("yaml").unwrap())
}

/// The 503 of a pause comes from Envoy and not from the proxy, so the rule doesn't take it for a
/// failure.
async fn assert_a_pause_releases_the_key(proxied: &mut ProxiedShop) {
    let key = unique_key();
    let script = format!("restart-service --admin 'http://{}'", proxied.front.admin());
    Terminal::run(&format!("{script} --pause"), &mut proxied.shop).await;
    let first = status_printed_by(proxied.begin_payment(&key, WITH_BODY)).await;
    Terminal::run(&format!("{script} --resume"), &mut proxied.shop).await;

    assert_eq!(proxied.retry(&key, WITH_BODY, first).await, RAN_ON_RETRY);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_of_php_fpm_through_the_script_blocks_no_payment() {
    let mut shop = Shop::new(Server::PhpFpm).await;
    let apache = Proxy::apache(&shop, "").await;
    let front = Front::run(apache.addr()).await;
    let command = replaced(
        &page::restart_command(&front, apache.addr()),
        &[("systemctl restart", "systemctl reload")],
    );

    let tally = restart_under_load(&front, &mut shop, &command).await;

    tally.assert_all_paid_once();
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_recommended_settings_caddy_releases_only_unsent_payments() {
    let shop = Shop::new(Server::GunicornWithThreads).await;
    let caddy = Proxy::caddy(&shop, &page::block("caddy")).await;
    let mut proxied = ProxiedShop::new(shop, caddy).await;

    assert_eq!(proxied.pay_during_outage().await, RAN_ON_RETRY);
    proxied.assert_no_kill_repeats_a_payment().await;
    assert_eq!(
        proxied.pay_during(Fault::Reload, WITH_BODY).await,
        COMPLETED
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_kept_connections_caddy_charges_a_post_without_a_body_twice() {
    let shop = Shop::new(Server::GunicornWithThreads).await;
    let lines = replaced(&page::block("caddy"), &[("keepalive off", "")]);
    let caddy = Proxy::caddy(&shop, &lines).await;
    let mut proxied = ProxiedShop::new(shop, caddy).await;

    let outcome = proxied.pay_during(Fault::KilledWorkers, WITHOUT_BODY).await;

    assert_eq!(outcome.runs, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn haproxy_needs_no_extra_settings() {
    let shop = Shop::new(Server::GunicornWithThreads).await;
    let haproxy = Proxy::haproxy(&shop).await;
    let mut proxied = ProxiedShop::new(shop, haproxy).await;

    assert_eq!(proxied.pay_during_outage().await, RAN_ON_RETRY);
    proxied.assert_no_kill_repeats_a_payment().await;
    assert_eq!(
        proxied.pay_during(Fault::Reload, WITH_BODY).await,
        COMPLETED
    );
}

/// A service behind a proxy and `run`, on which the page's rehearsal takes place.
struct ProxiedShop {
    front: Front,
    _proxy: Proxy,
    shop: Shop,
}

impl ProxiedShop {
    async fn new(shop: Shop, proxy: Proxy) -> Self {
        Self {
            front: Front::run(proxy.addr()).await,
            _proxy: proxy,
            shop,
        }
    }

    /// Kills the workers, and the whole server, during a payment of each form.
    async fn assert_no_kill_repeats_a_payment(&mut self) {
        for form in [WITH_BODY, WITHOUT_BODY, AS_PUT] {
            for fault in [Fault::KilledWorkers, Fault::KilledServer] {
                let outcome = self.pay_during(fault, form).await;
                // The first status isn't checked. If a reused connection to the service breaks,
                // HAProxy closes its client's connection too, and sends no status.
                assert_eq!((outcome.retry, outcome.runs), (424, 1), "{fault:?}, {form}");
            }
        }
    }

    /// The rehearsal's first step: the fault strikes while the service holds the payment.
    async fn pay_during(&mut self, fault: Fault, form: &str) -> Outcome {
        // This also leaves the proxy a connection to reuse.
        self.wait_until_it_serves().await;

        let key = unique_key();
        self.shop.hold();
        let first = self.begin_payment(&key, form);
        eventually("the payment runs", async || self.shop.runs_of(&key) == 1).await;

        self.inject(fault).await;
        self.shop.release();
        let first = status_printed_by(first).await;

        self.retry(&key, form, first).await
    }

    /// The rehearsal's second step: the payment arrives while the service is stopped.
    async fn pay_during_outage(&mut self) -> Outcome {
        self.wait_until_it_serves().await;

        let key = unique_key();
        self.shop.stop().await;
        let first = status_printed_by(self.begin_payment(&key, WITH_BODY)).await;
        self.shop.start().await;

        self.retry(&key, WITH_BODY, first).await
    }

    async fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::KilledWorkers => self.shop.kill_workers(),
            Fault::KilledServer => {
                self.shop.kill();
                self.shop.start().await;
            }
            Fault::Reload => {
                let old_workers = self.shop.workers();
                self.shop.reload();
                eventually("a new worker starts", async || {
                    let workers = self.shop.workers();
                    workers.iter().any(|worker| !old_workers.contains(worker))
                })
                .await;
            }
        }
    }

    /// Retries once the service answers again. `first` is the status that the first try got.
    async fn retry(&self, key: &str, form: &str, first: u16) -> Outcome {
        self.wait_until_it_serves().await;
        let retry = status_printed_by(self.begin_payment(key, form)).await;

        Outcome {
            first,
            retry,
            runs: self.shop.runs_of(key),
        }
    }

    async fn wait_until_it_serves(&self) {
        eventually("the service answers", async || {
            self.front.ask(&Request::get("/healthz")).await.status == 200
        })
        .await;
    }

    /// Calls the page's shell function `pay`, which prints the status. `form` has options of curl.
    fn begin_payment(&self, key: &str, form: &str) -> Terminal {
        let function = replaced(
            &page::block("pay"),
            &[
                ("127.0.0.1:10000", &self.front.addr().to_string()),
                (WITH_BODY, form),
            ],
        );

        Terminal::open(&format!("{function}pay {key}"))
    }
}

async fn status_printed_by(mut payment: Terminal) -> u16 {
    assert_eq!(payment.exit_code().await, Some(0));
    payment.screen().trim().parse().unwrap()
}
