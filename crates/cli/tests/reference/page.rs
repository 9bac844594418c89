//! Fills the generated blocks of a page, and leaves the text between them as it is.

use testkit::files::{project, read};

const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->\n";
const WIDTH: usize = 120;

/// A name, and its Markdown.
pub type ReferenceEntry = (String, String);

/// Fails unless the page has each entry once, as it is now.
///
/// A block's mark names its entries, as in `<!-- generated: key key.* -->`. A final `*` matches any
/// suffix.
pub fn check(path: &str, entries: Vec<ReferenceEntry>) {
    let after = fill(&read(path), entries).unwrap_or_else(|error| panic!("{path}: {error}"));
    check_file(path, &after);
}

/// Fails unless the file has this text.
pub fn check_file(path: &str, after: &str) {
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(project(path), after).unwrap();
    } else {
        let before = read(path);
        let difference = before
            .lines()
            .zip(after.lines())
            .find(|(old, new)| old != new);
        assert!(
            before == after,
            "{path} is stale, run `make reference`: {difference:#?}"
        );
    }
}

/// The page with each block filled anew. Each entry must go into exactly one block.
fn fill(page: &str, mut entries: Vec<ReferenceEntry>) -> Result<String, String> {
    let mut parts = page.split(BEGIN);
    let mut filled = parts.next().unwrap().to_owned();

    for part in parts {
        let (patterns, rest) = part.split_once(" -->\n").ok_or("a mark is not closed")?;
        let (_, after) = rest
            .split_once(END)
            .ok_or(format!("the block of {patterns} has no end"))?;

        let mut block = String::new();
        for pattern in patterns.split_whitespace() {
            let matches = |(name, _): &mut ReferenceEntry| {
                pattern
                    .strip_suffix('*')
                    .map_or(name == pattern, |prefix| name.starts_with(prefix))
            };
            let found: String = entries
                .extract_if(.., matches)
                .map(|(_, text)| text)
                .collect();
            if found.is_empty() {
                return Err(format!("{pattern} is unknown, or is named twice"));
            }
            block += &found;
        }

        filled += &format!(
            "{BEGIN}{patterns} -->\n\n{}\n\n{END}{after}",
            block.trim_end()
        );
    }

    match entries.first() {
        Some((name, _)) => Err(format!(
            "add {name} to the mark of the block that should show it"
        )),
        None => Ok(filled),
    }
}

/// The code's links to other pages are relative to docs/, and these pages are in docs/reference/.
pub fn relinked(text: &str) -> String {
    text.replace("](", "](../")
        .replace("](../#", "](#")
        .replace("](../reference/", "](")
}

pub fn paragraph(text: &str) -> String {
    wrap("", text) + "\n"
}

pub fn item(text: &str) -> String {
    wrap("- ", text)
}

pub fn nested_item(text: &str) -> String {
    wrap("  - ", text)
}

/// The names as code, separated by commas.
pub fn code_list(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names
        .into_iter()
        .map(|name| format!("`{name}`"))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Splits at white space outside of code.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    let is_gap = move |c: char| {
        is_code ^= c == '`';
        c.is_whitespace() && !is_code
    };
    text.split(is_gap).filter(|word| !word.is_empty())
}

/// Breaks the text into lines of about `WIDTH`, which are indented to follow the bullet.
fn wrap(bullet: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in words(text) {
        // At the start of a line, such a word could begin a list or a heading.
        let must_follow = word.starts_with(|c: char| c.is_ascii_digit() || "-+#>".contains(c));
        match lines.last_mut() {
            Some(line) if must_follow || bullet.len() + line.len() + word.len() < WIDTH => {
                *line += &format!(" {word}");
            }
            _ => lines.push(word.to_owned()),
        }
    }
    format!(
        "{bullet}{}\n",
        lines.join(&format!("\n{}", " ".repeat(bullet.len())))
    )
}

#[test]
fn a_page_must_name_each_entry_once() {
    let page =
        |names: &str, text: &str| format!("before\n{BEGIN}{names} -->\n\n{text}\n\n{END}after\n");
    let entries = ["a", "b.c"].map(|name| (name.to_owned(), item(name)));

    // The old text is replaced with the entries, in the order in which the mark names them.
    assert_eq!(
        fill(&page("b.* a", "old"), entries.to_vec()),
        Ok(page("b.* a", "- b.c\n- a"))
    );

    // "a" leaves out b.c, "* a" names a twice, and "* z" names an entry that doesn't exist.
    for wrong in ["a", "* a", "* z"] {
        assert!(
            fill(&page(wrong, "old"), entries.to_vec()).is_err(),
            "{wrong}"
        );
    }
}
