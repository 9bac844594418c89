//! The options that `init` and `run` share: which requests are covered, who the caller is, and how
//! requests are executed.

use std::time::Duration;

use envoy_templates::path_option::spans_segments;
use envoy_templates::starter::{Caller, LabelList, Preamble, Starter, label_name};
use envoy_templates::timeouts::Timeouts;
use idempotency::config::{LabelWord, parse_size};
use idempotency_settings::Handling;

use crate::exit::Failure;

/// The limit of `max_request_body_bytes`.
const MAX_BODY_BYTES: u64 = 16 << 20;
const REQUESTS: &str = "Covered requests";

#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct RuleArgs {
    /// How the filter recognizes the caller. Pass jwt:CLAIM, header:NAME, cookie:NAME,
    /// authorization or shared.
    ///
    /// Each caller has its own keys. jwt:CLAIM uses a claim of a verified token, and authorization
    /// uses the Authorization header. With shared, all clients count as one caller. Clients must
    /// not be able to forge the value, or they could get another caller's responses.
    #[arg(long, value_parser = Caller::parse, display_order = 1)]
    pub scope: Option<Caller>,
    /// Protect only the paths that begin with this prefix, such as /api/. Can be repeated [default:
    /// all paths].
    ///
    /// A segment such as `:id`, `{id}`, `[id]` or `<id>` stands for any one segment.
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix, display_order = 2)]
    pub path: Vec<String>,
    /// Forward a POST or PATCH that has no key without protection, instead of refusing it with 400.
    #[arg(long, display_order = 3)]
    pub optional_key: bool,
    #[command(flatten)]
    pub handling: Handling,
    /// The details that a record keeps until its request has completed, so that you can tell which
    /// request has failed.
    ///
    /// Choose among method, path, key, caller and error, and separate them with commas. The default
    /// is method,path,key, and also caller if the scope is jwt:CLAIM. The embedded store keeps no
    /// labels.
    #[arg(long, value_name = "LABELS", value_delimiter = ',', value_parser = parse_label, help_heading = REQUESTS)]
    pub labels: Vec<LabelWord>,
    /// The size limit for the body of a request. It can be at most 16MiB [default: 1MiB].
    #[arg(long, value_name = "SIZE", value_parser = parse_max_body, help_heading = REQUESTS)]
    pub max_body: Option<String>,
    /// What happens to a retry if Envoy crashed during the first attempt [default: retain].
    #[arg(long, value_enum, value_name = "WHAT", help_heading = REQUESTS)]
    pub on_abandoned: Option<OnAbandoned>,
    /// Pass each response on to the client as it arrives. Use this if your service streams.
    ///
    /// If the client disconnects, Envoy then cancels the request, and the retry gets 424.
    #[arg(long, help_heading = REQUESTS)]
    pub inline: bool,
    /// Also protect unary gRPC calls. A call sends its key in the metadata, as idempotency-key.
    ///
    /// Calls in which the client sends a stream are refused. The filter compares a retry's gRPC
    /// message or JSON body with the first attempt's by value, not byte by byte. See
    /// docs/reference/run.md#grpc.
    #[arg(long, help_heading = REQUESTS)]
    pub grpc: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum OnAbandoned {
    /// After a minute, a retry runs the request again, with the header x-idempotency-attempt: 2.
    Takeover,
    /// The request doesn't run again. Retries get 424 until the record expires or you resolve it.
    Retain,
}

impl RuleArgs {
    /// Renders the configuration of `run` without a file. It differs from `init`'s only in comparing
    /// bodies byte by byte, because stored records have such fingerprints.
    pub fn render_for_flags(
        &self,
        scope: &Caller,
        preamble: Preamble,
        record_ttl: Duration,
    ) -> String {
        let mut starter = self.starter(scope, preamble, record_ttl);
        starter.compares_values = self.grpc;
        starter.to_string()
    }

