//! The kinds of refusal, and the `statuses` and `refusals` settings, which say what they look like.

use std::rc::Rc;

use super::cors::Cors;
use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{Members, Setting, StatusRanges, Value, ValueKind, description};
use super::template::{RefusalValues, Template};

/// Every kind of refusal: its name in `x-idempotency-refusal`, its field in the settings, and its
/// class. The class decides whether a key is released, so a wrong class can charge twice.
#[rustfmt::skip]
pub const REFUSAL_KINDS: &[(&str, &str, RefusalClass)] = &[
    ("missing-key", "missing_key", RefusalClass::BadRequest),
    ("invalid-key", "invalid_key", RefusalClass::BadRequest),
    ("invalid-scope", "invalid_scope", RefusalClass::BadRequest),
    ("invalid-request", "invalid_request", RefusalClass::BadRequest),
    ("grpc-not-protected", "grpc_not_protected", RefusalClass::BadRequest),
    ("upgrade-not-protected", "upgrade_not_protected", RefusalClass::BadRequest),
    ("body-timeout", "body_timeout", RefusalClass::SlowClient),
    ("payload-too-large", "payload_too_large", RefusalClass::BadRequest),
    ("in-flight", "in_flight", RefusalClass::InFlight),
    ("mismatch", "mismatch", RefusalClass::BadRequest),
    ("failed", "failed", RefusalClass::MayHaveRun),
    ("abandoned", "abandoned", RefusalClass::MayHaveRun),
    ("response-not-kept", "response_not_kept", RefusalClass::Executed),
    ("store-unavailable", "store_unavailable", RefusalClass::Unavailable),
    ("store-full", "store_full", RefusalClass::Unavailable),
    ("over-share", "over_share", RefusalClass::Unavailable),
    ("execution-unavailable", "execution_unavailable", RefusalClass::Unavailable),
    ("misconfigured", "misconfigured", RefusalClass::Misconfigured),
];

/// What a kind of refusal says about the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalClass {
    BadRequest,
    /// The request didn't arrive in time.
    SlowClient,
    /// Another request has the key.
    InFlight,
    /// The filter can't take the request for now.
    Unavailable,
    Misconfigured,
    MayHaveRun,
    Executed,
}

impl RefusalClass {
    /// The class of a value of `x-idempotency-refusal`, such as `in-flight`.
    #[must_use]
    pub fn from_kind(kind: &[u8]) -> Option<Self> {
        REFUSAL_KINDS
            .iter()
            .find(|(name, _, _)| name.as_bytes() == kind)
            .map(|&(_, _, class)| class)
    }

    /// Whether the refused request was surely not forwarded.
    #[must_use]
    pub const fn nothing_ran(self) -> bool {
        match self {
            Self::BadRequest
            | Self::SlowClient
            | Self::InFlight
            | Self::Unavailable
            | Self::Misconfigured => true,
            Self::MayHaveRun | Self::Executed => false,
        }
    }
}

/// How the refusals of a rule are written, or those of requests without a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusals {
    pub statuses: Statuses,
    /// `None`: refusals have no CORS headers.
    pub cors: Option<Cors>,
    pub(super) formats: Formats,
}

impl Refusals {
    /// The format of the refusal with this name, such as `in-flight`; `None` for problem details.
    #[must_use]
    pub fn format(&self, kind: &str) -> Option<&RefusalFormat> {
        self.formats
            .get(&kind.replace('-', "_"))
            .or_else(|| self.formats.get(DEFAULT))
    }

    /// A copy with problem details for every refusal.
    #[doc(hidden)]
    #[must_use]
    pub fn without_formats(&self) -> Self {
        Self {
            formats: Formats::default(),
            ..self.clone()
        }
    }
}

/// An API's own format of a refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusalFormat {
    pub content_type: String,
    body: Template,
}

impl RefusalFormat {
    /// Writes the body, which is valid JSON whatever the values hold.
    #[must_use]
    pub fn render(&self, values: &RefusalValues<'_>) -> Vec<u8> {
        self.render_for(values, None)
    }

    /// Like [`Self::render`], for a request with this JSON-RPC `id`, which must be valid JSON.
    pub(crate) fn render_for(
        &self,
        values: &RefusalValues<'_>,
        jsonrpc_id: Option<&str>,
    ) -> Vec<u8> {
        self.body.render(values, jsonrpc_id)
    }
}

const ERROR: StatusRanges = &[400..=599];
/// 204 and 205 can't have a body.
const ERROR_OR_SUCCESS: StatusRanges = &[400..=599, 200..=203, 206..=299];

