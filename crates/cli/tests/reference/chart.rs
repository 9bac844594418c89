//! The linter's lists in the Helm chart.

use idempotency_model::meaning::chart_lists;

use crate::page;

#[test]
fn the_chart_has_the_linters_lists() {
    let path = "deploy/helm/envoy-idempotency/files/checks.json";
    page::check_file(path, &format!("{:#}\n", chart_lists()));
}
