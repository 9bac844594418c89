//! Generates docs/reference/settings.md from the loader's table of settings and from
//! `examples.txt`.
//!
//! In `examples.txt`, a line `== PATH` begins the YAML that is the example of that setting.

use envoy_yaml::{File, Loaded, plain_json};
use idempotency::config::{Members, Setting, ValueKind, settings};
use idempotency::http::header_names::{TABLE, Trait};
use serde_json::Value;

use crate::page::{self, ReferenceEntry, code_list, item, paragraph};

/// Settings whose fields are those of another one, which has their headings.
const REPEATS: [(&str, &str); 4] = [
    ("defaults", "rules"),
    ("key.from.all", "key.from"),
    ("labels.from", "key.from"),
    ("fingerprint.previous", "fingerprint"),
];

/// The range of most durations, which the page's introduction gives.
const USUAL_DURATIONS: (&str, &str) = ("1ms", "8760h");

/// A setting that has a heading.
struct Documented<'a> {
    /// Its dotted path, which starts at the rule if `is_of_rule`, and otherwise at the top level.
    path: String,
    is_of_rule: bool,
    setting: &'a Setting,
}

#[test]
fn the_page_is_current() {
    let top = settings();
    let all = documented(&top);
    let mut entries: Vec<ReferenceEntry> = all.iter().map(|each| section(each, &all)).collect();
    entries.push(("headers".to_owned(), headers()));
    page::check("docs/reference/settings.md", entries);
}

#[test]
fn each_example_loads_and_sets_its_setting() {
    let top = settings();
    let documented = documented(&top);
    for (path, yaml) in examples() {
        let setting = documented.iter().find(|each| each.path == path);
        let setting = setting.unwrap_or_else(|| panic!("{path} is no setting"));
        assert_eq!(example(path), Some(yaml), "{path} has two examples");
        assert_eq!(load_example(setting, yaml), Ok(()), "{path}");
    }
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

/// Each example's setting, and its YAML.
fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("examples.txt")
        .split("\n== ")
        .skip(1)
        .map(|part| part.trim_end().split_once('\n').unwrap())
}

fn example(path: &str) -> Option<&'static str> {
    examples().find_map(|(other, yaml)| (other == path).then_some(yaml))
}

