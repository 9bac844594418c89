//! Generates docs/reference/settings.md from the loader's table of settings and from
//! `examples.txt`.
//!
//! In `examples.txt`, a line `== PATH PATH …` begins the YAML that is the example of those
//! settings.

use idempotency::config::{Kind, Members, Setting, settings};
use idempotency::http::header_names::{TABLE, Trait};
use idempotency_manifest::{File, Loaded, plain_json};
use serde_json::Value;

use crate::page::{self, ReferenceEntry, code_list, item, nested_item, paragraph};

/// Settings whose fields are those of another one, which has their headings.
const REPEATS: [(&str, &str); 4] = [
    ("defaults", "rules"),
    ("key.from.all", "key.from"),
    ("labels.from", "key.from"),
    ("fingerprint.previous", "fingerprint"),
];

/// A setting that has a heading.
struct Documented<'a> {
    /// Its dotted path, which starts at the rule if `is_of_rule`, and otherwise at the top level.
    path: String,
    is_of_rule: bool,
    setting: &'a Setting,
}

#[test]
fn the_page_is_current() {
    let mut entries: Vec<ReferenceEntry> = documented(&settings()).iter().map(section).collect();
    entries.push(("headers".to_owned(), headers()));
    page::check("docs/reference/settings.md", entries);
}

#[test]
fn each_setting_has_an_example_that_loads_and_sets_it() {
    let top = settings();
    let documented = documented(&top);
    let wrong: Vec<String> = documented
        .iter()
        .filter_map(|each| {
            load_example(each)
                .err()
                .map(|error| format!("{}: {error}", each.path))
        })
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_setting_is_named_once_among_the_examples() {
    let top = settings();
    let documented = documented(&top);

    let named = examples().flat_map(|(paths, _)| paths).count();
    assert_eq!(
        named,
        documented.len(),
        "examples.txt names an unknown setting, or one twice"
    );
}

/// All settings that get a heading: those of the top level, and then those of a rule.
fn documented(top: &[Setting]) -> Vec<Documented<'_>> {
    let mut found = Vec::new();
    for setting in top {
        collect(setting, setting.name.to_owned(), false, &mut found);
    }

    let rule = top
        .iter()
        .find(|setting| setting.name == "rules")
        .unwrap()
        .kind
        .settings();
    // `statuses` and `refusals` are the same in a rule as at the top level, which has their
    // headings.
    for setting in rule
        .iter()
        .filter(|setting| !["statuses", "refusals"].contains(&setting.name))
    {
        collect(setting, setting.name.to_owned(), true, &mut found);
    }
    found
}

/// Adds a setting and its fields, unless those have their headings elsewhere.
fn collect<'a>(
    setting: &'a Setting,
    path: String,
    is_of_rule: bool,
    found: &mut Vec<Documented<'a>>,
) {
    found.push(Documented {
        path: path.clone(),
        is_of_rule,
        setting,
    });
    if path == "rules" || REPEATS.iter().any(|(repeat, _)| *repeat == path) {
        return;
    }
    // All members of `refusals` have the same fields, so only `default` gets a heading.
    for field in setting
        .kind
        .settings()
        .iter()
        .filter(|field| path != "refusals" || field.name == "default")
    {
        collect(field, format!("{path}.{}", field.name), is_of_rule, found);
    }
}

/// Each example's settings, and its YAML.
fn examples() -> impl Iterator<Item = (Vec<&'static str>, &'static str)> {
    include_str!("examples.txt")
        .split("\n== ")
        .skip(1)
        .map(|part| {
            let (paths, yaml) = part.split_once('\n').unwrap();
            (paths.split(' ').collect(), yaml.trim_end())
        })
}

/// The example of this setting: the path of the first setting that shares it, and its YAML.
fn example(path: &str) -> (&'static str, &'static str) {
    let found = examples().find(|(paths, _)| paths.contains(&path));
    let (paths, yaml) =
        found.unwrap_or_else(|| panic!("add {path} to tests/system/reference/examples.txt"));
    (paths[0], yaml)
}

/// Completes a setting's example to a whole configuration, which must load and have the setting.
fn load_example(
    Documented {
        path, is_of_rule, ..
    }: &Documented<'_>,
) -> Result<(), String> {
    let (_, yaml) = example(path);
    let (top, rule) = if *is_of_rule { ("", yaml) } else { (yaml, "") };
    let rule = with_required(rule, [("name:", " a"), ("scope:", " shared")]).replace('\n', "\n  ");
    let whole = with_required(
        top,
        [
            ("store:", " { shared_data: {} }"),
            ("rules:", &format!("\n- {rule}")),
        ],
    );

    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&saved, whole).unwrap();
    let file = File::read(saved.path()).map_err(|error| error.0)?;
    let plugin = file.plugin(None).map_err(|error| error.0)?;
    Loaded::new(&file, &plugin).map_err(|error| error.0)?;

    let json: Value = serde_json::from_slice(&plain_json(&plugin)).unwrap();
    let start = if *is_of_rule { &json["rules"] } else { &json };
    if sets(start, path) {
        Ok(())
    } else {
        Err("its example doesn't set it".to_owned())
    }
}

/// Puts each of these members in front of the YAML, unless that has it already.
fn with_required(yaml: &str, members: [(&str, &str); 2]) -> String {
    let missing = members
        .iter()
        .filter(|(name, _)| !yaml.lines().any(|line| line.starts_with(name)));
    missing.fold(yaml.to_owned(), |yaml, (name, value)| {
        format!("{name}{value}\n{yaml}")
    })
}

