//! A pattern means to the DFA what it means to regex-lite, however oddly it is written.

use idempotency::http::authority::Authority;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{assert_as_the_reference, decide, load_rules, on_regex};

#[rustfmt::skip]
const FRAGMENTS: &[&str] = &[
    "a", "b", "Z", "é", "1", ",", " ", "\n", "#", "-", "&", "~", "]", "}", "^", "$", ".", ".", "|", "?", "*", "+", "\\",
    "{1}", "{0, 2}", "{ 2 }", "(?x)", "(?-x)", "(?-i)", "(?m)", "(?R)", "(?s)", "(?-u)", r"\b", r"\W", r"\x 61", r"\ ",
];
#[rustfmt::skip]
const CLASS_FRAGMENTS: &[&str] = &[
    "a", "b", "Z", "_", "é", "-", "-", "^", "]", " ", "#\n", "&", "~", r"\d", r"\W", r"\S", r"\n", "[:^lower:]",
];
const CHARACTERS: &[&str] = &[
    "a", "a", "A", "b", "z", "Z", "_", "1", "-", "]", "%20", "%23", "%0A", "%0D", "%C3%A9",
];
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

/// Pieces of syntax in any order. The tests skip what doesn't load.
fn any_text() -> impl Strategy<Value = String> {
    let class =
        vec(select(CLASS_FRAGMENTS), 1..5).prop_map(|parts| format!("[{}]", parts.concat()));
    prop_oneof![3 => select(FRAGMENTS).prop_map(str::to_owned), 1 => class].prop_recursive(
        2,
        6,
        4,
        |inner| {
            (vec(inner, 1..5), any::<bool>()).prop_map(|(parts, is_group)| {
                let text = parts.concat();
                if is_group { format!("({text})") } else { text }
            })
        },
    )
}

proptest! {
    #[test]
    fn any_text_that_loads_matches_the_paths_that_regex_lite_matches(
        flags in select(&["", "(?x)", "(?mR)"][..]),
        text in any_text(),
        paths in vec(vec(select(CHARACTERS), 0..4), 40),
    ) {
        if let Some(rules) = load_rules(vec![on_regex(&format!("/0{flags}{text}"))]) {
            for path in paths {
                assert_as_the_reference(&rules, "a.example", format!("/0{}", path.concat()).as_bytes());
            }
        }
    }
}

#[test]
fn each_class_has_the_characters_that_it_has_in_regex_lite() {
    let posix = POSIX_CLASSES
        .split(' ')
        .flat_map(|name| [format!("[[:{name}:]]"), format!("[[:^{name}:]]")]);
    let others = r". (?s). (?R). \d \D \s \S \w \W k [X-c] [^X-c] [^\s\S] [^\x{d7ff}\x{e000}]";
    let beyond_ascii = ['\u{85}', 'é', '\u{212a}', '\u{d7ff}', '\u{e000}', char::MAX];

    for class in posix.chain(others.split(' ').map(str::to_owned)) {
        for flags in ["", "(?-i)"] {
            let mut rule = on_regex(&format!("/0{flags}{class}0"));
            for mode in ["enforce", "off"] {
                rule["mode"] = mode.into();
                let rules = load_rules(vec![rule.clone()]).unwrap();
                for character in ('\0'..='\x7f').chain(beyond_ascii).filter(|c| *c != '?') {
                    let path = format!("/0{character}0");
                    assert_as_the_reference(&rules, "a.example", path.as_bytes());
                }
            }
        }
    }
}

/// Otherwise the tests above would compare regex-lite with itself.
#[test]
fn the_automaton_takes_every_kind_of_syntax() {
    let authority = Authority::parse(b"a.example", b"http");

    for atom in super::ATOMS.iter().chain(&["(?x) a # b\n", "(?-u:.)"]) {
        let rule = on_regex(&format!("/0+{atom}!"));
        let rules = load_rules(vec![rule.clone(), rule]).unwrap();

        assert!(decide(&rules, &authority, b"/0000").is_err());

        assert_eq!(rules[0].regexes.bytes_read(), b"/0000".len(), "{atom}");
    }
}
