//! The table of codes feeds `--allow`, `--explain` and docs/validate.md.

use std::collections::HashSet;

use idempotency_lint::{Code, Styles, explain};
use serde_json::json;
use testkit::manifests::wasm_plugin;

use crate::harness::Check;
use crate::{Scratch, project, read};

const PAGE: &str = "docs/validate.md";

/// `UPDATE_REFERENCE=1` regenerates the page.
#[test]
fn the_pages_table_is_that_of_the_codes() {
    const BEGIN: &str = "<!-- codes: generated from crates/lint/src/codes.rs -->\n";
    const END: &str = "<!-- end of codes -->\n";
    let mut table = String::from("| code | meaning | remedy |\n|---|---|---|\n");
    for code in Code::ALL {
        let [meaning, remedy] = [code.meaning(), code.remedy()].map(|text| text.replace('|', "\\|"));
        table += &format!("| `{code}` | {meaning} | {remedy} |\n");
    }
    let before = read(PAGE);
    let (head, rest) = before.split_once(BEGIN).expect(BEGIN);
    let page = [head, BEGIN, &table, END, rest.split_once(END).expect(END).1].concat();
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(project(PAGE), &page).unwrap();
    } else {
        assert!(page == before, "{PAGE} has drifted: UPDATE_REFERENCE=1 cargo test --workspace --test lint");
    }
}

#[test]
fn allow_knows_each_documented_code() {
    let page = read(PAGE);
    let rows = page.split_once("## Codes").unwrap().1.lines().filter_map(|row| row.split('|').nth(1));
    let codes = rows.flat_map(|cell| cell.split('`').skip(1).step_by(2)).filter(|code| *code != "config");
    let allowed: Vec<&str> = codes.collect();
    assert!(allowed.len() > 50, "{allowed:?}");
    let scratch = Scratch::new();
    let check = Check::new([scratch.put("a.yaml", &wasm_plugin())]);
    let ended = allowed.into_iter().fold(check, Check::allow).run_json();
    assert_eq!(ended.json()["allow_mistakes"], json!([]));
}

#[test]
fn the_codes_are_sorted_and_each_has_its_own_sentences() {
    assert!(Code::ALL.is_sorted_by(|one, next| one.name() < next.name()));
    let mut meanings = HashSet::new();
    for code in Code::ALL {
        assert!(meanings.insert(code.meaning()), "{code}");
        assert!(code.meaning().ends_with('.') && code.remedy().ends_with('.'), "{code}");
    }
}

#[test]
fn an_explanation_names_the_pages_that_it_links_to() {
    assert_eq!(
        explain("store-per-pod").unwrap().to_json()["remedy"],
        "Keep the records in Redis, behind the store service (docs/store-service.md)."
    );
    for code in Code::ALL {
        let text = explain(code.name()).unwrap().to_text(&Styles::default());
        assert!(text.starts_with(&format!("{code}: ")) && !text.contains("]("), "{text}");
        for link in text.split("(docs/").skip(1) {
            assert!(project("docs").join(link.split(['#', ')']).next().unwrap()).is_file(), "{text}");
        }
    }
}