/// Whether the value has this dotted path. In a list, one item is enough.
fn sets(value: &Value, path: &str) -> bool {
    match (value.as_array(), path.split_once('.')) {
        (Some(items), _) => items.iter().any(|item| sets(item, path)),
        (None, Some((name, rest))) => sets(&value[name], rest),
        (None, None) => value.get(path).is_some(),
    }
}

/// A setting's heading, description, allowed values, default and example.
fn section(Documented { path, setting, .. }: &Documented<'_>) -> ReferenceEntry {
    let level = if path.contains('.') { "####" } else { "###" };
    // The description may refer to its own section.
    let own_link = format!(
        ", see [{}{}](#{path})",
        path[..1].to_uppercase(),
        &path[1..]
    );
    let mut text = format!(
        "{level} `{path}`\n\n{}",
        paragraph(&setting.description.replace(&own_link, ""))
    );

    let mut details = String::new();
    text += &item(&format!(
        "Value: {}",
        allowed(&setting.kind, path, &mut details)
    ));
    text += &details;

    text += &item(&match setting.default {
        Some(default) if path.ends_with("_bytes") => {
            format!("Default: `{}`", size(default.parse().unwrap()))
        }
        // `stringify!` breaks long lines.
        Some(default) => format!("Default: `{}`", default.replace('\n', " ")),
        None if setting.is_required => "Required".to_owned(),
        None => "Default: not set".to_owned(),
    });

    text += &match example(path) {
        (first, yaml) if first == path => format!("\n```yaml\n{yaml}\n```\n\n"),
        (first, _) => format!("- Example: see {}\n\n", link(first)),
    };

    (path.clone(), page::relinked(&text))
}

fn link(path: &str) -> String {
    format!("[`{path}`](#{})", path.replace('.', ""))
}

/// Describes the allowed values, and adds what needs a line of its own to `details`.
fn allowed(kind: &Kind, path: &str, details: &mut String) -> String {
    match kind {
        Kind::Boolean => "`true` or `false`".to_owned(),
        Kind::True => "`true`".to_owned(),
        Kind::Json => "any JSON".to_owned(),
        Kind::Integer(range) => format!("an integer from {} to {}", range.start(), range.end()),
        Kind::Size(range) => format!(
            "a size from `{}` to `{}`",
            size(*range.start()),
            size(*range.end())
        ),
        Kind::Duration(least, most) => format!("a duration from `{least}` to `{most}`"),
        Kind::Words(words) => {
            let explained = words.iter().filter(|(_, meaning)| !meaning.is_empty());
            details.extend(
                explained.map(|(word, meaning)| nested_item(&format!("`{word}`: {meaning}"))),
            );
            let choice = if words.len() > 1 { "one of " } else { "" };
            format!("{choice}{}", code_list(words.iter().map(|(word, _)| word)))
        }
        Kind::Text {
            allowed, refused, ..
        } => {
            if !refused.is_empty() {
                *details += &item(&format!("Not allowed: {}", code_list(refused)));
            }
            allowed.replace('"', "`")
        }
        Kind::List {
            items, least, most, ..
        } => {
            let list = match (*least, *most) {
                (0, usize::MAX) => "a list".to_owned(),
                (_, usize::MAX) => format!("a list of {least} or more items"),
                _ => format!("a list of {least} to {most} items"),
            };
            format!(
                "{list}, where each item is {}",
                allowed(items, path, details)
            )
        }
        Kind::Object(..) if path == "rules" => "a rule".to_owned(),
        Kind::Object(..) if path == "defaults" => {
            "an object with the settings of a rule".to_owned()
        }
        Kind::Object(fields, members) => object(fields, *members, path),
        Kind::Either(one, other) => {
            [allowed(one, path, details), allowed(other, path, details)].join(", or ")
        }
    }
}

/// Describes an object by its fields, and by how many of them it may have.
fn object(fields: &[Setting], members: Members, path: &str) -> String {
    let names = fields.iter().map(|field| field.name);
    let fields = match members {
        Members::Any => code_list(names),
        Members::One => format!("exactly one of {}", code_list(names)),
        Members::OneOrPair(one, other) => {
            let single = code_list(names.filter(|name| ![one, other].contains(name)));
            format!("exactly one of {single}, or with both `{one}` and `{other}`")
        }
    };
    match REPEATS.iter().find(|(repeat, _)| *repeat == path) {
        Some((_, original)) => format!("an object with {fields}, as in {}", link(original)),
        None => format!("an object with {fields}"),
    }
}

/// The bytes in the largest unit that divides them.
fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units
        .into_iter()
        .find(|(bits, _)| bytes > 0 && bytes.trailing_zeros() >= *bits);
    unit.map_or_else(
        || bytes.to_string(),
        |(bits, unit)| format!("{}{unit}", bytes >> bits),
    )
}

/// The table of the headers that the filter treats specially.
fn headers() -> String {
    let mut table = "| header | treatment | defined in |\n|---|---|---|\n".to_owned();
    for row in TABLE {
        let suffix = if row.traits.contains(&Trait::NotKeptPrefix) {
            "*"
        } else {
            ""
        };
        let traits = row.traits.iter().map(|known| match known {
            Trait::HopByHop => "hop-by-hop",
            Trait::NotKept | Trait::NotKeptPrefix => "not kept",
            Trait::NotExecuted => "not sent on",
            Trait::NewEachAttempt => "new in each attempt",
            Trait::Removed => "removed",
            Trait::Copies => "removed from covered requests",
        });

        let traits = traits.collect::<Vec<_>>().join(", ");
        let treatment = if traits.is_empty() {
            "sent on"
        } else {
            &traits
        };

        table.extend(
            row.names
                .iter()
                .map(|name| format!("| `{name}{suffix}` | {treatment} | {} |\n", row.source)),
        );
    }
    table
}
