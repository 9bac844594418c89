//! Generates docs/reference/findings.md from the table of the codes of `validate`.

use idempotency_check::Code;

use crate::page::{self, paragraph};

/// How the meaning of each `changed-…` code begins. The page's introduction says that once.
const ONLY_IN_COMPARISONS: &str = "With `--against` or `protect`: ";

#[test]
fn the_page_is_current() {
    let entries = Code::ALL.iter().map(|code| {
        let meaning = match code.meaning().strip_prefix(ONLY_IN_COMPARISONS) {
            Some(rest) if code.name().starts_with("changed-") => {
                rest[..1].to_uppercase() + &rest[1..]
            }
            _ => code.meaning().to_owned(),
        };
        let remedy = format!("**Remedy:** {}", code.remedy());
        let text = format!(
            "## `{code}`\n\n{}{}",
            paragraph(&meaning),
            paragraph(&remedy)
        );
        (code.name().to_owned(), page::relinked(&text))
    });
    page::check("docs/reference/findings.md", entries.collect());
}
