//! Every link leads somewhere, and an index leads to every page.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use testkit::files::project;

use crate::page::{Page, pages};

const INDEXES: [&str; 3] = ["docs/README.md", "docs/dev/README.md", "docs/runbooks/README.md"];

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
fn the_index_leads_to_every_page() {
    let mut listed = BTreeSet::from([PathBuf::from(INDEXES[0])]);
    for index in INDEXES.map(Page::parse) {
        assert!(listed.contains(&index.path), "no index links to {}", index.name());
        listed.extend(index.links.iter().map(|link| resolve(&index.path, link.split('#').next().unwrap())));
    }
    for page in pages().iter().filter(|page| page.path.starts_with("docs")) {
        assert!(listed.contains(&page.path), "no index links to {}", page.name());
    }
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
