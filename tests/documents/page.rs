//! Parses the Markdown pages of the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};
use testkit::files::{files, read};

/// A parsed Markdown page.
#[derive(Default)]
pub struct Page {
    /// Relative to the repository root.
    pub path: PathBuf,
    pub links: Vec<String>,
    headings: Vec<String>,
    /// The first word after the fence, and the text.
    pub code: Vec<(String, String)>,
}

impl Page {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most Markdown events don't matter here"
    )]
    pub fn parse(path: impl AsRef<Path>) -> Page {
        let path = path.as_ref();
        let text = read(path);
        let mut page = Page {
            path: path.to_owned(),
            ..Page::default()
        };

        // The text of the current heading or code block.
        let mut here: Option<String> = None;
        for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link {
                    link_type,
                    dest_url,
                    ..
                }) => {
                    assert_ne!(link_type, LinkType::Email, "{}: {dest_url}", path.display());
                    page.links.push(dest_url.to_string());
                }
                Event::Start(Tag::Image { dest_url, .. }) => page.links.push(dest_url.to_string()),
                Event::Start(Tag::Heading { .. }) => here = Some(String::new()),
                Event::End(TagEnd::Heading(_)) => page.headings.push(here.take().unwrap()),
                Event::Start(Tag::CodeBlock(kind)) => {
                    let fence = match kind {
                        CodeBlockKind::Fenced(fence) => fence.to_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                    let word = fence.split_whitespace().next().unwrap_or_default();
                    page.code.push((word.to_owned(), String::new()));
                    here = Some(String::new());
                }
                Event::End(TagEnd::CodeBlock) => {
                    page.code.last_mut().unwrap().1 = here.take().unwrap()
                }
                Event::Text(text) | Event::Code(text) => {
                    if let Some(here) = &mut here {
                        here.push_str(&text);
                    }
                }
                _ => {}
            }
        }

        page
    }

    /// The anchors of its headings, as GitHub makes them.
    pub fn anchors(&self) -> BTreeSet<String> {
        let mut seen: BTreeMap<String, usize> = BTreeMap::new();
        let anchor = |heading: &String| {
            let kept = heading.to_lowercase();
            let kept = kept
                .chars()
                .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
            let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();

            // A repeated heading gets the suffix -1, then -2, and so on.
            let count = seen
                .entry(anchor.clone())
                .and_modify(|count| *count += 1)
                .or_insert(0);
            if *count == 0 {
                anchor
            } else {
                format!("{anchor}-{count}")
            }
        };
        self.headings.iter().map(anchor).collect()
    }

    pub fn name(&self) -> std::path::Display<'_> {
        self.path.display()
    }
}

/// Every page of the repository that Git knows or could know.
pub fn pages() -> Vec<Page> {
    let pages: Vec<Page> = files("", "md").iter().map(Page::parse).collect();
    assert!(pages.len() > 25, "only {} pages", pages.len());
    pages
}
