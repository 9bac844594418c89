//! `as: value` on large bodies, which are sorted and hashed by other code than small ones.
//!
//! Each test pays once, and then sends other bodies with the same key.

use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::{Proxy, Request};

use crate::with_rule;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const REPLAYED: &str = "replayed 201 paid";
const MISMATCH: &str = "422 mismatch";

/// The number of members, the common start of their names, and the length of each value. The sizes
/// lie on both sides of 16 members, of 512 bytes for an object, and of 4,096 bytes for a body.
const SHAPES: [(usize, &str, usize); 7] = [
    (3, "", 10),
    (3, "", 200),
    (3, "a_long_common_prefix_", 5_000),
    (16, "", 40),
    (17, "", 1),
    (17, "a_long_common_prefix_", 40),
    (300, "a_long_common_prefix_", 40),
];

/// A worker that has run one payment.
struct Paid {
    proxy: Proxy,
    content_type: &'static str,
}

impl Paid {
    fn new(body_settings: Value, content_type: &'static str, body: &str) -> Self {
        let mut proxy = with_rule(json!({"fingerprint": {"body": body_settings}}));
        let id = proxy.send(&Request::post("k", body).with("content-type", content_type));
        proxy.respond(id, 201, "paid");

        Self {
            proxy,
            content_type,
        }
    }

    fn retry(&mut self, body: &str) -> String {
        let request = Request::post("k", body).with("content-type", self.content_type);
        let id = self.proxy.send(&request);

        assert_eq!(self.proxy.executions.len(), 1);
        self.proxy.outcome(id)
    }
}

fn members((count, prefix, value_length): (usize, &str, usize)) -> Vec<(String, String)> {
    (0..count)
        .map(|number| {
            let name = format!("{prefix}{number:03}");
            (name, format!("{number:0value_length$}"))
        })
        .collect()
}

fn object(members: &[(String, String)]) -> String {
    let members: Vec<String> = members
        .iter()
        .map(|(name, value)| format!(r#""{name}":"{value}""#))
        .collect();

    format!("{{{}}}", members.join(","))
}

fn form(fields: &[(String, String)]) -> String {
    let fields: Vec<String> = fields
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();

    fields.join("&")
}

/// Asserts that the order of the members doesn't count, and that each value does.
fn assert_compared_by_value(content_type: &'static str, body: fn(&[(String, String)]) -> String) {
    for shape in SHAPES {
        let sorted = members(shape);
        let mut paid = Paid::new(json!({"as": "value"}), content_type, &body(&sorted));

        let mut reversed = sorted.clone();
        reversed.reverse();
        assert_eq!(paid.retry(&body(&reversed)), REPLAYED, "{shape:?}");
        let mut rotated = sorted.clone();
        rotated.rotate_left(1);
        assert_eq!(paid.retry(&body(&rotated)), REPLAYED, "{shape:?}");

        for index in 0..reversed.len() {
            let mut changed = reversed.clone();
            changed[index].1.pop();
            changed[index].1.push('x');
            assert_eq!(paid.retry(&body(&changed)), MISMATCH, "{shape:?} {index}");
        }

        assert_eq!(paid.retry(&body(&reversed[1..])), MISMATCH, "{shape:?}");
        assert_eq!(paid.proxy.count(Counter::FingerprintFallback), 0);
    }
}

#[test]
fn an_object_of_any_size_is_compared_by_value() {
    assert_compared_by_value(JSON, object);
}

#[test]
fn objects_in_a_large_object_are_compared_by_value() {
    assert_compared_by_value(JSON, |members| {
        let inner = object(members);
        format!(r#"{{"z":[{inner},1],"a":{{"y":{inner},"b":2}}}}"#)
    });
}

#[test]
fn a_form_of_any_size_is_compared_by_value() {
    assert_compared_by_value(FORM, form);
}

#[test]
fn only_the_excluded_member_of_a_large_object_may_change() {
    for shape in SHAPES {
        let mut members = members(shape);
        let settings = json!({"as": "value", "exclude": [format!("/{}", members[1].0)]});
        let mut paid = Paid::new(settings, JSON, &object(&members));

        members[1].1 = "changed".to_owned();
        members.reverse();
        assert_eq!(paid.retry(&object(&members)), REPLAYED, "{shape:?}");

        members[0].1 = "changed".to_owned();
        assert_eq!(paid.retry(&object(&members)), MISMATCH, "{shape:?}");
    }
}

/// A service may read either of the two members, so their order counts.
#[test]
fn a_large_object_that_repeats_a_name_is_compared_by_its_bytes() {
    for shape in SHAPES {
        let mut members = members(shape);
        members.push((members[0].0.clone(), "another".to_owned()));
        let mut paid = Paid::new(json!({"as": "value"}), JSON, &object(&members));
        assert_eq!(paid.retry(&object(&members)), REPLAYED, "{shape:?}");

        members.reverse();
        assert_eq!(paid.retry(&object(&members)), MISMATCH, "{shape:?}");
        assert_eq!(paid.proxy.count(Counter::FingerprintFallback), 3);
    }
}

/// Each escape takes three bytes in the body and six when it is decoded, which makes over 1 MiB.
#[test]
fn a_form_that_grows_when_it_is_decoded_is_compared_up_to_its_last_byte() {
    let escapes = "%01".repeat(200_000);
    let body = format!("a={escapes}&b=1");
    let mut paid = Paid::new(json!({"as": "value"}), FORM, &body);

    assert_eq!(paid.retry(&format!("b=1&a={escapes}")), REPLAYED);
    assert_eq!(paid.retry(&format!("a={escapes}&b=2")), MISMATCH);
}
