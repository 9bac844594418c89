//! Generates docs/reference/cli.md from the command's `--help` and its manual pages.

use std::path::Path;

use testkit::cli::listed_subcommands;

use crate::page::{self, code_list, item, nested_item, paragraph, words};

/// How far `--help` indents the description of a flag.
const INDENT: &str = "          ";

/// The titles of `--help` under which the store's flags stand.
const STORE_TITLES: [&str; 2] = ["Records", "Redis"];

/// The subcommands whose examples show the form of a value. Only `--help` has those of the others.
const WITH_EXAMPLES: [&str; 3] = ["verify", "resolve", "settle"];

/// The subcommands that have a page of their own, which replaces all but the beginning of their
/// description.
const PAGES: [(&str, &str); 2] = [
    ("protect", "docs/reference/run.md"),
    ("run", "docs/reference/run.md"),
];

struct Subcommand<'a> {
    name: &'a str,
    help: String,
    /// Without the global flags.
    flags: Vec<Flag>,
}

#[derive(PartialEq)]
struct Flag {
    /// The title of `--help` under which it stands.
    title: String,
    /// Such as `-H, --header <NAME: VALUE>`.
    usage: String,
    /// Its lines, without `INDENT`.
    help: String,
}

#[test]
fn the_page_is_current() {
    let manuals = tempfile::tempdir().unwrap();
    output(&["man", manuals.path().to_str().unwrap()]);
    let help = output(&["--help"]);
    // The flags of the command itself apply to all subcommands, and are listed only once.
    let global = flags(&help);

    let subcommands: Vec<Subcommand<'_>> = listed_subcommands(&help)
        .into_iter()
        .map(|name| {
            let help = output(&[name, "--help"]);
            let mut flags = flags(&help);
            flags.retain(|flag| !global.iter().any(|other| other.is_like(flag)));
            Subcommand { name, help, flags }
        })
        .collect();
    let links: Vec<String> = subcommands.iter().map(|each| link(each.name)).collect();
    let store = store_flags(&subcommands);

    let mut sections = String::new();
    for (index, subcommand) in subcommands.iter().enumerate() {
        let manual = format!("idempotency-{}.1", subcommand.name);
        sections += &subcommand.description();
        sections += &subcommand.options(&subcommands[..index], &store);
        sections += &subcommand.closing(&epilogue(&manuals.path().join(manual)));
    }

    let entries = [
        ("index", paragraph(&format!("{}.", links.join(", ")))),
        ("store", store_options(&store)),
        ("global", global.iter().map(Flag::markdown).collect()),
        (
            "exit-codes",
            exit_codes(&epilogue(&manuals.path().join("idempotency.1"))),
        ),
        ("subcommands", sections),
    ];
    page::check(
        "docs/reference/cli.md",
        entries.map(|(name, text)| (name.to_owned(), text)).into(),
    );
}

