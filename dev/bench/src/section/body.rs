//! Compares the CPU cost of fingerprinting bodies by value and by bytes, for first executions with
//! 1 MiB of JSON, form or multipart data.

use serde_json::{Value, json};

use testkit::RedisServer;

use crate::envoy::{Around, Proxy, Variant, embedded, plugin};
use crate::load::{Content, Setting};
use crate::turns::take_turns;
use crate::{Bench, Fallible};

const SIZE: usize = 1 << 20;

const fn json(item: &'static str) -> Content {
    Content::Items {
        media_type: "application/json",
        begin: "[0",
        item,
        end: "]",
    }
}

const PARTS: &str = "multipart/form-data; boundary=----FormBoundary7MA4YWxkTrZu0gW";

/// Each kind of body, and the names of its two variants.
const BODIES: [([&str; 2], Content); 7] = [
    (
        // Nested objects with unsorted members, as applications send them.
        ["order_bytes", "order_value"],
        json(concat!(
            r##",{"order_id":"ord_#","customer":{"name":"Jürgen Müller #","email":"j#@example.com","address":{"street":"Hauptstraße #","##,
            r##""city":"Köln","postal_code":"#","country":"DE"}},"items":[{"sku":"A-#","quantity":#,"unit_price":{"amount":"#.99","##,
            r##""currency":"EUR"}},{"sku":"B-#","quantity":#,"unit_price":{"amount":"#.99","currency":"EUR"}}],"total":#.98,"note":null}"##
        )),
    ),
    (
        ["small_bytes", "small_value"],
        json(r##",{"id":#,"sku":"A-#","amount":#,"currency":"EUR"}"##),
    ),
    (
        ["pretty_bytes", "pretty_value"],
        json(
            ",\n  {\n    \"id\": #,\n    \"sku\": \"A-#\",\n    \"amount\": #.50,\n    \"currency\": \"EUR\"\n  }",
        ),
    ),
    (
        ["unsorted_bytes", "unsorted_value"],
        json(r##",{"to":{"name":"x#","iban":"DE#"},"at":{"time":#,"place":{"y":#,"x":#}}}"##),
    ),
    (
        ["texts_bytes", "texts_value"],
        json(concat!(
            r##",{"text":"Order # of #\nPlease confirm that it has arrived: \"OK\" will do. We need it by #, and the address is the one of "##,
            r##"the last order, which had the number #. As always, the invoice goes to the head office in Köln.\nKind regards"}"##
        )),
    ),
    (
        ["form_bytes", "form_value"],
        Content::Items {
            media_type: "application/x-www-form-urlencoded",
            begin: "a=1",
            item: "&item_#=A-#&name_#=J%C3%BCrgen+M%C3%BCller&note_#=Please+confirm+that+order+#+has+arrived%3A+%22OK%22+will+do.%0D%0A\
                   We+need+it+by+#%2C+and+the+address+is+the+one+of+the+last+order%2C+which+had+the+number+#.+As+always%2C+the+invoice+\
                   goes+to+the+head+office+in+K%C3%B6ln.",
            end: "",
        },
    ),
    (
        ["parts_bytes", "parts_value"],
        Content::Items {
            media_type: PARTS,
            begin: "",
            item: "------FormBoundary7MA4YWxkTrZu0gW\r\nContent-Disposition: form-data; name=\"note_#\"\r\n\r\n\
                   Please confirm that order # has arrived\r\n",
            end: "------FormBoundary7MA4YWxkTrZu0gW--\r\n",
        },
    ),
];

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let rule = |form: &str| {
        let bytes = 2 * SIZE;
        plugin(
            embedded(),
            json!({"record_ttl": "20s", "max_request_body_bytes": bytes, "fingerprint": {"body": {"as": form}}}),
        )
    };
    let variants: Vec<Variant> = BODIES
        .into_iter()
        .flat_map(|([bytes, value], content)| {
            [
                Variant::first(bytes, rule("bytes"))
                    .against(bytes)
                    .with_content(content),
                Variant::first(value, rule("value"))
                    .against(bytes)
                    .with_content(content),
            ]
        })
        .collect();

    let redis = RedisServer::without_aof();
    let envoy = Proxy::start(
        1,
        Around {
            upstream: bench.upstream,
            redis: &redis,
        },
        &variants,
    );

    let subjects = envoy.subjects(&variants);
    let measured = take_turns(
        &subjects,
        Setting {
            connections: 1,
            body: SIZE,
            ..Setting::USUAL
        },
        bench.effort,
    )?;
    Ok(json!({"settings": [measured.json()]}))
}
