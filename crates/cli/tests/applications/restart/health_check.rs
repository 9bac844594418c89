//! The health check of docs/operate/restart.md, with services that refuse Envoy's default check.

use serde_json::json;
use testkit::deep_merge;
use testkit::eventually;
use testkit::merge::parse_yaml;

use crate::application::Application;
use crate::command::replaced;
use crate::restart::front::{Front, guides_file, shop_cluster};
use crate::restart::page::{self, ADMIN};
use crate::restart::terminal::Terminal;

#[tokio::test(flavor = "multi_thread")]
async fn django_is_healthy_only_with_an_allowed_host() {
    let django = Application::django().await;
    let check = replaced(&page::block("health-check"), &[("/healthz", "/runs")]);

    let with_host = replaced(&check, &[("shop.example.com", "127.0.0.1")]);
    let without_host = replaced(&check, &[("host: shop.example.com", "")]);

    assert_health(&django, &with_host, &without_host).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_on_http2_is_healthy_only_with_that_codec() {
    let service = Application::http2_only().await;

    let http1 = page::block("health-check");
    let http2 = replaced(&http1, &[("# codec_client_type", "codec_client_type")]);

    assert_health(&service, &http2, &http1).await;
}

/// Gives one Envoy a cluster for each check, and reads the results with the page's command.
async fn assert_health(service: &Application, passing_check: &str, failing_check: &str) {
    let addr = service.addr();
    let mut source = guides_file(&[addr]);
    for (name, check) in [("passing", passing_check), ("failing", failing_check)] {
        let mut cluster = shop_cluster(&mut source).clone();
        cluster["name"] = json!(name);
        deep_merge(&mut cluster, &parse_yaml(check));
        source["static_resources"]["clusters"]
            .as_array_mut()
            .unwrap()
            .push(cluster);
    }
    let front = Front::own_envoy(&source).await;
    let command = replaced(
        &page::block("health-flags"),
        &[(ADMIN, &front.admin().to_string())],
    );

    eventually("only one of the checks passes", async || {
        let mut terminal = Terminal::open(&command);
        terminal.exit_code().await;

        let flags = terminal.screen();
        flags.contains(&format!("passing::{addr}::health_flags::healthy"))
            && flags.contains(&format!("failing::{addr}::health_flags::/failed_active_hc"))
    })
    .await;
}