/// Completes a setting's example to a whole configuration, which must load and have the setting.
fn load_example(
    Documented {
        path, is_of_rule, ..
    }: &Documented<'_>,
    yaml: &str,
) -> Result<(), String> {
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
fn section(
    Documented { path, setting, .. }: &Documented<'_>,
    all: &[Documented<'_>],
) -> ReferenceEntry {
    let level = if path.contains('.') { "####" } else { "###" };
    // The description may refer to its own section.
    let own_link = format!(
        ", see [{}{}](#{path})",
        path[..1].to_uppercase(),
        &path[1..]
    );
    let about = paragraph(&setting.description.replace(&own_link, ""));

    let (mut facts, mut words) = (Vec::new(), String::new());
    facts.extend(value(path, setting, all, &mut words));
    facts.extend(not_allowed(&setting.kind));
    match setting.default {
        None if setting.is_required => facts.push("Required.".to_owned()),
        // The fields of an empty object have their own defaults.
        None | Some("{}") => {}
        Some(default) if path.ends_with("_bytes") => {
            facts.push(format!("Default: `{}`.", size(default.parse().unwrap())));
        }
        Some(r#""""#) => facts.push("Default: empty.".to_owned()),
        // YAML needs the quotes around such a text.
        Some(default) if default.contains(':') => facts.push(format!("Default: `{default}`.")),
        // As YAML. `stringify!` breaks long lines.
        Some(default) => facts.push(format!(
            "Default: `{}`.",
            default.replace('\n', " ").replace('"', "")
        )),
    }

    let mut text = format!("{level} `{path}`\n\n{about}");
    if !words.is_empty() {
        text += &format!("{words}\n");
    }
    if !facts.is_empty() {
        text += &paragraph(&facts.join(" "));
    }
    if let Some(yaml) = example(path) {
        text += &format!("```yaml\n{yaml}\n```\n\n");
    }

    (path.clone(), page::relinked(&text))
}

/// The sentence about the allowed values, unless the default, the list in `words` or the headings
/// of the fields show them.
fn value(
    path: &str,
    setting: &Setting,
    all: &[Documented<'_>],
    words: &mut String,
) -> Option<String> {
    let text = allowed(&setting.kind, path, words);
    let text_of = |other: &str| {
        let other = all.iter().find(|each| each.path == other).unwrap();
        allowed(&other.setting.kind, &other.path, &mut String::new())
    };

    let usual_status = text_of("statuses.missing_key");
    if path == "statuses" {
        return Some(format!(
            "Each is {usual_status}, unless its field says otherwise."
        ));
    }
    if path == "grpc_release_statuses" && text == text_of("grpc_replay_statuses") {
        return Some(format!(
            "It takes the same values as {}.",
            link("grpc_replay_statuses")
        ));
    }

    let has_default = setting.default.is_some();
    let is_shown = match &setting.kind {
        ValueKind::Boolean => has_default,
        ValueKind::Duration(least, most) => has_default && (*least, *most) == USUAL_DURATIONS,
        ValueKind::Integer(_) => path.starts_with("statuses.") && text == usual_status,
        ValueKind::Words(words) => words.iter().all(|(_, meaning)| !meaning.is_empty()),
        ValueKind::Object(fields, Members::Any) => fields.iter().all(|field| {
            let heading = format!("{path}.{}", field.name);
            all.iter().any(|each| each.path == heading)
        }),
        ValueKind::True
        | ValueKind::Json
        | ValueKind::Size(_)
        | ValueKind::Text { .. }
        | ValueKind::List { .. }
        | ValueKind::Object(..)
        | ValueKind::Either(..) => false,
    };
    (!is_shown).then(|| format!("Value: {text}."))
}

/// The sentence about the names that a text, or an item of a list, must not be.
fn not_allowed(kind: &ValueKind) -> Option<String> {
    if let ValueKind::List { items, .. } = kind {
        return not_allowed(items);
    }
    if let ValueKind::Either(one, other) = kind {
        return not_allowed(one).or_else(|| not_allowed(other));
    }
    let ValueKind::Text { refused, .. } = kind else {
        return None;
    };
    let mut names: Vec<String> = refused.iter().map(ToString::to_string).collect();

    let rows = TABLE
        .iter()
        .filter(|row| row.traits.contains(&Trait::HopByHop));
    let hop_by_hop: Vec<String> = rows
        .flat_map(|row| row.names)
        .map(ToString::to_string)
        .collect();
    let mut group = "";
    if hop_by_hop.iter().all(|name| names.contains(name)) {
        names.retain(|name| !hop_by_hop.contains(name));
        group = "[hop-by-hop headers](#headers), ";
    }
    (!refused.is_empty()).then(|| format!("Not allowed: {group}{}.", code_list(names)))
}

fn link(path: &str) -> String {
    format!("[`{path}`](#{})", path.replace('.', ""))
}

/// Describes the allowed values, and adds the meaning of each word to `details`.
fn allowed(kind: &ValueKind, path: &str, details: &mut String) -> String {
    match kind {
        ValueKind::Boolean => "`true` or `false`".to_owned(),
        ValueKind::True => "`true`".to_owned(),
        ValueKind::Json => "any JSON".to_owned(),
        ValueKind::Integer(range) => {
            format!("an integer from {} to {}", range.start(), range.end())
        }
        ValueKind::Size(range) => format!(
            "a size from `{}` to `{}`",
            size(*range.start()),
            size(*range.end())
        ),
        ValueKind::Duration(least, most) => format!("a duration from `{least}` to `{most}`"),
        ValueKind::Words(words) => {
            let explained = words.iter().filter(|(_, meaning)| !meaning.is_empty());
            details.extend(explained.map(|(word, meaning)| item(&format!("`{word}`: {meaning}"))));
            let choice = if words.len() > 1 { "one of " } else { "" };
            format!("{choice}{}", code_list(words.iter().map(|(word, _)| word)))
        }
        // The page's introduction says that no string has control characters.
        ValueKind::Text { allowed, .. } => allowed
            .replace('"', "`")
            .replace(" without control characters", ""),
        ValueKind::List {
            items, least, most, ..
        } => {
            let list = match (*least, *most) {
                (0, usize::MAX) => "a list".to_owned(),
                (1, usize::MAX) => "a non-empty list".to_owned(),
                (_, usize::MAX) => format!("a list of {least} or more items"),
                _ => format!("a list of {least} to {most} items"),
            };
            format!(
                "{list}, where each item is {}",
                allowed(items, path, details)
            )
        }
        ValueKind::Object(..) if path == "rules" => "a rule".to_owned(),
        ValueKind::Object(..) if path == "refusals" => {
            "an object with `default`, `misconfigured` and the fields of [`statuses`](#statuses)"
                .to_owned()
        }
        ValueKind::Object(..) if path == "defaults" => {
            "an object with the settings of a rule".to_owned()
        }
        ValueKind::Object(fields, members) => object(fields, *members, path),
        ValueKind::Either(one, other) => {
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

        let names = code_list(row.names.iter().map(|name| format!("{name}{suffix}")));
        table += &format!("| {names} | {treatment} | {} |\n", row.source);
    }
    table
}
