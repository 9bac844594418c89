//! A drain closes only `INBOUND` listeners, so `insert` marks the listener for clients. It knows
//! which that is only if the file has one listener.

use serde_json::{Value, json};

use crate::harness::{http1, protect, shop};

/// The first listener's direction, and where the report speaks of a drain.
#[derive(Debug, PartialEq)]
struct Outcome {
    direction: Value,
    has_change: bool,
    has_warning: bool,
}

/// Protects the shop after `change`.
fn direction_after(change: impl FnOnce(&mut Value)) -> Outcome {
    let mut bootstrap = shop(&Value::Null, &http1());
    change(&mut bootstrap);
    let inserted = protect(
        &bootstrap,
        json!({"execution": "detached", "execute_timeout": "1m"}),
    )
    .unwrap();

    let mut result: Value = serde_json::from_str(&inserted.text).unwrap();

    // The execution listener, which is added last, is never marked.
    assert_eq!(
        listeners(&mut result).last().unwrap()["traffic_direction"],
        Value::Null
    );

    let [has_change, has_warning] = [inserted.changes, inserted.warnings]
        .map(|messages| format!("{messages:?}").contains("a drain"));
    Outcome {
        direction: listeners(&mut result)[0]["traffic_direction"].take(),
        has_change,
        has_warning,
    }
}

fn listeners(bootstrap: &mut Value) -> &mut Vec<Value> {
    bootstrap["static_resources"]["listeners"]
        .as_array_mut()
        .unwrap()
}

#[test]
fn a_single_listener_is_marked_inbound() {
    let marked = Outcome {
        direction: json!("INBOUND"),
        has_change: true,
        has_warning: false,
    };
    assert_eq!(direction_after(|_| ()), marked);

    for unset in [json!("UNSPECIFIED"), json!(0), Value::Null] {
        assert_eq!(
            direction_after(|file| listeners(file)[0]["traffic_direction"] = unset),
            marked
        );
    }
}

#[test]
fn an_existing_traffic_direction_is_kept() {
    for direction in ["INBOUND", "OUTBOUND", "${DIRECTION}"] {
        let outcome =
            direction_after(|file| listeners(file)[0]["traffic_direction"] = json!(direction));
        assert_eq!(
            (outcome.direction, outcome.has_change),
            (json!(direction), false)
        );
    }
}

#[test]
fn insert_only_warns_if_another_listener_may_face_the_clients() {
    // The listener has no port of its own, a server may send more, or the file has a second one.
    let changes: [fn(&mut Value); 3] = [
        |file| listeners(file)[0]["bind_to_port"] = json!(false),
        |file| file["dynamic_resources"] = json!({"lds_config": {"ads": {}}}),
        |file| {
            let mut other = listeners(file)[0].clone();
            other["name"] = json!("other");
            other["filter_chains"] = json!([{"filters": []}]);
            listeners(file).push(other);
        },
    ];

    let only_warned = Outcome {
        direction: Value::Null,
        has_change: false,
        has_warning: true,
    };
    for change in changes {
        assert_eq!(direction_after(change), only_warned);
    }
}
