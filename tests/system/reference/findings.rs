//! Generates docs/reference/findings.md from the table of the codes of `validate`.

use idempotency_lint::Code;

use crate::page::{self, paragraph};

#[test]
fn the_page_is_current() {
    let entries = Code::ALL.iter().map(|code| {
        let remedy = format!("**Remedy:** {}", code.remedy());
        let text = format!(
            "## `{code}`\n\n{}{}",
            paragraph(code.meaning()),
            paragraph(&remedy)
        );
        (code.name().to_owned(), page::relinked(&text))
    });
    page::check("docs/reference/findings.md", entries.collect());
}
