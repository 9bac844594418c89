//! Follows the examples of the book's pages as a reader does. docs/dev/book.md describes the marks that name the steps.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod output;
mod ports;
mod reader;
mod steps;
mod terminal;

use testkit::files::{files, read};

macro_rules! pages {
    ($($name:ident: $page:literal,)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[tokio::test]
            async fn $name() {
                reader::follow($page).await;
            }
        )*
    };
}

pages! {
    readme: "README.md",
    clients: "docs/clients.md",
    databases: "docs/databases.md",
    encryption: "docs/encryption.md",
    event_streams: "docs/event-streams.md",
    grpc: "docs/grpc.md",
    envoy_gateway: "docs/howto/envoy-gateway.md",
    envoy: "docs/howto/envoy.md",
    istio: "docs/howto/istio.md",
    key_sources: "docs/howto/key-sources.md",
    move_store: "docs/howto/move-store.md",
    payments: "docs/howto/payments.md",
    resolve: "docs/howto/resolve.md",
    roll_out: "docs/howto/roll-out.md",
    same_request: "docs/howto/same-request.md",
    timeouts: "docs/howto/timeouts.md",
    uploads: "docs/howto/uploads.md",
    web_application: "docs/howto/web-application.md",
    webhooks: "docs/howto/webhooks.md",
    observability: "docs/observability.md",
    operations: "docs/operations.md",
    partially_applied_handlers: "docs/partially-applied-handlers.md",
    quick_start: "docs/quick-start.md",
    redis: "docs/redis.md",
    run_callers: "docs/run-callers.md",
    run_deploy: "docs/run-deploy.md",
    run: "docs/run.md",
    store_service: "docs/store-service.md",
    validate: "docs/validate.md",
    verify: "docs/verify.md",
}

#[test]
fn each_guide_and_each_page_with_marks_is_followed() {
    let contents = read("docs/SUMMARY.md");
    let part = contents.split("\n# ").find(|part| part.starts_with("Guides")).unwrap();
    let guides = part.split("](").skip(1).map(|link| format!("docs/{}", link.split_once(')').unwrap().0));
    let pages = files("docs", "md").into_iter().map(|page| page.display().to_string());
    for page in guides.chain(pages.filter(|page| !steps::steps(page).is_empty())) {
        assert!(PAGES.contains(&page.as_str()), "{page} is not in the list");
    }
}
