//! The table of codes feeds `--allow`, `--explain` and docs/reference/findings.md.

use std::collections::HashSet;

use idempotency_check::{Code, Styles, explain};
use serde_json::json;
use testkit::manifests::wasm_plugin;

use crate::harness::Check;
use crate::{Scratch, project, read};

#[test]
fn allow_knows_each_documented_code() {
    let page = read("docs/reference/findings.md");

    // Each code is a heading of the page.
    let codes = page
        .lines()
        .filter_map(|line| line.strip_prefix("## `")?.strip_suffix('`'));
    let allowed: Vec<&str> = codes.filter(|code| *code != "config").collect();
    assert!(allowed.len() > 50, "{allowed:?}");
    let scratch = Scratch::new();
    let check = Check::new([scratch.put("a.yaml", &wasm_plugin())]);

    // One run allows them all, and the report lists no unknown one.
    let ended = allowed.into_iter().fold(check, Check::allow).run_json();
    assert_eq!(ended.json()["allow_mistakes"], json!([]));
}

#[test]
fn the_codes_are_sorted_and_each_has_its_own_sentences() {
    assert!(Code::ALL.is_sorted_by(|one, next| one.name() < next.name()));
    let mut meanings = HashSet::new();
    for code in Code::ALL {
        assert!(meanings.insert(code.meaning()), "{code}");
        assert!(
            code.meaning().ends_with('.') && code.remedy().ends_with('.'),
            "{code}"
        );
    }
}

#[test]
fn an_explanation_names_the_pages_that_it_links_to() {
    assert_eq!(
        explain("store-per-pod").unwrap().to_json()["remedy"],
        "Keep the records in Redis, behind the store service (docs/deploy/store-service.md)."
    );
    for code in Code::ALL {
        let text = explain(code.name()).unwrap().to_text(&Styles::default());
        assert!(
            text.starts_with(&format!("{code}: ")) && !text.contains("]("),
            "{text}"
        );

        // Each `(docs/PAGE#ANCHOR)` of the text names an existing file.
        for link in text.split("(docs/").skip(1) {
            assert!(
                project("docs")
                    .join(link.split(['#', ')']).next().unwrap())
                    .is_file(),
                "{text}"
            );
        }
    }
}
