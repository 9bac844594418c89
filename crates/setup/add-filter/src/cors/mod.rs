//! Lets browsers send a key, and read what the filter answers.
//!
//! That also holds for a rule that is off, since pages still send its key.
//!
//! `policies` extends the CORS policies of a route table in the bootstrap. `unedited` warns of CORS
//! that is set in any other way.

mod policies;
mod unedited;

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency::http::header_names::{OUTCOME_HEADER, REFUSAL_HEADER};
use idempotency_check::change::key_headers;

pub use self::policies::extend_policies;
pub use self::unedited::warn_of_unedited;

/// One of the two lists of headers that CORS has.
struct HeaderList<'c> {
    /// The list's field in a policy of Envoy.
    field: &'static str,
    /// The response header that carries the list.
    header: &'static str,
    verb: &'static str,
    /// What a browser can do once the list has the `needed` headers.
    purpose: &'static str,
    needed: BTreeSet<&'c str>,
}

impl<'c> HeaderList<'c> {
    /// The request headers that a browser may send.
    fn allowed(config: &'c Config) -> Self {
        let key_headers = config.rules.iter().flat_map(|rule| key_headers(rule));

        Self {
            field: "allow_headers",
            header: "access-control-allow-headers",
            verb: "allow",
            purpose: "send an idempotency key",
            needed: key_headers.collect(),
        }
    }

    /// The response headers that a script may read: those that the client guide asks for.
    fn exposed(config: &'c Config) -> Self {
        let answer_headers = config.rules.iter().flat_map(|rule| {
            [
                &*rule.replay_header,
                REFUSAL_HEADER,
                OUTCOME_HEADER,
                "retry-after",
                "x-should-retry",
            ]
        });

        Self {
            field: "expose_headers",
            header: "access-control-expose-headers",
            verb: "expose",
            purpose: "read the filter's response headers",
            needed: answer_headers.collect(),
        }
    }

    /// The needed headers that `text` doesn't name, separated by commas, or `None` if it names all.
    /// The text is a list, or a script with one.
    fn missing_in(&self, text: &str) -> Option<String> {
        let words: Vec<&str> = text
            .split(|c: char| c.is_whitespace() || ",\"'[]".contains(c))
            .collect();
        let missing: Vec<&str> = self
            .needed
            .iter()
            .copied()
            .filter(|header| !words.iter().any(|word| word.eq_ignore_ascii_case(header)))
            .collect();

        (!missing.is_empty()).then(|| missing.join(","))
    }

    /// Like `missing_in`, for the field of a policy. Envoy answers `allow_headers: "*"` with the
    /// headers that were asked for. Any other `*` reaches the browser, which takes it for a name if
    /// the request has credentials.
    fn missing_in_policy(&self, text: &str) -> Option<String> {
        if self.field == "allow_headers" && text == "*" {
            return None;
        }
        self.missing_in(text)
    }
}
