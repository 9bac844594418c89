//! The pages that a user must read are short.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use testkit::files::read;

use crate::page::Page;

const SHARED_PAGES: [&str; 8] = [
    "README.md",
    "docs/start/concepts.md",
    "docs/deploy/prepare.md",
    "docs/deploy/checklist.md",
    "docs/operate/restart.md",
    "docs/operate/resolve.md",
    "docs/guides/clients.md",
    "docs/operate/monitor.md",
];
const SIDECARS: &str = "docs/deploy/istio.md";
const SETUP_GUIDES: [&[&str]; 4] = [
    &["docs/deploy/envoy.md"],
    &[
        SIDECARS,
        "docs/deploy/istio-gateway.md",
        "docs/deploy/kubernetes.md",
    ],
    &[
        SIDECARS,
        "docs/deploy/istio-waypoint.md",
        "docs/deploy/kubernetes.md",
    ],
    &["docs/deploy/envoy-gateway.md", "docs/deploy/kubernetes.md"],
];
const MAX_WORDS: usize = 7000;

#[test]
fn each_setup_requires_at_most_7000_words() {
    let shared_words: usize = SHARED_PAGES.into_iter().map(words_outside_code).sum();

    for guide in SETUP_GUIDES {
        let own_words: usize = guide.iter().copied().map(words_outside_code).sum();
        let words = shared_words + own_words;
        assert!(
            words <= MAX_WORDS,
            "{words} words with {guide:?}: move a whole topic to the reference, and don't squeeze sentences"
        );
    }
}

#[test]
fn sidecars_need_at_most_ten_commands() {
    let script = String::from_iter(Page::parse(SIDECARS).code.into_iter().map(|(_, code)| code));
    // A pipe is one command.
    let script = script.replace("\\\n", "").replace("|\n", "|");
    let commands = Vec::from_iter(script.lines());

    assert!(commands.len() <= 10, "{commands:#?}");
    assert!(commands.last().unwrap().starts_with("helm test"));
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
