//! The seven pages that a user must read are short, and each guide warns of double charges.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use testkit::files::{read, yaml_after};
use testkit::merge::parse_yaml;

const SHARED_PAGES: [&str; 6] = [
    "README.md",
    "docs/start/concepts.md",
    "docs/operate/restart.md",
    "docs/operate/resolve.md",
    "docs/guides/clients.md",
    "docs/operate/monitor.md",
];
const SETUP_GUIDES: [&str; 4] = [
    "docs/deploy/envoy.md",
    "docs/deploy/istio.md",
    "docs/deploy/envoy-gateway.md",
    "docs/deploy/run.md",
];
const MAX_WORDS: usize = 7000;

#[test]
fn each_setup_requires_at_most_7000_words() {
    let shared_words: usize = SHARED_PAGES.into_iter().map(words_outside_code).sum();

    for guide in SETUP_GUIDES {
        let words = shared_words + words_outside_code(guide);
        assert!(
            words <= MAX_WORDS,
            "{words} words with {guide}: move a whole topic to the reference, and don't squeeze sentences"
        );
    }
}

/// The tests with real proxies use the lists of the reference.
#[test]
fn each_guide_has_the_tested_lists_that_make_503_a_failure() {
    let tested = yaml_after("docs/reference/guarantees.md", "## Treat 503 and 408");

    for guide in SETUP_GUIDES {
        let shown = yaml_after(guide, "# Check your service's statuses");
        assert_eq!(parse_yaml(&shown), parse_yaml(&tested), "{guide}");
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most Markdown events don't matter here"
)]
fn words_outside_code(page: &str) -> usize {
    let mut prose = String::new();
    let mut is_in_code_block = false;

    for event in Parser::new_ext(&read(page), Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::CodeBlock(_)) => is_in_code_block = true,
            Event::End(TagEnd::CodeBlock) => is_in_code_block = false,
            Event::Text(text) | Event::Code(text) if !is_in_code_block => prose.push_str(&text),
            Event::SoftBreak | Event::End(_) => prose.push(' '),
            _ => {}
        }
    }

    prose
        .split_whitespace()
        .filter(|word| word.contains(char::is_alphanumeric))
        .count()
}
