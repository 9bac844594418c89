//! Every link leads somewhere, and the contents lead to every page.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use testkit::files::{files, project, read};

use crate::page::{Page, pages};

const CONTENTS: &str = "docs/SUMMARY.md";

#[test]
fn every_link_and_anchor_leads_somewhere() {
    let pages = pages();

    let mut anchors = 0;
    for page in &pages {
        for link in &page.links {
            let here = format!("{}: {link}", page.name());
            if let Some(rest) = link.strip_prefix("https://") {
                assert_is_well_formed(rest, &here);
                continue;
            }
            assert!(!link.contains("://"), "{here}: only https leads outside");

            let (file, anchor) = link
                .split_once('#')
                .map_or((link.as_str(), None), |(f, a)| (f, Some(a)));
            let target = if file.is_empty() {
                page.path.clone()
            } else {
                resolve(&page.path, file)
            };
            assert!(project(&target).exists(), "{here}: no such file");

            if let Some(anchor) = anchor {
                let target = pages.iter().find(|page| page.path == target);
                let known = target
                    .unwrap_or_else(|| panic!("{here}: no page"))
                    .anchors();
                assert!(known.contains(anchor), "{here}: the anchors are {known:?}");
                anchors += 1;
            }
        }
    }

    // The bound only shows that the parser still finds anchors.
    assert!(anchors > 10, "only {anchors} anchors are linked");
}

/// A link to the outside isn't followed. `rest` is what comes after its `https://`.
fn assert_is_well_formed(rest: &str, here: &str) {
    let host = rest.split('/').next().unwrap();
    assert!(
        host.contains('.') && !rest.contains(char::is_whitespace),
        "{here}: not a link"
    );
}

#[test]
fn the_contents_have_every_page() {
    let contents = Page::parse(CONTENTS);
    let listed: BTreeSet<PathBuf> = contents
        .links
        .iter()
        .map(|link| resolve(&contents.path, link))
        .collect();
    for page in files("docs", "md")
        .iter()
        .filter(|page| **page != contents.path)
    {
        assert!(listed.contains(page), "{CONTENTS} lacks {}", page.display());
    }
}

#[test]
fn what_the_messages_and_the_shipped_files_cite_exists() {
    const KINDS: [&str; 9] = [
        "conf", "json", "py", "rs", "service", "sh", "tpl", "txt", "yaml",
    ];

    // Group 1 is the page, and group 2 its anchor, if any.
    let citation = regex::Regex::new(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?").unwrap();
    let folders = [
        "crates",
        "deploy",
        "envoy",
        "examples",
        "observability",
        "src",
    ];
    let sources = folders
        .iter()
        .flat_map(|folder| KINDS.map(|kind| files(folder, kind)));

    for source in sources.flatten() {
        for cited in citation.captures_iter(&read(&source)) {
            let here = format!("{}: {}", source.display(), &cited[0]);
            assert!(project(&cited[1]).exists(), "{here}");
            assert!(
                cited.get(2).is_none_or(|anchor| Page::parse(&cited[1])
                    .anchors()
                    .contains(anchor.as_str())),
                "{here}"
            );
        }
    }
}

#[test]
fn the_paths_in_the_alerts_the_dashboard_and_the_units_exist() {
    // The group is a path that begins at the repository's root.
    let path =
        regex::Regex::new(r"[\s`(]((?:deploy|envoy|observability|scripts)/[\w/-]+\.\w+)").unwrap();
    let sources = [
        files("observability", "yaml"),
        files("observability", "json"),
        files("deploy", "service"),
        files("deploy", "conf"),
    ];

    let mut checked = 0;
    for source in sources.concat() {
        for named in path.captures_iter(&read(&source)) {
            assert!(
                project(&named[1]).exists(),
                "{}: {}",
                source.display(),
                &named[1]
            );
            checked += 1;
        }
    }
    assert!(checked >= 5, "only {checked} paths are named");
}

/// Resolves `link` relative to `page`, removing `.` and `..`.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut resolved = page.parent().unwrap().to_owned();
    for part in Path::new(link).components() {
        match part {
            Component::ParentDir => assert!(resolved.pop(), "{}: {link} leads out", page.display()),
            Component::CurDir => {}
            Component::Normal(part) => resolved.push(part),
            Component::RootDir | Component::Prefix(_) => {
                panic!("{}: {link} is absolute", page.display())
            }
        }
    }
    resolved
}
