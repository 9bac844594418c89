//! A drain closes only `INBOUND` listeners, so `insert` marks the listener for clients. It knows
//! which that is only if the file has one listener.
//!
//! `shop` is a bootstrap with one listener, which has no direction.

use serde_json::{Value, json};

use crate::harness::{http1, protect, shop};

/// Protects the shop after `change`. Returns the first listener's direction, whether a reported
/// change speaks of a drain, and whether a warning does.
fn direction_after(change: impl FnOnce(&mut Value)) -> (Value, bool, bool) {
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

    let [changes, warnings] = [inserted.changes, inserted.warnings]
        .map(|messages| format!("{messages:?}").contains("a drain"));
    (
        listeners(&mut result)[0]["traffic_direction"].take(),
        changes,
        warnings,
    )
}

fn listeners(bootstrap: &mut Value) -> &mut Vec<Value> {
    bootstrap["static_resources"]["listeners"]
        .as_array_mut()
        .unwrap()
}

#[test]
fn the_only_listener_is_marked() {
    let marked = (json!("INBOUND"), true, false);
    assert_eq!(direction_after(|_| ()), marked);

    for unset in [json!("UNSPECIFIED"), json!(0), Value::Null] {
        assert_eq!(
            direction_after(|file| listeners(file)[0]["traffic_direction"] = unset),
            marked
        );
    }
}

#[test]
fn a_direction_stays() {
    for direction in ["INBOUND", "OUTBOUND", "${DIRECTION}"] {
        let (result, is_changed, _) =
            direction_after(|file| listeners(file)[0]["traffic_direction"] = json!(direction));
        assert_eq!((result, is_changed), (json!(direction), false));
    }
}

#[test]
fn where_another_listener_may_face_the_clients_it_only_warns() {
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

    for change in changes {
        assert_eq!(direction_after(change), (Value::Null, false, true));
    }
}
