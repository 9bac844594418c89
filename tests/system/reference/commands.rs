//! Generates docs/reference/cli.md from the command's `--help` and its manual pages.

use std::path::Path;
use std::process::Command;

use testkit::cli::{Cli, listed_subcommands};

use crate::page::{self, code_list, item, nested_item, paragraph, words};

/// How far `--help` indents the description of a flag.
const INDENT: &str = "          ";

/// The flags or arguments under one title of `--help`.
struct Group {
    title: String,
    flags: Vec<Flag>,
}

#[derive(PartialEq)]
struct Flag {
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
    let global: Vec<Flag> = groups(&help)
        .into_iter()
        .flat_map(|group| group.flags)
        .collect();

    // Each subcommand gets a line of the index, and a section. `shown` has the groups of flags so
    // far.
    let (mut index, mut sections, mut shown) = (String::new(), String::new(), Vec::new());
    for name in listed_subcommands(&help) {
        let help = output(&[name, "--help"]);
        let (about, rest) = help.split_once("\n\nUsage: ").unwrap();
        let about: Vec<String> = about.split("\n\n").map(sentence).collect();
        index += &item(&format!("[`{name}`](#{name}): {}", about[0]));

        sections += &format!("## {name}\n\n");
        sections.extend(about.iter().map(|text| paragraph(text)));
        // The usage is the first paragraph after the description.
        sections += &format!("```text\n{}\n```\n\n", rest.split("\n\n").next().unwrap());

        for mut group in groups(&help) {
            group.flags.retain(|flag| !global.contains(flag));
            if !group.flags.is_empty() {
                sections += &group.markdown(&shown);
                shown.push((name, group));
            }
        }

        sections += &examples(&epilogue(
            &manuals.path().join(format!("idempotency-{name}.1")),
        ));
    }

    let entries = [
        ("index", index),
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
    let output = Command::new(Cli::path())
        .env_clear()
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Parses the flags of a help text. A title isn't indented, a flag a little, and its description by
/// [`INDENT`].
fn groups(help: &str) -> Vec<Group> {
    let lines = help
        .lines()
        .skip_while(|line| !["Arguments:", "Options:"].contains(line));
    let mut groups: Vec<Group> = Vec::new();
    for line in
        lines.take_while(|line| !line.starts_with("Example") && !line.starts_with("Exit code"))
    {
        if let Some(text) = line.strip_prefix(INDENT) {
            groups.last_mut().unwrap().flags.last_mut().unwrap().help += &format!("{text}\n");
        } else if line.starts_with(' ') {
            groups.last_mut().unwrap().flags.push(Flag {
                usage: line.trim().to_owned(),
                help: String::new(),
            });
        } else if !line.is_empty() {
            let title = line
                .strip_suffix(':')
                .unwrap_or_else(|| panic!("expected a title: {line}"));
            groups.push(Group {
                title: title.to_owned(),
                flags: Vec::new(),
            });
        }
    }
    groups
}

impl Group {
    /// Links to an earlier subcommand, if that has all of these flags.
    fn markdown(&self, shown: &[(&str, Self)]) -> String {
        let title = markdown(&self.title);
        let earlier = shown
            .iter()
            .find(|(_, other)| self.flags.iter().all(|flag| other.flags.contains(flag)));
        if let Some((name, _)) = earlier {
            let flags = code_list(self.flags.iter().map(Flag::name));
            return paragraph(&format!(
                "**{title}:** {flags}, as for [`{name}`](#{name})."
            ));
        }
        format!(
            "**{title}**\n\n{}\n",
            self.flags.iter().map(Flag::markdown).collect::<String>()
        )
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

    fn markdown(&self) -> String {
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
        let mut text = item(&format!("`{}`: {about}{notes}", self.usage));
        text.extend(lines.map(|value| match value.split_once(": ") {
            Some((value, meaning)) => nested_item(&format!("`{value}`: {}", sentence(meaning))),
            None => nested_item(&format!("`{}`", value.trim())),
        }));
        text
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

/// The epilogue as Markdown: examples as code, and the rest as paragraphs.
fn examples(epilogue: &str) -> String {
    let render = |part: &str| match part
        .strip_prefix("Examples:\n")
        .or(part.strip_prefix("Example: "))
    {
        Some(code) => {
            let lines: Vec<_> = code
                .lines()
                .map(|line| line.strip_prefix("  ").unwrap_or(line))
                .collect();
            format!("**Examples**\n\n```text\n{}\n```\n\n", lines.join("\n"))
        }
        None => paragraph(&sentence(part)),
    };
    epilogue.split_terminator("\n\n").map(render).collect()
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
