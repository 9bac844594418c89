//! `init` leaves the wait off where outlier detection may eject all hosts.

use super::{Folder, PAYMENTS, REDIS, SHOP};

const UNLIMITED: &str = "outlier_detection: { max_ejection_percent: 100 }";
const AT_LEAST_ONE: &str = "outlier_detection: { always_eject_one_host: true }";
const HEALTH_CHECK: &str = "health_checks: [{ timeout: 1s, interval: 1s, unhealthy_threshold: 1, healthy_threshold: 1, tcp_health_check: {} }]";
const SECOND_HOST: &str =
    "    - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3001 } } }";

#[test]
fn the_wait_is_off_if_all_hosts_may_be_ejected_without_a_health_check() {
    for (lines, options) in [
        (&[UNLIMITED][..], PAYMENTS),
        (&[SECOND_HOST, UNLIMITED], PAYMENTS),
        (&[AT_LEAST_ONE], PAYMENTS),
        (&[UNLIMITED], "--recipe stripe"),
    ] {
        let folder = Folder::with(&shop_with(lines));

        let ended = folder.init(&format!("{REDIS} {options}"));

        ended.expect(0, "may eject all hosts of the cluster shop");
        let settings = folder.text("idempotency.yaml");
        assert!(settings.contains("execution: detached"), "{settings}");
        assert!(!settings.contains("wait_for_service"), "{settings}");
        assert!(!settings.contains("a request waits while"), "{settings}");
        folder.protect();
    }
}

#[test]
fn the_wait_stays_if_the_cluster_of_the_payments_keeps_or_regains_a_host() {
    let other_cluster = format!("{SHOP}  - {{ name: images, {UNLIMITED} }}\n");

    for bootstrap in [
        shop_with(&["outlier_detection: {}"]),
        shop_with(&["outlier_detection: { max_ejection_percent: 99 }"]),
        shop_with(&[SECOND_HOST, AT_LEAST_ONE]),
        shop_with(&[UNLIMITED, HEALTH_CHECK]),
        other_cluster,
    ] {
        let settings = Folder::with(&bootstrap).settings(&format!("{REDIS} {PAYMENTS}"));

        assert_eq!(
            settings["defaults"]["wait_for_service"], "10s",
            "{bootstrap}"
        );
    }
}

/// Appends these lines to the shop's cluster, with which its file ends.
fn shop_with(lines: &[&str]) -> String {
    format!("{SHOP}    {}\n", lines.join("\n    "))
}
