//! The Helm chart checks its values against the same lists as `idempotency validate`, the linter.
//! It has a copy of them in `checks.json`, which must equal `chart_lists()`. `make reference`
//! writes that copy.

use envoy_mesh::meaning::chart_lists;

use crate::page;

#[test]
fn the_chart_has_the_linters_lists() {
    let path = "deploy/helm/envoy-idempotency/files/checks.json";
    page::check_file(path, &format!("{:#}\n", chart_lists()));
}