settings! {
    /// The HTTP statuses of the filter's own refusals, see [Statuses](#statuses).
    StatusSettings => Statuses: Any "an object with a status for each refusal" {
        /// A covered request has no key.
        missing_key: u16 [ERROR] = 400;
        /// The key is malformed, or there are several.
        invalid_key: u16 [ERROR] = 400;
        /// A part of the scope is missing or malformed.
        invalid_scope: u16 [ERROR] = 400;
        /// The method is written in another case than the rule's, or the request names no clear
        /// host.
        invalid_request: u16 [ERROR] = 400;
        /// A covered request is gRPC, and the rule's `grpc` is `"reject"`.
        grpc_not_protected: u16 [ERROR] = 415;
        /// A covered request asks for another protocol, and the rule's `upgrade` is `"reject"`.
        upgrade_not_protected: u16 [ERROR] = 400;
        /// The request's body stopped arriving.
        body_timeout: u16 [ERROR] = 408;
        /// The request's body is longer than `max_request_body_bytes`.
        payload_too_large: u16 [ERROR] = 413;
        /// Another request with this key is running.
        in_flight: u16 [ERROR] = 409;
        /// The key was used for a different request.
        mismatch: u16 [ERROR] = 422;
        /// The first request failed, or its outcome is unknown.
        failed: u16 [ERROR] = 424;
        /// The first request's lease has expired, and the rule retains its record.
        abandoned: u16 [ERROR] = 424;
        /// The first request succeeded, but its response was not kept. A 2xx suits a sender of
        /// webhooks, which retries anything else. It applies only if the service's status was a 2xx
        /// and the record is completed; otherwise the refusal is 409.
        response_not_kept: u16 [ERROR_OR_SUCCESS] = 409;
        /// The store didn't answer.
        store_unavailable: u16 [ERROR] = 503;
        /// The store is full.
        store_full: u16 [ERROR] = 503;
        /// The caller holds more than [its share](#limits).
        over_share: u16 [ERROR] = 429;
        /// A detached execution can't be dispatched: no memory is left, or the execution cluster is
        /// unreachable.
        execution_unavailable: u16 [ERROR] = 503;
    }
}

settings! {
    /// The format of this refusal.
    FormatSettings: Any "an object such as {\"body\": {\"error\": \"${title}\"}}" {
        /// The refusal's body. Its strings may have [placeholders](#refusals).
        body: Template = required;
        /// The refusal's `content-type`. The body is JSON in any case.
        content_type: String [Text::MediaType] = "application/json";
    }
}

const DEFAULT: &str = "default";

/// The fields of `refusals`.
fn format_names() -> impl Iterator<Item = &'static str> {
    std::iter::once(DEFAULT).chain(REFUSAL_KINDS.iter().map(|&(_, field, _)| field))
}

/// The `refusals` setting: formats by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Formats(Vec<(&'static str, Rc<RefusalFormat>)>);

impl Formats {
    fn get(&self, name: &str) -> Option<&RefusalFormat> {
        self.0
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, format)| &**format)
    }
}

impl Value for Formats {
    type Allowed = ();
    const ABOUT: &'static str = "The API's own format for refusals, in place of problem details, see [Refusals](#refusals).";

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let mut object = Object::begin(json, path, &Self::expected(&()), problems)?;

        let mut formats = Vec::new();
        for name in format_names() {
            if let Some(format) = read_format(&mut object, name, problems) {
                formats.push((name, Rc::new(format)));
            }
        }
        object.refuse_unknown(problems);

        Some(Self(formats))
    }

    fn expected((): &()) -> String {
        "an object with a format for each refusal, such as {\"default\": {\"body\": {\"error\": \"${title}\"}}}".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let setting = |name| Setting {
            name,
            kind: FormatSettings::kind(&()),
            is_required: false,
            default: None,
            description: if name == DEFAULT {
                "The format of every refusal that has none of its own."
            } else {
                <FormatSettings as Value>::ABOUT
            },
        };
        ValueKind::Object(format_names().map(setting).collect(), Members::Any)
    }

    /// Appends the formats of `fallback`. `get` takes the first of a name, so this object's own
    /// win. An object with its own `default` inherits nothing, so that its API has one format.
    fn inherit(&mut self, fallback: &Self) {
        if self.get(DEFAULT).is_none() {
            self.0.extend(fallback.0.iter().cloned());
        }
    }
}

/// Reads one field of `refusals`; `None` if it is absent or invalid.
fn read_format(
    object: &mut Object<'_>,
    name: &'static str,
    problems: &mut Problems,
) -> Option<RefusalFormat> {
    let mut field = Field::<FormatSettings>::default();
    field.read(object, name, &(), problems);

    let mut settings = field.take()?;
    settings.fill_defaults();
    Some(RefusalFormat {
        content_type: settings.content_type.take()?,
        body: settings.body.take()?,
    })
}