    /// The configuration with these options. `preamble` is what stands above the rules: the field
    /// `run` or `envoy`, and the store.
    pub fn starter<'a>(
        &'a self,
        scope: &'a Caller,
        preamble: Preamble,
        record_ttl: Duration,
    ) -> Starter<'a> {
        let defaults = Starter::new(preamble, scope, &self.path);

        Starter {
            record_ttl,
            timeouts: self.timeouts(),
            labels: self.labels_or(defaults.labels),
            on_abandoned: self
                .on_abandoned
                .map_or(defaults.on_abandoned, OnAbandoned::setting),
            is_inline: self.inline,
            has_grpc: self.grpc,
            is_key_optional: self.optional_key,
            max_body: self.max_body.as_deref(),
            ..defaults
        }
    }

    pub const fn timeouts(&self) -> Timeouts {
        self.handling.timeouts()
    }

    /// The labels of `--labels`, or else `defaults`.
    pub fn labels_or(&self, defaults: LabelList) -> LabelList {
        if self.labels.is_empty() {
            defaults
        } else {
            LabelList::new(&self.labels)
        }
    }

    /// Whether an option other than `--scope` is given that only applies to a generated rule.
    pub const fn has_rule_options(&self) -> bool {
        !self.path.is_empty()
            || self.max_body.is_some()
            || self.on_abandoned.is_some()
            || !self.labels.is_empty()
            || self.optional_key
            || self.inline
            || self.grpc
    }

    /// Fails if the scope is a claim of a token that nothing verifies.
    pub fn check_scope(&self, has_keys: bool) -> Result<(), Failure> {
        if matches!(self.scope, Some(Caller::Jwt(_))) && !has_keys {
            return Err(Failure::usage(
                "--scope jwt: needs --jwks, --jwt-issuer, and either --jwt-audience or --jwt-client, so that Envoy can verify \
                 the tokens",
            ));
        }
        Ok(())
    }
}

impl OnAbandoned {
    pub const fn setting(self) -> &'static str {
        match self {
            Self::Takeover => "takeover",
            Self::Retain => "retain",
        }
    }
}

fn parse_label(text: &str) -> Result<LabelWord, &'static str> {
    let words = [
        LabelWord::Method,
        LabelWord::Path,
        LabelWord::Key,
        LabelWord::Caller,
        LabelWord::Error,
    ];
    words.into_iter().find(|word| label_name(*word) == text.trim()).ok_or(
        "expected method, path, key, caller or error. To store another value, such as an order ID, use the setting \
         `labels` in idempotency.yaml. See docs/operate/resolve.md#labels",
    )
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    if text.contains('*') || text.split('/').any(spans_segments) {
        return Err(
            "expected a prefix with no wildcard. For example, /api/ already covers every path below it",
        );
    }

    // The rest of such a parameter would count as text, which no request has.
    let is_open = |segment: &str| {
        segment.matches(['{', '[', '<']).count() > segment.matches(['}', ']', '>']).count()
    };
    if text.split('/').any(is_open) {
        return Err("expected each parameter within one segment, such as /payments/{id}/capture");
    }

    let is_list = [",/", ";/", "|/", ", ", " /"]
        .iter()
        .any(|separator| text.contains(separator));
    if is_list {
        return Err(
            "expected one prefix. For several prefixes, repeat the option, as in --path /payments --path /refunds",
        );
    }

    let is_path = text.starts_with('/')
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
    if !is_path {
        return Err("expected the beginning of a path as clients send it, such as /api/");
    }

    Ok(text.to_owned())
}

fn parse_max_body(text: &str) -> Result<String, &'static str> {
    if parse_size(text)? > MAX_BODY_BYTES {
        return Err(
            "expected at most 16MiB, because Envoy keeps the body in memory. Larger bodies need \
             a configuration file with further settings: see docs/guides/uploads.md",
        );
    }
    Ok(text.trim().to_owned())
}
