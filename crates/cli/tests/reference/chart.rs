//! The chart's checks read the lists of `validate` from a file in the chart. That file must be
//! current, and `make reference` writes it.

use idempotency_model::meaning::chart_lists;

use crate::page;

#[test]
fn the_chart_has_the_linters_lists() {
    let path = "deploy/helm/envoy-idempotency/files/checks.json";
    page::check_file(path, &format!("{:#}\n", chart_lists()));
}
