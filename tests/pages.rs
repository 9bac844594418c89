//! Checks the documentation's links, anchors, commands and configurations, the client guide's refusals, and the German
//! translations.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]
// These tests ignore most Markdown events.
#![allow(clippy::wildcard_enum_match_arm)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use idempotency::config;
use idempotency::record::Reason;
use idempotency::response::refusal::Problem;
use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};
use saphyr::{LoadableYamlNode, Yaml};
use serde_json::Value;
use testkit::files::{files, project, read};

/// A parsed Markdown page.
#[derive(Default)]
struct Page {
    /// Relative to the repository root.
    path: PathBuf,
    links: Vec<String>,
    /// Level and text.
    headings: Vec<(usize, String)>,
    /// The first word after the fence, and the text.
    code: Vec<(String, String)>,
    tables: Vec<Vec<Vec<String>>>,
    list_items: usize,
    /// The links of the first paragraph.
    first_links: Vec<String>,
}

impl Page {
    fn parse(path: impl AsRef<Path>) -> Page {
        let path = path.as_ref();
        let text = read(path);
        let mut page = Page { path: path.to_owned(), ..Page::default() };
        let mut paragraphs = 0;
        // The text of the current heading, code block or cell.
        let mut here: Option<String> = None;
        for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { link_type, dest_url, .. }) => {
                    assert_ne!(link_type, LinkType::Email, "{}: {dest_url}", path.display());
                    if paragraphs == 1 {
                        page.first_links.push(dest_url.to_string());
                    }
                    page.links.push(dest_url.to_string());
                }
                Event::Start(Tag::Image { dest_url, .. }) => page.links.push(dest_url.to_string()),
                Event::Start(Tag::Paragraph) => paragraphs += 1,
                Event::Start(Tag::Item) => page.list_items += 1,
                Event::Start(Tag::Heading { level, .. }) => {
                    page.headings.push((level as usize, String::new()));
                    here = Some(String::new());
                }
                Event::End(TagEnd::Heading(_)) => page.headings.last_mut().unwrap().1 = here.take().unwrap(),
                Event::Start(Tag::CodeBlock(kind)) => {
                    let fence = match kind {
                        CodeBlockKind::Fenced(fence) => fence.to_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                    let word = fence.split_whitespace().next().unwrap_or_default();
                    page.code.push((word.to_owned(), String::new()));
                    here = Some(String::new());
                }
                Event::End(TagEnd::CodeBlock) => page.code.last_mut().unwrap().1 = here.take().unwrap(),
                Event::Start(Tag::Table(_)) => page.tables.push(vec![]),
                Event::Start(Tag::TableHead | Tag::TableRow) => page.tables.last_mut().unwrap().push(vec![]),
                Event::Start(Tag::TableCell) => here = Some(String::new()),
                Event::End(TagEnd::TableCell) => {
                    page.tables.last_mut().unwrap().last_mut().unwrap().push(here.take().unwrap());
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
    fn anchors(&self) -> BTreeSet<String> {
        let mut seen: BTreeMap<String, usize> = BTreeMap::new();
        let anchor = |(_, heading): &(usize, String)| {
            let kept = heading.to_lowercase();
            let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
            let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
            let count = seen.entry(anchor.clone()).and_modify(|count| *count += 1).or_insert(0);
            if *count == 0 { anchor } else { format!("{anchor}-{count}") }
        };
        self.headings.iter().map(anchor).collect()
    }

    fn name(&self) -> std::path::Display<'_> {
        self.path.display()
    }

    fn table(&self, first_header: &str) -> &[Vec<String>] {
        let found = self.tables.iter().find(|table| table[0][0] == first_header);
        &found.unwrap_or_else(|| panic!("{}: no table of {first_header}", self.name()))[1..]
    }
}

/// Every page of the repository that Git knows or could know.
fn pages() -> Vec<Page> {
    let pages: Vec<Page> = files("", "md").iter().map(Page::parse).collect();
    assert!(pages.len() > 25, "only {} pages", pages.len());
    pages
}

/// The blocks of code in a language, each with the name of its page.
fn blocks(language: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for page in pages() {
        let blocks = page.code.iter().filter(|(fence, _)| fence == language);
        found.extend(blocks.map(|(_, text)| (page.name().to_string(), text.clone())));
    }
    found
}

/// Resolves `link` relative to `page`, removing `.` and `..`.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut resolved = page.parent().unwrap().to_owned();
    for part in Path::new(link).components() {
        match part {
            Component::ParentDir => assert!(resolved.pop(), "{}: {link} leads out", page.display()),
            Component::CurDir => {}
            Component::Normal(part) => resolved.push(part),
            Component::RootDir | Component::Prefix(_) => panic!("{}: {link} is absolute", page.display()),
        }
    }
    resolved
}

