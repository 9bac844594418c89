//! A user's program against the library. It must compile unchanged with the newest release and today.
//!
//! It is no test itself: `interface.rs` compares today's `report()` with that of the release.

use idempotency::config::{Config, ConfigErrors, StoreConfig, load};
use idempotency::fingerprint::{FINGERPRINT_VERSION, Fingerprint, FingerprintHasher};
use idempotency::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::key::{StoreKey, hex, parse_key};
use idempotency::policy::{Coverage, RouteOverride, decide_coverage};
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::scope::resolve_scope;

const CONFIGURATION: &str = r#"{
    "store": { "redis": { "cluster": "redis-link", "key_prefix": "shop:" } },
    "defaults": { "scope": [ { "header": "x-account-id" }, { "property": ["filter_state", "tenant"] } ] },
    "rules": [
        { "name": "orders", "match": { "path": { "prefix": "/orders" } }, "fingerprint": { "body": { "as": "value" } } },
        { "name": "payments", "match": { "path": { "prefix": "/pay" } }, "record_ttl": "48h" }
    ]
}"#;

/// Stands for Envoy's attributes, of which the scope reads one.
struct Tenant;

impl Attributes for Tenant {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        (path == ["filter_state", "tenant"]).then(|| b"north".to_vec())
    }
}

/// Describes what the library makes of a wrong configuration, four requests, each rule and a
/// response.
pub fn report() -> String {
    let config: Config = load(CONFIGURATION.as_bytes()).unwrap();
    let errors: ConfigErrors = load(br#"{"store": {"shared_data": {}}}"#).unwrap_err();
    let mut lines = vec![format!("mistake at {}", errors.0[0].path)];
    for (method, path) in [
        ("POST", "/orders?a=1"),
        ("PATCH", "/pay/7"),
        ("POST", "/other"),
        ("GET", "/pay"),
    ] {
        lines.push(format!(
            "{method} {path}: {}",
            identify(&config, method, path)
        ));
    }

    for rule in &config.rules {
        lines.push(format!(
            "{} keeps a failure for {:?}",
            rule.name, rule.failed_ttl
        ));
    }

    let mut encoder =
        ResponseEncoder::begin(201, [(&b"location"[..], &b"/pay/7"[..])], None).unwrap();
    encoder.push(b"paid");
    let encoded = encoder.finish();
    let StoredResponse {
        status,
        headers,
        body,
        ..
    } = StoredResponse::decode(&encoded).unwrap();
    lines.push(format!("{}: {status} {headers:?} {body:?}", hex(&encoded)));
    lines.join("\n") + "\n"
}

/// Describes the rule, the store key and the fingerprint of a request, or why no rule covers it.
fn identify(config: &Config, method: &str, path: &str) -> String {
    let headers = HeaderBlock::from_pairs([
        (":method", method),
        (":scheme", "https"),
        (":authority", "api.example.com:443"),
        (":path", path),
        ("content-type", "application/json"),
        ("idempotency-key", "order-1"),
        ("x-account-id", "alice"),
    ]);
    let head = RequestHead {
        headers: &headers,
        attributes: &Tenant,
    };

    let (authority, route) = (head.authority(), RouteOverride::None);
    let rule = match decide_coverage(
        &config.rules,
        head.method(),
        &authority,
        head.path_and_query(),
        &route,
    ) {
        Coverage::Covered(rule) => rule,
        Coverage::Bypass(bypass) => return bypass.as_str().to_owned(),
        Coverage::Misconfigured => return "misconfigured".to_owned(),
    };

    let key = parse_key(headers.lines(&rule.header), &rule.key)
        .unwrap()
        .unwrap();
    let store_key = StoreKey::under(rule, &resolve_scope(rule, &head).unwrap(), &key);

    let mut hasher = FingerprintHasher::start(rule, &head);
    hasher.update_body(br#"{"b": 2, "a": 1}"#);
    let plain = hasher.finish().current;
    let fingerprint: Fingerprint = plain.as_hashed(*plain.bytes());

    let StoreConfig::Redis(redis) = &config.store else {
        panic!("another store")
    };
    format!(
        "rule {} keeps {}{} for {:?}, fingerprint {} of version {FINGERPRINT_VERSION}",
        rule.name,
        redis.key_prefix,
        store_key.hex(),
        rule.record_ttl,
        hex(fingerprint.bytes())
    )
}
