//! An edit of a YAML or JSON document keeps the comments, quotes and layout of the text around it.

use envoy_yaml::edit::{Document, Part};

fn part(yaml: &str) -> Part {
    Part::parse(yaml).unwrap()
}

/// Each case has a source, and its text after `change`. Before the change, it must print as it was.
#[track_caller]
fn assert_edit(change: impl Fn(&mut Part), cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        let mut document = Document::parse(source).unwrap();
        assert_eq!(document.print().unwrap().text, *source);
        change(&mut document.root);
        assert_eq!(
            document.print().map(|it| it.text).as_deref().ok(),
            Some(*expected),
            "{source}"
        );
    }
}

#[test]
#[rustfmt::skip]
fn an_item_goes_to_the_end_of_a_list() {
    assert_edit(
        |root| root.push("a", part("x: 1\ny: z")),
        &[
            ("a:\n- 1 # é\n# b\nb: 2\n", "a:\n- 1 # é\n- x: 1\n  y: z\n# b\nb: 2\n"),
            ("a:\n    -   'it''s' # ]\n", "a:\n    -   'it''s' # ]\n    - x: 1\n      y: z\n"),
            ("a:\n- |\n  # text\n\nb: 2", "a:\n- |\n  # text\n- x: 1\n  y: z\n\nb: 2"),
            ("a:\n- b:\n\n# c\nc: 2", "a:\n- b:\n- x: 1\n  y: z\n\n# c\nc: 2"),
            ("---\r\na:\r\n- {}\r\n...\r\n", "---\r\na:\r\n- {}\r\n- x: 1\r\n  y: z\r\n...\r\n"),
            ("a: [] # none", "a: [{ x: 1, y: z }] # none"),
            ("a: [\n  \"1\", # one\n ]", "a: [\n  \"1\",\n  { x: 1, y: z }, # one\n ]"),
            ("a: # none\nb: 2", "a: [{ x: 1, y: z }] # none\nb: 2"),
            ("b: 2", "b: 2\na: [{ x: 1, y: z }]"),
            ("a:\n  b: 2\nc: 3", "a: [{ b: 2 }, { x: 1, y: z }]\nc: 3"),
            (r#"{"a":[1.5]}"#, r#"{"a":[1.5, { "x": 1, "y": "z" }]}"#),
            ("{\n\t\"b\": \"\\/\"\n}\n", "{\n\t\"b\": \"\\/\",\n\t\"a\": [{ \"x\": 1, \"y\": \"z\" }]\n}\n"),
        ],
    );
}

#[test]
#[rustfmt::skip]
fn an_item_goes_above_the_comment_of_the_next_one() {
    assert_edit(
        |root| root.insert("a", 1, part("# New.\nx: 1")),
        &[
            ("a: &l\n  - 1\n  # Two.\n  - 2", "a: &l\n  - 1\n  # New.\n  - x: 1\n  # Two.\n  - 2"),
            ("a:\n-\n  # - one\n  -1\n- &b 2", "a:\n-\n  # - one\n  -1\n# New.\n- x: 1\n- &b 2"),
            ("a:\n- - 1\n  - 2", "a:\n- - 1\n  # New.\n  - x: 1\n  - 2"),
            ("a: [1, &b 2]", "a: [1, { x: 1 }, &b 2]"),
        ],
    );
}

#[test]
fn a_member_goes_in_front_of_the_next_one() {
    assert_edit(
        // `set_before` takes the next member's name, and then the new member.
        |root| {
            root.find_mut("l[0]")
                .unwrap()
                .set_before("b", "a", part("1"))
        },
        &[
            ("l:\n- b: 2", "l:\n- a: 1\n  b: 2"),
            ("l:\n- ? b\n  : 2", "l:\n- a: 1\n  ? b\n  : 2"),
            (
                "l: [{ c: 3, ? !!str b : 2 }]",
                "l: [{ c: 3, a: 1, ? !!str b : 2 }]",
            ),
        ],
    );
}

#[test]
#[rustfmt::skip]
fn an_alias_keeps_its_value_when_its_anchor_changes() {
    assert_edit(
        |root| root.find_mut("a").unwrap().set("t", part("9s")),
        &[
            ("a: { t: &t 1s }\nb: *t # b", "a: { t: &t 9s }\nb: 1s # b"),
            ("a: &a\n  u: no\nb:\n- *a", "a: &a\n  u: no\n  t: 9s\nb:\n- { u: no }"),
            ("!ignore a: &a { t: 1s }\na: *a\nb: *a", "!ignore a: &a { t: 1s }\na: { t: 9s }\nb: *a"),
        ],
    );
}

#[test]
fn an_alias_stays_if_it_gets_the_same_change_as_its_anchor() {
    assert_edit(
        |root| {
            ["a", "b"]
                .into_iter()
                .for_each(|name| root.find_mut(name).unwrap().set("t", part("9s")))
        },
        &[("a: &a { t: 1s }\nb: *a", "a: &a { t: 9s }\nb: *a")],
    );
}

/// Envoy accepts a closing bracket in the same column as its key, but the YAML standard doesn't.
#[test]
fn a_closing_bracket_below_its_name_is_indented() {
    let text = "a: [\n  '1'\n]\nb:\n  c: {\n    d: '2'\n  }\n";
    assert_eq!(
        Document::parse(text).unwrap().print().unwrap().text,
        "a: [\n  '1'\n ]\nb:\n  c: {\n    d: '2'\n  }\n"
    );

    // `d` is on line 6 of the text, and the added indentation doesn't change that.
    let documents = envoy_yaml::Node::parse_all(text).unwrap();
    assert_eq!(documents[0].at(&["b", "c", "d"]).unwrap().line, 6);
}

#[test]
fn a_result_that_would_mean_something_else_is_refused() {
    // `|+` keeps the blank line, so an item above that would change the string.
    let mut document = Document::parse("b: 1\na:\n- |+\n  text\n\nc: 2").unwrap();
    document.root.push("a", part("1"));
    assert!(
        document
            .print()
            .unwrap_err()
            .to_string()
            .starts_with("line 4: text can't be inserted")
    );
}

#[test]
fn a_text_with_two_documents_is_refused() {
    assert!(Document::parse("a: 1\n---\nb: 2").is_err());
}