#[test]
fn every_link_and_anchor_leads_somewhere() {
    let pages = pages();
    let mut anchors = 0;
    for page in &pages {
        for link in &page.links {
            let here = format!("{}: {link}", page.name());
            if let Some(rest) = link.strip_prefix("https://") {
                let host = rest.split('/').next().unwrap();
                assert!(host.contains('.') && !link.contains(char::is_whitespace), "{here}: not a link");
                continue;
            }
            assert!(!link.contains("://"), "{here}: only https leads outside");
            let (file, anchor) = link.split_once('#').map_or((link.as_str(), None), |(f, a)| (f, Some(a)));
            let target = if file.is_empty() { page.path.clone() } else { resolve(&page.path, file) };
            assert!(project(&target).exists(), "{here}: no such file");
            if let Some(anchor) = anchor {
                let target = pages.iter().find(|page| page.path == target);
                let known = target.unwrap_or_else(|| panic!("{here}: no page")).anchors();
                assert!(known.contains(anchor), "{here}: the anchors are {known:?}");
                anchors += 1;
            }
        }
    }
    assert!(anchors > 10, "only {anchors} anchors are linked");
}

#[test]
fn no_placeholder_is_left() {
    for page in pages() {
        assert!(!read(&page.path).contains("@@"), "{}", page.name());
    }
}

/// Phrases that readers stumbled over, and what to write in their place.
const UNCLEAR: [(&str, &str); 15] = [
    ("nobody", "name what can't do it: no client, no worker, no retry"),
    ("whoever", "name who: the service, Envoy, every process that can connect"),
    ("for ever", "say how long, or: indefinitely"),
    ("is none", "say what it is, or: is absent"),
    ("told", "use the field's word: reported, returned, logged, configured"),
    ("made good", "use: repaired, retried"),
    ("makes it good", "use: repairs it, retries it"),
    ("to be had", "use: available"),
    ("everybody", "name who: all callers, every user of the machine"),
    ("somebody else", "name who: another request, another worker, another program"),
    ("all the same", "use: still, anyway"),
    ("ran out", "use: expired, is used up"),
    ("looks after", "use: manages"),
    ("store elsewhere", "use: remote store"),
    ("hangs up", "use: disconnects"),
];
const UNCLEAR_IN_GERMAN: [(&str, &str); 6] = [
    ("statt dessen", "stattdessen"),
    ("auflegt", "die Verbindung abbricht"),
    ("rand des netzes", "Edge-Proxy"),
    ("hat aufgehört", "wurde beendet"),
    ("niemandes", "keine fremden"),
    ("geplanter halt", "geplanter Stopp"),
];

/// The unclear phrases of a text, each with its line and what to write.
fn unclear(text: &str, phrases: &[(&str, &str)]) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.to_lowercase();
        for (phrase, better) in phrases {
            let is_word = |(at, _): (usize, &str)| {
                let is_part = |part: Option<char>| part.is_some_and(char::is_alphanumeric);
                !is_part(line[..at].chars().next_back()) && !is_part(line[at + phrase.len()..].chars().next())
            };
            if line.match_indices(phrase).any(is_word) {
                found.push(format!("line {}: \"{phrase}\": {better}", number + 1));
            }
        }
    }
    found
}

/// Extracts a page's prose, or a source file's comments and strings outside tests. Preserves line numbers.
fn prose(path: &Path) -> String {
    let text = read(path);
    if path.extension().is_some_and(|kind| kind == "rs") {
        let program = text.split("#[cfg(test)]").next().unwrap();
        let speaks = |line: &&str| line.contains("//") || line.contains('"') || line.ends_with('\\');
        return program
            .lines()
            .map(|line| Some(line).filter(speaks).unwrap_or_default())
            .collect::<Vec<_>>()
            .join("\n");
    }
    let mut is_code = false;
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        // Skip inline code.
        let words: String = line.split('`').step_by(2).collect();
        lines.push(if is_code || is_fence { String::new() } else { words });
    }
    lines.join("\n")
}

