//! Prints the projected traffic beside what the quotas and the store hold.

use envoy_admin::shadow::{Capacity, Projection};

use idempotency_protect::store::capacity::format_rate;

const UNKNOWN: &str = "  room in the store: not checked, so the verdict doesn't say whether the store is \
    large enough. The metrics show no quota or size of the store, or no traffic yet. If the proxy has only \
    just started, send some requests and check again in a few seconds. This check doesn't work with the \
    embedded store, or if the filter has no quota and can't read the store's size";
const BELOW_SETTING: &str = "    a quota holds less than the value that you set, for two reasons. A record \
    counts against the quota for up to 10% longer than its TTL, and one caller may use only a share of the \
    quota";
const SAME_SIZE: &str = "    these proxies report a store of the same size, so they are taken to share it. If \
    they don't, check the proxies of each store separately";
const OTHER_PROXIES: &str = "    if other proxies use this store too, it must hold the sum of their totals. To \
    have that checked, give this command the addresses of all those proxies at once";
const TOO_SHORT: &str = "    this traffic would exceed a limit, but it may have been only a short burst, so \
    it doesn't affect the verdict yet. Check again after at least ten minutes and 100 requests";

pub fn describe(capacity: Option<&Capacity>) -> Vec<String> {
    let Some(capacity) = capacity else {
        return vec![UNKNOWN.to_owned()];
    };

    let rate = format_rate(capacity.keys_per_second);
    let mut lines = vec![
        format!("  if the traffic stays at {rate} new keys per second, the store must keep:"),
        compare(&capacity.records, "records", "the quota", |count| {
            count.to_string()
        }),
        compare(
            &capacity.response_bytes,
            "of responses before compression",
            "the quota",
            mebibytes,
        ),
        compare(&capacity.store_bytes, "in total", "the store", mebibytes),
    ];

    if let Some(shared) = &capacity.shared_store {
        let what = format!("for all {} proxies", shared.proxies);
        lines.push(compare(&shared.store_bytes, &what, "the store", mebibytes));
        lines.push(SAME_SIZE.to_owned());
    } else if capacity.store_bytes.limit.is_some() {
        lines.push(OTHER_PROXIES.to_owned());
    }

    if capacity
        .records
        .limit
        .or(capacity.response_bytes.limit)
        .is_some()
    {
        lines.push(BELOW_SETTING.to_owned());
    }
    if capacity.percent() > 100 && !capacity.is_exceeded() {
        lines.push(TOO_SHORT.to_owned());
    }
    lines
}

fn compare(projection: &Projection, what: &str, holder: &str, format: fn(u64) -> String) -> String {
    let projected = format(projection.projected);

    match projection.limit {
        Some(limit) => format!(
            "    {projected} {what}, and {holder} holds {}",
            format(limit)
        ),
        None => format!("    {projected} {what}, with no known limit"),
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
