//! Reports a fault as an error if the files prove it, and otherwise as a warning that says why they
//! don't.

use envoy_yaml::Span;

use idempotency_check::Code;
use idempotency_check::Report;

/// Reports an error, unless there is a reason why the files don't prove the fault.
pub fn error_unless(
    report: &mut Report,
    uncertainty: Option<&str>,
    code: Code,
    at: (&str, Span),
    message: impl Into<String>,
    advice: impl Into<String>,
) {
    match uncertainty {
        Some(uncertainty) => {
            let doubt = format!("can't tell: {uncertainty}");
            report.warn_in_doubt(&doubt, code, at, message, advice);
        }
        None => report.error(code, at, message, advice),
    }
}