#[test]
fn pages_comments_and_messages_use_plain_words() {
    assert_eq!(unclear("Nobody knows.\nIt is nonesuch.", &UNCLEAR).len(), 1);
    assert_eq!(unclear("Der Client, der auflegt", &UNCLEAR_IN_GERMAN).len(), 1);
    let mut paths = files("", "md");
    for folder in ["src", "crates/cli/src", "crates/native/src", "crates/testkit"] {
        paths.extend(files(folder, "rs"));
    }
    paths.push("Makefile".into());
    assert!(paths.len() > 150, "only {} files", paths.len());
    let mut all = Vec::new();
    for path in &paths {
        let is_german = path.starts_with("docs/de");
        let phrases: &[_] = if is_german { &UNCLEAR_IN_GERMAN } else { &UNCLEAR };
        let found = unclear(&prose(path), phrases);
        all.extend(found.into_iter().map(|what| format!("{}, {what}", path.display())));
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

/// The runbooks have an index of their own.
#[test]
fn the_index_leads_to_every_page() {
    let pages = pages();
    let index = &Page::parse("docs/README.md");
    let links = |index: &Page| -> Vec<PathBuf> {
        index.links.iter().map(|link| resolve(&index.path, link.split('#').next().unwrap())).collect()
    };
    let led: BTreeSet<PathBuf> =
        [index, &Page::parse("docs/runbooks/README.md")].into_iter().flat_map(links).collect();
    for page in pages.iter().filter(|page| page.path.starts_with("docs") && page.path != index.path) {
        let from_docs = page.path.strip_prefix("docs").unwrap().display();
        assert!(
            led.contains(&page.path),
            "docs/README.md has no row for [{}]({from_docs})",
            page.headings[0].1
        );
    }
}

/// Everything that the `sh` blocks refer to must exist.
#[test]
fn every_command_that_is_shown_exists() {
    let makefile = read("Makefile");
    let command = subcommands();
    let mut count = 0;
    for (page, text) in blocks("sh") {
        for line in text.replace("\\\n", " ").lines() {
            let here = format!("{page}: {line}");
            let line = line.split(" #").next().unwrap();
            let words: Vec<&str> = line.split_whitespace().collect();
            for pair in words.windows(2) {
                if pair[0] == "make" && !pair[1].contains('=') {
                    let target = format!("{}:", pair[1]);
                    assert!(makefile.lines().any(|line| line.starts_with(&target)), "{here}: no target");
                    count += 1;
                }
                let program = pair[0].rsplit('/').next().unwrap();
                if program == "idempotency" && pair[1].starts_with(|c: char| c.is_ascii_lowercase()) {
                    assert!(command.contains(pair[1]), "{here}: the command has {command:?}");
                }
            }
            for word in words.iter().flat_map(|word| word.split(['"', '\'', '$', '(', ')', '<', '@', ':'])) {
                let folders =
                    ["src/", "tests/", "envoy/", "docs/", "scripts/", "examples/", "observability/"];
                if folders.iter().any(|folder| word.starts_with(folder)) && !word.contains('*') {
                    assert!(project(word).exists(), "{here}: no {word}");
                    count += 1;
                }
            }
        }
    }
    assert!(count > 5, "only {count} targets and files are named");
}

/// The subcommands of the `idempotency` command.
fn subcommands() -> BTreeSet<String> {
    let text = read("crates/cli/src/main.rs");
    let body = text.split("(Subcommand").nth(1).or_else(|| text.split("Subcommand)]").nth(1)).unwrap();
    let body = body.split("\n}").next().unwrap();
    let variants =
        body.lines().map(str::trim).filter(|line| line.starts_with(|c: char| c.is_ascii_uppercase()));
    let word = regex::Regex::new("[A-Z][a-z0-9]*").unwrap();
    let kebab = |variant: &str| {
        let words = word.find_iter(variant.split('(').next().unwrap());
        words.map(|word| word.as_str().to_lowercase()).collect::<Vec<_>>().join("-")
    };
    variants.map(kebab).chain(["help".to_owned()]).collect()
}

/// Loads a documented plugin configuration, which may omit its rules or store.
fn accepted(page: &str, json: &str) -> bool {
    let mut value: Value =
        serde_json::from_str(json).unwrap_or_else(|error| panic!("{page}: {error}\n{json}"));
    let Some(members) = value.as_object_mut() else { return false };
    let known = ["store", "rules", "defaults"];
    if !known.iter().any(|name| members.contains_key(*name)) {
        return false;
    }
    members.entry("store").or_insert_with(|| serde_json::json!({"shared_data": {}}));
    members
        .entry("rules")
        .or_insert_with(|| serde_json::json!([{"name": "a", "scope": [{"header": "x-account-id"}]}]));
    config::load(value.to_string().as_bytes()).unwrap_or_else(|errors| panic!("{page}: {errors}\n{json}"));
    true
}

#[test]
fn every_configuration_that_is_shown_is_accepted() {
    let count = blocks("json").iter().filter(|(page, json)| accepted(page, json)).count();
    assert!(count > 8, "only {count} configurations are shown");
}

#[test]
fn every_yaml_that_is_shown_is_yaml_and_its_plugins_are_accepted() {
    let mut count = 0;
    for (page, text) in ["yaml", "yml"].map(blocks).concat() {
        let documents = Yaml::load_from_str(&text).unwrap_or_else(|error| panic!("{page}: {error}\n{text}"));
        count += documents.iter().flat_map(plugins).filter(|json| accepted(&page, json)).count();
    }
    assert!(count > 0, "no plugin is shown in YAML");
}

/// The strings that are the `value` of a plugin's `configuration`.
fn plugins<'a>(node: &'a Yaml<'_>) -> Vec<&'a str> {
    let configuration = node.as_mapping_get("configuration");
    let own = configuration.and_then(|node| node.as_mapping_get("value")?.as_str());
    let members = node.as_mapping().into_iter().flat_map(|mapping| mapping.values());
    members.chain(node.as_sequence().into_iter().flatten()).flat_map(plugins).chain(own).collect()
}

/// Mermaid ends a statement at a semicolon, also within a text: such a diagram is shown as an error.
#[test]
fn no_diagram_has_a_semicolon() {
    let diagrams = blocks("mermaid");
    assert!(diagrams.len() > 10, "only {} diagrams", diagrams.len());
    for (page, text) in diagrams {
        assert!(!text.contains(';'), "{page}:\n{text}");
    }
}

#[test]
fn no_diagram_is_drawn_with_characters() {
    for page in pages() {
        assert!(!read(&page.path).contains(['─', '│']), "{}: draw it in Mermaid", page.name());
    }
}

/// All Python blocks must parse. `tests/e2e/client_guide/mod.rs` also runs those of the client guide.
#[test]
fn every_python_that_is_shown_parses() {
    let blocks = blocks("python");
    assert!(blocks.len() > 3, "only {} blocks", blocks.len());
    let program = "import ast, json, sys\nfor name, text in json.loads(sys.argv[1]): ast.parse(text, name)";
    let blocks = serde_json::to_string(&blocks).unwrap();
    let output = std::process::Command::new("python3").args(["-c", program, &blocks]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns one problem of each kind.
fn problems() -> Vec<Problem> {
    vec![
        Problem::MissingKey { place: "the header idempotency-key".to_owned() },
        Problem::InvalidKey { why: String::new() },
        Problem::InvalidScope { why: String::new() },
        Problem::InvalidRequest { why: String::new() },
        Problem::GrpcNotProtected,
        Problem::UpgradeNotProtected,
        Problem::BodyTimeout,
        Problem::PayloadTooLarge { limit: 1 },
        Problem::InFlight { retry_after: 7 },
        Problem::Mismatch,
        Problem::Failed { reason: Reason::Status(500) },
        Problem::Abandoned,
        Problem::ResponseNotKept { status: 200, headers: vec![] },
        Problem::StoreUnavailable,
        Problem::StoreFull,
        Problem::OverShare,
        Problem::ExecutionUnavailable,
        Problem::Misconfigured,
    ]
}

/// In English and in German.
const GUIDES: [&str; 2] = ["docs/clients.md", "docs/de/clients.md"];

#[test]
fn the_guides_know_every_refusal_as_it_is() {
    let source = read("src/response/refusal.rs");
    let kinds = source.split("fn kind(").nth(1).unwrap().split("\n    }\n").next().unwrap();
    let kinds: BTreeSet<&str> =
        kinds.split("=> \"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect();
    let problems = problems();
    assert_eq!(problems.iter().map(Problem::kind).collect::<BTreeSet<_>>(), kinds, "one of each kind");

    let minimal = br#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    let statuses = config::load(minimal).unwrap().statuses;
    let expected: Vec<[String; 3]> = problems
        .into_iter()
        .map(|problem| {
            let (kind, status) = (problem.kind(), problem.status(&statuses));
            let headers = problem.into_reply(&statuses, "https://api.example/", None).headers;
            let headers = String::from_utf8_lossy(&headers).into_owned();
            let wait =
                headers.split("retry-after\0").nth(1).map(|rest| rest.split('\0').next().unwrap().to_owned());
            [kind.to_owned(), status.to_string(), wait.unwrap_or_default()]
        })
        .collect();
    for guide in GUIDES {
        let page = Page::parse(guide);
        let rows = page.table("x-idempotency-refusal");
        let told: Vec<[String; 3]> = rows
            .iter()
            .map(|row| {
                let wait = match row[2].as_str() {
                    "no" | "nein" => "",
                    "1 s" => "1",
                    // The example of `problems` is in the range.
                    "1 to 30 s" | "1 bis 30 s" => "7",
                    other => panic!("{guide}: {other}"),
                };
                [row[0].clone(), row[1].clone(), wait.to_owned()]
            })
            .collect();
        assert_eq!(told, expected, "{guide}");

        let mut reasons: Vec<&str> = Reason::ALL.iter().map(|reason| reason.as_str()).collect();
        reasons.push("abandoned");
        let told: Vec<&str> = page.table("reason").iter().map(|row| row[0].as_str()).collect();
        assert_eq!(told, reasons, "{guide}");
    }
}

#[test]
fn the_guides_name_the_filters_headers_and_no_others() {
    let own = |text: &str| -> BTreeSet<String> {
        let lower = text.to_lowercase();
        let words = lower.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let ours = ["x-idempotency-", "idempotency-", "idempotent-"];
        words.filter(|word| ours.iter().any(|prefix| word.starts_with(prefix))).map(str::to_owned).collect()
    };
    // This header goes to services, which have their own page.
    let to_services = "x-idempotency-attempt";
    let source: String = files("src", "rs").iter().map(read).collect();
    let constants = source.split("_HEADER: &str = \"").skip(1);
    let sent: BTreeSet<String> = constants.map(|rest| rest.split('"').next().unwrap().to_owned()).collect();
    assert!(sent.contains(to_services) && sent.len() >= 3, "{sent:?}");
    let minimal = br#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
    let rule = config::load(minimal).unwrap().rules.remove(0);
    let mut required: BTreeSet<String> =
        [rule.header.to_lowercase(), rule.replay_header.to_lowercase()].into();
    // Only the filter sees the execution listener's headers.
    let to_clients = |name: &String| name != to_services && !name.starts_with("x-idempotency-execution-");
    required.extend(sent.into_iter().filter(to_clients));
    for guide in GUIDES {
        let told: BTreeSet<String> =
            own(&read(guide)).into_iter().filter(|word| !word.ends_with('-')).collect();
        let strange: Vec<&String> = told.iter().filter(|word| *word != to_services).collect();
        assert_eq!(strange, required.iter().collect::<Vec<_>>(), "{guide}");
    }
    for page in ["docs/partially-applied-handlers.md", "docs/de/partially-applied-handlers.md"] {
        assert!(read(page).contains(to_services), "{page} doesn't name {to_services}");
    }
}

#[test]
fn every_german_page_has_the_shape_of_its_original() {
    let pages = pages();
    let german: Vec<&Page> = pages.iter().filter(|page| page.path.starts_with("docs/de")).collect();
    assert_eq!(german.len(), 8, "{:?}", german.iter().map(|page| &page.path).collect::<Vec<_>>());
    for german in german {
        let name = german.path.file_name().unwrap().to_str().unwrap();
        let folder = if ["same-request.md", "key-sources.md"].contains(&name) { "howto/" } else { "" };
        let english = &Page::parse(format!("docs/{folder}{name}"));
        let here = format!("{} and {}", german.name(), english.name());
        assert_eq!(
            german.first_links,
            [format!("../{folder}{name}")],
            "{here}: the first paragraph names the original"
        );
        let levels = |page: &Page| page.headings.iter().map(|(level, _)| *level).collect::<Vec<_>>();
        assert_eq!(levels(german), levels(english), "{here}: headings");
        assert_eq!(german.list_items, english.list_items, "{here}: items of lists");
        let rows = |page: &Page| -> Vec<Vec<usize>> {
            page.tables.iter().map(|table| table.iter().map(Vec::len).collect()).collect()
        };
        assert_eq!(rows(german), rows(english), "{here}: rows and cells of tables");
        if name == "clients.md" {
            assert!(german.code.is_empty(), "{here}: the translation links to the code of the original");
            continue;
        }
        assert_eq!(german.code.len(), english.code.len(), "{here}: blocks of code");
        for (german, english) in german.code.iter().zip(&english.code) {
            assert_eq!(german, english, "{here}: code");
        }
    }
}