fn output(arguments: &[&str]) -> String {
    let output = testkit::cli::command(&[])
        .env_clear()
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Parses the flags of a help text. A title isn't indented, a flag a little, and its description by
/// [`INDENT`].
fn flags(help: &str) -> Vec<Flag> {
    let lines = help
        .lines()
        .skip_while(|line| !["Arguments:", "Options:"].contains(line));
    let (mut flags, mut title) = (Vec::<Flag>::new(), "");
    for line in
        lines.take_while(|line| !line.starts_with("Example") && !line.starts_with("Exit code"))
    {
        if let Some(text) = line.strip_prefix(INDENT) {
            flags.last_mut().unwrap().help += &format!("{text}\n");
        } else if line.starts_with(' ') {
            flags.push(Flag {
                title: title.to_owned(),
                usage: line.trim().to_owned(),
                help: String::new(),
            });
        } else if !line.is_empty() {
            title = line
                .strip_suffix(':')
                .unwrap_or_else(|| panic!("expected a title: {line}"));
        }
    }
    flags
}

/// A flag of the store, as one subcommand describes it.
type StoreFlag<'a> = (&'a str, &'a Flag);

/// The flags under [`STORE_TITLES`] that several subcommands take.
fn store_flags<'a>(subcommands: &'a [Subcommand<'a>]) -> Vec<StoreFlag<'a>> {
    let all: Vec<StoreFlag<'_>> = subcommands
        .iter()
        .flat_map(|each| each.flags.iter().map(|flag| (each.name, flag)))
        .filter(|(_, flag)| STORE_TITLES.contains(&flag.title.as_str()))
        .collect();
    let takers = |flag: &Flag| {
        all.iter()
            .filter(|(_, other)| other.usage == flag.usage)
            .count()
    };
    all.iter()
        .copied()
        .filter(|(_, flag)| takers(flag) > 1)
        .collect()
}

/// Lists each flag of the store once. What holds for only some subcommands goes below the flag.
fn store_options(store: &[StoreFlag<'_>]) -> String {
    let everyone = distinct(store.iter().map(|(name, _)| *name));
    let mut usages = distinct(store.iter().map(|(_, flag)| (&flag.title, &flag.usage)));
    usages.sort_by_key(|(title, _)| *title);

    let mut text = paragraph(&format!(
        "These subcommands take them: {}.",
        code_list(&everyone)
    ));
    for (_, usage) in usages {
        // Each sentence about this flag, with the subcommand that says it.
        let mut said = Vec::new();
        for (name, flag) in store.iter().filter(|(_, flag)| flag.usage == *usage) {
            let (about, values) = flag.description();
            assert_eq!(
                values, "",
                "{usage}: the store's list has no place for values"
            );
            let sentences = about.split_inclusive(". ");
            said.extend(sentences.map(|sentence| (sentence.trim().to_owned(), *name)));
        }
        let sayers = |sentence: &str| -> Vec<&str> {
            said.iter()
                .filter(|(other, _)| other == sentence)
                .map(|(_, name)| *name)
                .collect()
        };
        let sentences = distinct(said.iter().map(|(sentence, _)| sentence.as_str()));
        let said_by = |names: &[&str]| {
            let theirs = sentences
                .iter()
                .copied()
                .filter(|sentence| sayers(sentence) == names);
            theirs.collect::<Vec<_>>().join(" ")
        };

        let takers = distinct(said.iter().map(|(_, name)| *name));
        let only = if takers == everyone {
            String::new()
        } else {
            format!(" (in {})", some_of(&takers, &everyone))
        };
        text += &item(&format!("`{usage}`{only}: {}", said_by(&takers)));
        let mut some = distinct(sentences.iter().map(|sentence| sayers(sentence)));
        some.sort_by_key(|names| said_by(names).starts_with("Environment variable"));
        for names in some {
            if names != takers {
                text += &nested_item(&format!(
                    "In {}: {}",
                    some_of(&names, &everyone),
                    said_by(&names)
                ));
            }
        }
    }
    text
}

/// Names these subcommands, or the others if they are fewer.
fn some_of(names: &[&str], everyone: &[&str]) -> String {
    if 2 * names.len() <= everyone.len() {
        return code_list(names);
    }
    let others = everyone.iter().filter(|name| !names.contains(name));
    format!("all but {}", code_list(others))
}

/// The items in their order, without repetitions.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for item in items {
        if !found.contains(&item) {
            found.push(item);
        }
    }
    found
}

fn link(subcommand: &str) -> String {
    format!("[`{subcommand}`](#{subcommand})")
}

impl Subcommand<'_> {
    /// Its heading, what it does, and its usage.
    fn description(&self) -> String {
        let (about, rest) = self.help.split_once("\n\nUsage: ").unwrap();
        let mut about: Vec<String> = about.split("\n\n").map(sentence).collect();
        if let Some((_, page)) = PAGES.iter().find(|(name, _)| *name == self.name) {
            about.truncate(2);
            about[1] = format!("{} See {}.", about[1], markdown(page));
        }
        let about: String = about.iter().map(|text| paragraph(text)).collect();
        // The usage is the first paragraph after the description.
        let usage = rest.split("\n\n").next().unwrap();
        format!("## {}\n\n{about}```text\n{usage}\n```\n\n", self.name)
    }

    /// Describes its own flags, and links to those of the store and of earlier subcommands.
    fn options(&self, earlier: &[Self], store: &[StoreFlag<'_>]) -> String {
        let (of_store, flags): (Vec<&Flag>, Vec<&Flag>) = self
            .flags
            .iter()
            .partition(|flag| store.contains(&(self.name, *flag)));
        let first_with = |flag: &Flag| {
            let has_it = |other: &&Self| other.flags.iter().any(|known| known.is_like(flag));
            earlier.iter().find(has_it).map(|other| other.name)
        };
        let first_in = |name| {
            flags
                .iter()
                .copied()
                .filter(move |flag| first_with(flag) == name)
        };

        let mut text = String::new();
        for title in distinct(first_in(None).map(|flag| flag.title.as_str())) {
            if !["Arguments", "Options"].contains(&title) {
                text += &format!("\n**{}**\n\n", markdown(title));
            }
            text.extend(
                first_in(None)
                    .filter(|flag| flag.title == title)
                    .map(Flag::markdown),
            );
        }

        let mut shared = Vec::new();
        if !of_store.is_empty() {
            shared.push("It takes [the store's options](#the-stores-options).".to_owned());
        }
        for name in distinct(flags.iter().copied().filter_map(first_with)) {
            let names = code_list(first_in(Some(name)).map(Flag::name));
            shared.push(format!("As for {}: {names}.", link(name)));
        }

        if !text.is_empty() {
            text += "\n";
        }
        if !shared.is_empty() {
            text += &paragraph(&shared.join(" "));
        }
        text
    }

    /// The epilogue as Markdown: examples as code, and the rest as paragraphs.
    fn closing(&self, epilogue: &str) -> String {
        let render = |part: &str| match part
            .strip_prefix("Examples:\n")
            .or(part.strip_prefix("Example: "))
        {
            Some(code) if WITH_EXAMPLES.contains(&self.name) => {
                let lines: Vec<_> = code
                    .lines()
                    .map(|line| line.strip_prefix("  ").unwrap_or(line))
                    .collect();
                format!("```text\n{}\n```\n\n", lines.join("\n"))
            }
            Some(_) => String::new(),
            None => paragraph(&sentence(part)),
        };
        epilogue.split_terminator("\n\n").map(render).collect()
    }
}

impl Flag {
    /// The long flag, or the whole usage of an argument.
    fn name(&self) -> &str {
        self.usage
            .split(' ')
            .find(|word| word.starts_with("--"))
            .unwrap_or(&self.usage)
    }

    /// Whether both are the same flag, under whichever title.
    fn is_like(&self, other: &Self) -> bool {
        self.usage == other.usage && self.help == other.help
    }

    fn markdown(&self) -> String {
        let (about, values) = self.description();
        item(&format!("`{}`: {about}", self.usage)) + &values
    }

    /// Its sentences, and the nested list of its possible values.
    fn description(&self) -> (String, String) {
        // Leaves one line for the description, and one for each possible value.
        let lines: Vec<String> = match self.help.split_once("Possible values:") {
            Some((about, values)) => [about]
                .into_iter()
                .chain(values.split("\n- ").skip(1))
                .map(one_line)
                .collect(),
            None => vec![one_line(&self.help)],
        };

        // clap's notes in brackets become sentences.
        let (mut help, mut notes) = (lines.join("\n"), String::new());
        if let Some(values) = take_note(&mut help, "possible values") {
            notes += &format!(" One of {}.", code_list(values.split(", ")));
        }
        if let Some(default) = take_note(&mut help, "default") {
            let default = if default.contains(' ') {
                markdown(&default)
            } else {
                format!("`{default}`")
            };
            notes += &format!(" Default: {default}.");
        }
        if let Some(variable) = take_note(&mut help, "env") {
            notes += &format!(" Environment variable: `{variable}`.");
        }

        let mut lines = help.lines();
        let about = lines.next().map(sentence).unwrap_or_default();
        let values = lines.map(|value| match value.split_once(": ") {
            Some((value, meaning)) => nested_item(&format!("`{value}`: {}", sentence(meaning))),
            None => nested_item(&format!("`{}`", value.trim())),
        });
        (about + &notes, values.collect())
    }
}

/// Removes `[label: value]`, and returns the value.
fn take_note(help: &mut String, label: &str) -> Option<String> {
    let (before, rest) = help.split_once(&format!("[{label}: "))?;
    let (value, after) = rest.split_once(']')?;
    let value = value.to_owned();
    *help = [before.trim_end(), after].concat();
    Some(value)
}

/// The text after the flags. It comes from the manual page, because `--help` breaks long commands.
fn epilogue(manual: &Path) -> String {
    let roff = std::fs::read_to_string(manual).unwrap();

    // In roff, that text is the section EXTRA, with escaped hyphens, quotes and backslashes.
    let section = roff
        .split("\n.SH ")
        .find_map(|section| section.strip_prefix("EXTRA\n"));
    section
        .unwrap_or_default()
        .replace(r"\-", "-")
        .replace(r"\*(Aq", "'")
        .replace(r"\\", r"\")
}

/// The table of exit codes. In the epilogue, two spaces separate a code from its meaning.
fn exit_codes(epilogue: &str) -> String {
    let rows: Vec<_> = epilogue
        .lines()
        .filter_map(|line| line.trim().split_once("  "))
        .collect();
    // The exit codes are 0 to 6, in this order.
    assert_eq!(
        rows.iter().map(|(code, _)| *code).collect::<String>(),
        "0123456"
    );
    let mut table = "| code | meaning |\n|---|---|\n".to_owned();
    table.extend(
        rows.iter()
            .map(|(code, meaning)| format!("| {code} | {meaning} |\n")),
    );
    table
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn sentence(plain: &str) -> String {
    format!("{}.", markdown(plain).trim_end_matches('.'))
}

/// Sets flags, addresses and variables as code, and links the pages that the text cites.
fn markdown(plain: &str) -> String {
    let convert = |word: &str| {
        let bare = word
            .trim_start_matches('(')
            .trim_end_matches(['.', ',', ';', ':', ')']);
        let is_code = bare.starts_with(['-', '/'])
            || bare.starts_with("x-")
            || bare.contains([':', '_', '*', '<', '[', '=', '@']);
        match bare.strip_prefix("docs/") {
            Some(page) => word.replacen(bare, &format!("[{bare}](../{page})"), 1),
            None if is_code && !word.contains('`') => word.replacen(bare, &format!("`{bare}`"), 1),
            None => word.to_owned(),
        }
    };
    words(&one_line(plain))
        .map(convert)
        .collect::<Vec<_>>()
        .join(" ")
}
