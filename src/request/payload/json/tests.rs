//! The canonical form of JSON, and the selection of values from it.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

fn canonical(text: impl AsRef<[u8]>) -> Result<String, CanonicalizeError> {
    select(text, &Selection::All)
}

fn select(text: impl AsRef<[u8]>, selection: &Selection) -> Result<String, CanonicalizeError> {
    let mut written = Vec::new();
    read(text.as_ref(), selection, &[])?.write(&mut |part| written.extend_from_slice(part));
    Ok(String::from_utf8(written).unwrap())
}

fn pointers(texts: &[&str]) -> Vec<Pointer> {
    texts
        .iter()
        .map(|text| Pointer::parse(text).unwrap())
        .collect()
}

#[test]
#[rustfmt::skip]
fn members_are_sorted_at_every_level() {
    for (text, expected) in [
        ("{}", "{}"),
        (" [ ] ", "[]"),
        (r#"{"b":1,"a":2}"#, r#"{"a":2,"b":1}"#),
        (r#"{"b":[{"d":{"z":1,"y":{"x":2}},"c":0},{}],"a":{"f":1,"e":2}}"#, r#"{"a":{"e":2,"f":1},"b":[{"c":0,"d":{"y":{"x":2},"z":1}},{}]}"#),
        (r#"[{"a":{"c":1,"b":2}},{"a":1,"b":{"b":1,"a":2}},3]"#, r#"[{"a":{"b":2,"c":1}},{"a":1,"b":{"a":2,"b":1}},3]"#),
        (r#"{"a":{"a":{}},"":{"":[]}}"#, r#"{"":{"":[]},"a":{"a":{}}}"#),
    ] {
        assert_eq!(canonical(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
#[rustfmt::skip]
fn numbers_are_compared_by_their_exact_value() {
    for (texts, expected) in [
        (&["1", "1.0", "10e-1", "0.1E+1", "1e0", "1.000e00", "0.001e3", "100e-2"][..], "1"),
        (&["0", "-0", "0.0", "0e5", "-0.00E-999999999999999999999999"], "0"),
        (&["100", "1e2", "1.0e+2", "1000e-1"], "100"),
        (&["-1.5", "-15e-1", "-0.15e1", "-1.50"], "-1.5"),
        (&["9007199254740993", "9007199254740993.0"], "9007199254740993"),
        (&["9007199254740992"], "9007199254740992"),
        (&["1e999999999", "10e999999998", "0.1e1000000000"], "1e999999999"),
        (&["1e-999999999"], "1e-999999999"),
        (&["0.05", "5e-2", "0.050"], "0.05"),
        (&["0.5", "5e-1", "0.50"], "0.5"),
        (&["1230.5", "12305e-1", "1.2305e3"], "1230.5"),
        (&["1e19", "10000000000000000000"], "10000000000000000000"),
        (&["1e20", "100000000000000000000"], "1e20"),
        (&["1e-20", "0.00000000000000000001"], "0.00000000000000000001"),
        (&["1e-21", "0.000000000000000000001"], "1e-21"),
        (&["123456789012345678901234567890"], "12345678901234567890123456789e1"),
        (&["123456789012345678901234567891"], "123456789012345678901234567891e0"),
    ] {
        for text in texts {
            assert_eq!(canonical(text).as_deref(), Ok(expected), "{text}");
        }
    }

    assert_eq!(
        canonical("1e1000000000000000000"),
        Err(CanonicalizeError::Exponent)
    );
}

#[test]
fn a_character_is_the_same_however_it_is_written() {
    let one = canonical(r#""a/\u20ac\ud83d\ude00\n\"\\\u0000""#).unwrap();
    assert_eq!(one, r#""a/€😀\u000a\"\\\u0000""#);
    assert_eq!(
        canonical(r#""\u0061\/€😀\u000A\u0022\u005c\u0000""#),
        Ok(one)
    );
    assert_eq!(
        canonical(r#"{"\u0061":1,"b":2}"#),
        canonical(r#"{"b":2,"a":1}"#)
    );
    // No normalization (RFC 8785 section 3.1).
    assert_ne!(canonical("\"\u{e4}\""), canonical("\"a\u{308}\""));
}

/// The examples of RFC 8785, sections 3.2.2 and 3.2.3: an input is the same value as the canonical
/// form that it has there.
#[test]
fn the_vectors_of_rfc_8785_are_the_same_values() {
    for (input, output) in [
        (
            r#"{ "numbers": [333333333.33333329, 1E30, 4.50, 2e-3, 0.000000000000000000000000001],
                 "string": "\u20ac$\u000F\u000aA'\u0042\u0022\u005c\\\"\/", "literals": [null, true, false] }"#,
            // The first number is the exact one: RFC 8785 has 333333333.3333333.
            r#"{"literals":[null,true,false],"numbers":[333333333.33333329,1e+30,4.5,0.002,1e-27],"string":"€$\u000f\nA'B\"\\\\\"/"}"#,
        ),
        (
            r#"{"\u20ac":"Euro Sign","\r":"Carriage Return","\ufb33":"Hebrew Letter Dalet With Dagesh","1":"One",
                "\ud83d\ude00":"Emoji: Grinning Face","\u0080":"Control","\u00f6":"Latin Small Letter O With Diaeresis"}"#,
            "{\"\\r\":\"Carriage Return\",\"1\":\"One\",\"\u{80}\":\"Control\",\"ö\":\"Latin Small Letter O With Diaeresis\",\
              \"€\":\"Euro Sign\",\"😀\":\"Emoji: Grinning Face\",\"\u{fb33}\":\"Hebrew Letter Dalet With Dagesh\"}",
        ),
    ] {
        assert_eq!(canonical(input).unwrap(), canonical(output).unwrap());
    }
}

#[test]
fn a_body_without_a_canonical_form_gives_the_reason() {
    let deep = |depth: usize| ["[".repeat(depth), "]".repeat(depth)].concat();
    let many = |count: usize| {
        let members: Vec<String> = (0..count).map(|at| format!("\"{at}\":0")).collect();
        format!("{{{}}}", members.join(","))
    };

    for text in [
        "",
        "{",
        "{}{}",
        "[1,]",
        "[,1]",
        "[1 2]",
        r#"{"a":1,}"#,
        r#"{"a" 1}"#,
        "{a:1}",
        r#"{"a":1]"#,
        "'a'",
        "\"\n\"",
        "\"a",
        r#""\x""#,
        r#""\u12""#,
        "tru",
        "truex",
        "NaN",
        "01",
        "+1",
        "1.",
        ".5",
        "-",
        "1e",
        "0x1",
        "\u{feff}{}",
    ] {
        assert_eq!(canonical(text), Err(CanonicalizeError::Syntax), "{text}");
    }

    for (text, why) in [
        (r#""\ud800""#, CanonicalizeError::LoneSurrogate),
        (r#""\udc00""#, CanonicalizeError::LoneSurrogate),
        (r#""\ud800\ud800""#, CanonicalizeError::LoneSurrogate),
        (r#"{"a":1,"a":1}"#, CanonicalizeError::RepeatedName),
        (
            r#"{"a":1,"b":2,"\u0061":1}"#,
            CanonicalizeError::RepeatedName,
        ),
        (&deep(128), CanonicalizeError::TooDeep),
        (&deep(100_000), CanonicalizeError::TooDeep),
        (&r#"{"a":"#.repeat(100_000), CanonicalizeError::TooDeep),
        (&many(100_001), CanonicalizeError::TooMany),
        (&many(1_000_000), CanonicalizeError::TooMany),
    ] {
        assert_eq!(
            canonical(text).err(),
            Some(why),
            "{}",
            text.get(..20).unwrap_or(text)
        );
    }

    assert_eq!(canonical(b"\"\xff\""), Err(CanonicalizeError::NotUtf8));

    // The limits themselves are allowed.
    assert!(canonical(deep(127)).is_ok());
    assert!(canonical(many(100_000)).is_ok());
}

#[test]
#[rustfmt::skip]
fn values_can_be_left_out() {
    let all_but = |texts: &[&str], text| select(text, &Selection::AllBut(pointers(texts))).unwrap();
    for (texts, text, expected) in [
        (&["/at"][..], r#"{"at":1,"id":2}"#, r#"{"id":2}"#),
        (&["/at"], r#"{"id":2}"#, r#"{"id":2}"#),
        (&["/at"], r#"{"at":{"b":[{"c":1,"b":2}]}}"#, "{}"),
        (&["/m/at", "/n"], r#"{"m":{"at":1},"n":2,"at":3}"#, r#"{"at":3,"m":{}}"#),
        (&["/i/*/at"], r#"{"i":[{"at":1,"b":1},{"c":{"at":1}},2]}"#, r#"{"i":[{"b":1},{"c":{"at":1}},2]}"#),
        (&["/i/1"], r#"{"i":[1,2,3]}"#, r#"{"i":[1,_,3]}"#),
        (&["/i/*"], r#"{"i":[{"b":1,"a":2}]}"#, r#"{"i":[_]}"#),
        (&["/*/a"], r#"{"y":{"a":1,"b":2},"x":{"a":1}}"#, r#"{"x":{},"y":{"b":2}}"#),
        (&["/a\"b"], r#"{"a\"b":1}"#, "{}"),
    ] {
        assert_eq!(all_but(texts, text), expected, "{texts:?} {text}");
    }
}

#[test]
#[rustfmt::skip]
fn values_can_be_chosen() {
    let only = |texts: &[&str], text| select(text, &Selection::Only(pointers(texts))).unwrap();
    for (texts, text, expected) in [
        (&["/id", "/b"][..], r#"{"id":1,"at":2}"#, r#"{"id":1}"#),
        (&["/id"], r#"{"id":{"b":1,"a":[2,{"d":1,"c":2}]},"at":2}"#, r#"{"id":{"a":[2,{"c":2,"d":1}],"b":1}}"#),
        (&["/a/b"], r#"{"a":{"b":null,"c":1}}"#, r#"{"a":{"b":null}}"#),
        (&["/a/b"], r#"{"a":{"c":1}}"#, ""),
        (&["/a/b"], r#"{"a":5}"#, ""),
        (&["/a/b"], "7", ""),
        (&["/i/*/s"], r#"{"i":[{"s":1},{"t":1},{"s":3,"t":1}]}"#, r#"{"i":[{"s":1},_,{"s":3}]}"#),
        (&["/i/*/s"], r#"{"i":[{"t":1}]}"#, ""),
        (&["/0"], "[7,8]", "[7,_]"),
    ] {
        assert_eq!(only(texts, text), expected, "{texts:?} {text}");
    }
}

#[test]
fn sought_values_are_found_whatever_is_selected() {
    let text = r#"{"id":"a\u0062","n":1e1,"data":{"ids":["x",{"a":1}]},"id2":null}"#;
    let sought = pointers(&[
        "/id",
        "/n",
        "/data/ids/0",
        "/data/ids/1",
        "/id2",
        "/none",
        "/id/0",
    ]);

    for selection in [
        Selection::All,
        Selection::Only(pointers(&["/n"])),
        Selection::AllBut(pointers(&["/id", "/data"])),
        Selection::AllBut(
            (0..32)
                .map(|at| Pointer::parse(&format!("/{at}")).unwrap())
                .collect(),
        ),
    ] {
        let found = read(text.as_bytes(), &selection, &sought).unwrap().found;
        let found: Vec<_> = found
            .into_iter()
            .map(|found| found.map(|text| String::from_utf8(text).unwrap()))
            .collect();

        let expected = [
            Some("\"ab\""),
            Some("10"),
            Some("\"x\""),
            Some(""),
            Some("null"),
            None,
            None,
        ];
        assert_eq!(found, expected.map(|text| text.map(str::to_owned)));
    }
}

/// A value, which can be written in many ways.
#[derive(Debug, Clone, PartialEq)]
enum Value {
    Word(&'static str),
    Number(i64, i8),
    Text(String),
    List(Vec<Value>),
    Object(BTreeMap<String, Value>),
}

fn any_value() -> impl Strategy<Value = Value> {
    const TEXT: &str = "[ab\"\\\\/\n€😀]{0,4}";
    let number = (-9_999_i64..9_999, -3_i8..4)
        .prop_map(|(digits, exponent)| Value::Number(digits, exponent));
    let word = prop_oneof![Just("null"), Just("true"), Just("false")].prop_map(Value::Word);
    let leaf = prop_oneof![number, word, TEXT.prop_map(Value::Text)];
    leaf.prop_recursive(4, 40, 5, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(Value::List),
            btree_map(TEXT, inner, 0..5).prop_map(Value::Object),
        ]
    })
}

/// Writes a value in one of many ways.
struct Writer {
    random: fastrand::Rng,
    out: String,
}

impl Writer {
    fn write(value: &Value, seed: u64) -> String {
        let mut writer = Self {
            random: fastrand::Rng::with_seed(seed),
            out: String::new(),
        };
        writer.value(value);
        writer.out
    }

    fn blank(&mut self) {
        self.out
            .push_str(["", " ", "\n\t", "", "\r"][self.random.usize(..5)]);
    }

    fn value(&mut self, value: &Value) {
        self.blank();
        match value {
            Value::Word(word) => self.out.push_str(word),
            Value::Number(digits, exponent) => self.number(*digits, i32::from(*exponent)),
            Value::Text(text) => self.text(text),
            Value::List(items) => {
                self.out.push('[');
                for (at, item) in items.iter().enumerate() {
                    self.out.push_str(if at > 0 { "," } else { "" });
                    self.value(item);
                }
                self.out.push(']');
            }
            Value::Object(members) => {
                self.out.push('{');
                let mut members: Vec<_> = members.iter().collect();
                self.random.shuffle(&mut members);
                for (at, (name, value)) in members.into_iter().enumerate() {
                    self.out.push_str(if at > 0 { "," } else { "" });
                    self.blank();
                    self.text(name);
                    self.blank();
                    self.out.push(':');
                    self.value(value);
                }
                self.out.push('}');
            }
        }
        self.blank();
    }

    fn number(&mut self, digits: i64, exponent: i32) {
        let zeros = self.random.i32(0..4);
        let (digits, exponent) = (digits * 10_i64.pow(zeros as u32), exponent - zeros);
        self.out += &match self.random.u8(..3) {
            0 => format!("{digits}e{exponent}"),
            1 => format!("{digits}.00E{exponent:+}"),
            _ if exponent >= 0 => (digits * 10_i64.pow(exponent as u32)).to_string(),
            _ => format!("{digits}e{exponent:+04}"),
        };
    }

    fn text(&mut self, text: &str) {
        self.out.push('"');
        for c in text.chars() {
            if self.random.u8(..3) == 0 || matches!(c, '"' | '\\' | '\n') {
                c.encode_utf16(&mut [0; 2])
                    .iter()
                    .for_each(|unit| self.out += &format!("\\u{unit:04x}"));
            } else {
                self.out.push(c);
            }
        }
        self.out.push('"');
    }
}

/// By value: 10 and 1e1 are one number.
fn is_same(one: &Value, other: &Value) -> bool {
    let scaled =
        |digits: i64, exponent: i8| i128::from(digits) * 10_i128.pow((exponent + 3) as u32);
    match (one, other) {
        (Value::Number(a, x), Value::Number(b, y)) => scaled(*a, *x) == scaled(*b, *y),
        (Value::List(a), Value::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .zip(b)
                    .all(|((a, x), (b, y))| a == b && is_same(x, y))
        }
        (one, other) => one == other,
    }
}

proptest! {
    #[test]
    fn a_value_has_one_form_however_it_is_written(value in any_value(), seeds in any::<[u64; 2]>()) {
        let [one, other] = seeds.map(|seed| Writer::write(&value, seed));
        let form = canonical(&one);
        prop_assert!(form.is_ok(), "{}", one);
        prop_assert_eq!(&form, &canonical(&other));
        prop_assert_eq!(&canonical(form.clone().unwrap()), &form);
    }

    #[test]
    fn another_value_has_another_form(one in any_value(), other in any_value(), seed in any::<u64>()) {
        let same = canonical(Writer::write(&one, seed)) == canonical(Writer::write(&other, seed));
        prop_assert_eq!(same, is_same(&one, &other));
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in vec(any::<u8>(), 0..64), text in "[\\[\\]{}:,\"\\\\ue0-9. -]{0,40}") {
        let _ = canonical(bytes);
        let _ = canonical(text);
    }
}
