//! Warns where Envoy's other filters make the idempotency filter see another request than the given
//! one.

use idempotency_lint::{Code, findings};
use idempotency_manifest::File;

use crate::output::Output;

pub fn warn(file: &File, output: &Output) {
    let copy = File {
        name: file.name.clone(),
        bytes: file.bytes.clone(),
    };

    for finding in findings(copy).unwrap_or_default() {
        if [Code::RequestChanged, Code::GrpcTranscoder].contains(&finding.code) {
            output.warn(&format!(
                "line {}: {}\n  -> `explain` runs no other filter: give it the request as it reaches the idempotency filter",
                finding.span.line, finding.message
            ));
        }
    }
}
