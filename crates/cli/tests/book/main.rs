//! Runs the commands on the book's pages, and compares their output with what each page shows.
//!
//! Annotations ("marks") in a page turn its code blocks into test steps: see docs/dev/testing.md#write-a-page.

#![allow(
    clippy::disallowed_names,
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

/// Makes one test for each page, or for some variants of its steps, and lists the pages in `PAGES`.
macro_rules! pages {
    ($($name:ident: $page:literal $(with $($variant:literal)+)?,)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[tokio::test]
            async fn $name() {
                reader::follow($page, &[$($($variant),+)?]).await;
            }
        )*
    };
}

pages! {
    quick_start: "docs/start/quick-start.md",
    encryption: "docs/reference/security.md",
    envoy_on_redis: "docs/deploy/envoy.md" with "own" "redis" "own-redis",
    envoy_on_postgres: "docs/deploy/envoy.md" with "own" "postgres" "own-postgres",
    prepare: "docs/deploy/prepare.md" with "postgres",
    redis: "docs/deploy/redis.md",
    run: "docs/deploy/envoy.md" with "upstream" "postgres",
    run_with_tls: "docs/deploy/run.md" with "upstream" "postgres",
    sql: "docs/deploy/sql.md" with "postgres",
    clients: "docs/guides/clients.md",
    grpc: "docs/guides/grpc.md",
    partially_applied_handlers: "docs/guides/partially-applied-handlers.md",
    streams: "docs/guides/streams.md",
    uploads: "docs/guides/uploads.md",
    web_application: "docs/guides/web-application.md",
    webhooks: "docs/guides/webhooks.md",
    resolve: "docs/operate/resolve.md",
    upgrade: "docs/operate/upgrade.md",
    checks: "docs/reference/checks.md",
    envoy_by_hand_on_redis: "docs/reference/run.md" with "own" "redis" "own-redis",
    envoy_by_hand_on_postgres: "docs/reference/run.md" with "own" "postgres" "own-postgres",
    keys: "docs/reference/keys.md",
    move_store: "docs/reference/move-store.md" with "postgres",
}

#[test]
fn each_guide_and_each_page_with_marks_is_followed() {
    for page in guides().into_iter().chain(pages_with_marks()) {
        assert!(PAGES.contains(&page.as_str()), "{page} is not in the list");
    }
}

/// Returns the pages to which the part "Guides" of the table of contents links.
fn guides() -> Vec<String> {
    let contents = read("docs/SUMMARY.md");
    let part = contents
        .split("\n# ")
        .find(|part| part.starts_with("Guides"))
        .unwrap();

    // A link is `[TITLE](PATH)`.
    part.split("](")
        .skip(1)
        .map(|link| format!("docs/{}", link.split_once(')').unwrap().0))
        .collect()
}

fn pages_with_marks() -> Vec<String> {
    files("docs", "md")
        .into_iter()
        .map(|page| page.display().to_string())
        .filter(|page| !steps::steps(page, &[]).is_empty())
        .collect()
}
