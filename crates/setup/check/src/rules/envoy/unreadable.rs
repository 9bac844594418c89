//! Warns of the values that the other checks can't read, and therefore treat as absent.

use envoy_model::envoy::unreadable_values;
use envoy_yaml::{Cause, Manifest};
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::Report;

const FILL_IN: &str = "write the value out, or run `validate` on the file once it is filled in";

pub fn check(manifest: &Manifest, config: &Config, report: &mut Report) {
    for value in unreadable_values(manifest, config) {
        let (problem, advice) = match value.cause {
            Cause::Shape(shape) => (format!("is not {shape}"), format!("write it as {shape}")),
            Cause::Variable | Cause::DomainVariable | Cause::ClusterVariable(_) => {
                ("has a template's variable".to_owned(), FILL_IN.to_owned())
            }
        };

        let message = format!(
            "{} {problem}, so it is unknown whether it lets a request run twice",
            value.field
        );
        report.warn(
            Code::UnreadValue,
            (&value.path, value.span),
            message,
            advice,
        );
        report.add_unchecked("values that can't be read");
    }
}
