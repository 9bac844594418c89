//! A refusal as a reply: problem details (RFC 9457), the API's own format or a gRPC status, with
//! the headers for SDKs, browsers and other hops.

use std::rc::Rc;

use serde::Serialize;

use super::answer::adapt;
use super::grpc_call::{GRPC_STATUS, GrpcCall};
use super::hop::SentRequest;
use super::outcome::ClaimEnd;
use super::refusal::{Problem, REFUSAL_HEADER, REFUSED_KEY_HEADER, RecordNames};
use super::reply::LocalReply;
use super::request_checksums::{REFUSED_REQUEST_HEADER, RequestChecksums};
use crate::config::{Config, Cors, RefusalValues, Refusals, Rule};
use crate::http::header_names::OUTCOME_HEADER;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::request::key::{IdempotencyKey, StoreKey};
use crate::request::mcp::McpCall;
use crate::request::variant::Variant;

/// The longest `Origin` that is retained. Browsers send shorter ones.
pub const MAX_ORIGIN_BYTES: usize = 1024;

const ALLOW_CREDENTIALS: &[u8] = b"access-control-allow-credentials";

/// The headers of a refusal that a browser hides from scripts unless it is told otherwise.
const EXPOSED: &[u8] =
    b"x-idempotency-refusal, retry-after, x-should-retry, stripe-should-retry, link, location, etag";
const EXPOSED_OF_GRPC: &[u8] =
    b"x-idempotency-refusal, grpc-status, grpc-message, grpc-status-details-bin, grpc-retry-pushback-ms, link, location, etag";

/// What the form of a request's refusal depends on. The default is that of a request without a
/// rule.
#[derive(Debug, Default)]
pub struct RefusalContext {
    rule: Option<Rc<Rule>>,
    /// Kept only if the rule has `cors`.
    origin: Option<Box<[u8]>>,
    /// Set only if the rule protects gRPC calls.
    call: Option<Box<GrpcCall>>,
    /// Set only if the rule has `mcp`.
    mcp: Option<Box<McpCall>>,
    /// Set only if the request's head is readable.
    checksums: Option<RequestChecksums>,
    pub(crate) variant: Variant,
}

#[derive(Serialize)]
struct ProblemDetails<'a> {
    r#type: &'a str,
    title: &'a str,
    status: u16,
    detail: &'a str,
    /// Identifies the record for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<&'a str>,
    /// The full record ID, which finds the record without a scan.
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<&'a str>,
    /// The `x-request-id` of the request that ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    original_status: Option<u16>,
    /// Absent if the status is that of a success.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<SdkError<'a>>,
}

/// The member from which Stripe's and OpenAI's SDKs make their exceptions.
#[derive(Serialize)]
struct SdkError<'a> {
    r#type: &'a str,
    code: &'a str,
    message: String,
}

impl RefusalContext {
    /// Creates the context of a request under `rule`. `origin` reads the request's `Origin`, and is
    /// called only if the rule needs it.
    #[must_use]
    pub fn new<O: AsRef<[u8]>>(rule: &Rc<Rule>, origin: impl FnOnce() -> Option<O>) -> Self {
        let origin = if rule.refusals.cors.is_some() {
            origin()
        } else {
            None
        };
        let origin = origin
            .as_ref()
            .map(O::as_ref)
            .filter(|origin| (1..=MAX_ORIGIN_BYTES).contains(&origin.len()));

        Self {
            rule: Some(Rc::clone(rule)),
            origin: origin.map(Box::from),
            call: None,
            mcp: None,
            checksums: None,
            variant: Variant::default(),
        }
    }

    /// The context of a request whose head is readable.
    #[must_use]
    pub fn for_request(rule: &Rc<Rule>, headers: &HeaderBlock) -> Self {
        let call = if rule.grpc_calls.is_some() {
            GrpcCall::from_headers(headers).map(Box::new)
        } else {
            None
        };
        let mcp = (rule.mcp && call.is_none()).then(|| Box::new(McpCall::from_headers(headers)));

        Self {
            call,
            mcp,
            checksums: Some(RequestChecksums::start(headers)),
            variant: Variant::of_request(headers),
            ..Self::new(rule, || headers.first("origin"))
        }
    }

    /// Adds the next bytes of the request's body to its checksums. `end` means that they are the
    /// last.
    pub(crate) fn update_body(&mut self, chunk: &[u8], end: bool) {
        if let Some(checksums) = &mut self.checksums {
            checksums.update_body(chunk, end);
        }
    }

    /// Returns what identifies the request in the refusal of a filter behind this one.
    pub(crate) fn sent_request<'a>(&'a self, key: &'a IdempotencyKey) -> SentRequest<'a> {
        SentRequest {
            key,
            checksums: self.checksums.as_ref(),
            target: None,
            variant: &self.variant,
        }
    }

    /// Returns the headers for Envoy's 503 of a request that was paused, or whose service is down.
    /// If a handler passes that 503 on, they show a filter in front that its own request has run.
    ///
    /// [`REFUSAL_HEADER`] is not among them: some filters in front would block the request for it.
    pub(crate) fn unsent_headers(&self, key: &IdempotencyKey) -> Vec<(&'static str, String)> {
        let mut headers = vec![("retry-after", "1".to_owned())];
        if let Some(checksums) = &self.checksums {
            headers.push((REFUSED_KEY_HEADER, key.digits().as_str().to_owned()));
            headers.push((REFUSED_REQUEST_HEADER, checksums.to_header_value()));
        }
        headers
    }

    /// Gives refusals the gRPC form if `content_type` is that of gRPC. This is for a request whose
    /// headers can't be read as a whole, as `for_request` needs them.
    #[must_use]
    pub fn with_content_type(self, content_type: &[u8]) -> Self {
        let head = HeaderBlock::from_pairs([("content-type", content_type)]);
        Self {
            call: GrpcCall::from_headers(&head).map(Box::new),
            ..self
        }
    }

    /// Whether the request is a gRPC call under a rule that protects those.
    #[must_use]
    pub const fn is_grpc(&self) -> bool {
        self.call.is_some()
    }

    pub(crate) fn mcp(&self) -> Option<&McpCall> {
        self.mcp.as_deref()
    }

    /// Adapts a replay, or the response of a detached execution, to the request. `end` is how the
    /// response's claim ends.
    ///
    /// # Errors
    /// The problem for a client that can't be given this response.
    pub fn answer(
        &self,
        reply: LocalReply,
        end: ClaimEnd,
        config: &Config,
        key: (&IdempotencyKey, &StoreKey),
    ) -> Result<LocalReply, Problem> {
        let (mut reply, fallback) = adapt(reply, self.call.as_deref(), end)?;
        self.add_missing_cors(&mut reply);
        let fallback = fallback.map(|problem| Box::new(self.reply(&problem, config, Some(key))));
        Ok(LocalReply { fallback, ..reply })
    }

    pub(crate) fn with_cors(&self, mut reply: LocalReply) -> LocalReply {
        self.add_missing_cors(&mut reply);
        reply
    }

    /// Adds CORS headers to a response without its own: one that an operator stored to resolve a
    /// record, a replay for another origin, or an error of Envoy.
    fn add_missing_cors(&self, reply: &mut LocalReply) {
        let (Some(rule), Some(origin)) = (&self.rule, &self.origin) else {
            return;
        };
        let Some(cors) = &rule.refusals.cors else {
            return;
        };
        let Ok(headers) = HeaderBlock::parse(reply.headers.clone()) else {
            return;
        };
        if headers.first("access-control-allow-origin").is_some() || !cors.allows(origin) {
            return;
        }

        let usual = if self.is_grpc() {
            EXPOSED_OF_GRPC
        } else {
            EXPOSED
        };
        let replay_header = rule.replay_header.to_ascii_lowercase();
        let exposed =
            [replay_header.as_bytes(), OUTCOME_HEADER.as_bytes(), usual].join(b", ".as_slice());

        let mut pairs = headers
            .iter()
            .filter(|(name, _)| *name != ALLOW_CREDENTIALS)
            .collect();
        add_cors(&mut pairs, cors, origin, &exposed);
        reply.headers = serialize_pairs(&pairs);
    }

    /// Builds the local reply.
    ///
    /// `key`: the key that is refused and its record, unless the request has none.
    #[must_use]
    pub fn reply(
        &self,
        problem: &Problem,
        config: &Config,
        key: Option<(&IdempotencyKey, &StoreKey)>,
    ) -> LocalReply {
        self.reply_about("", problem, config, key)
    }

    /// Builds the local reply for `problem`, as a gRPC status or an HTTP error, with the headers
    /// for SDKs, browsers and other hops.
    ///
    /// `request_id` identifies the execution that the problem is about, and is empty if it is not
    /// known.
    #[must_use]
    pub fn reply_about(
        &self,
        request_id: &str,
        problem: &Problem,
        config: &Config,
        key: Option<(&IdempotencyKey, &StoreKey)>,
    ) -> LocalReply {
        let request_id = Some(request_id).filter(|id| !id.is_empty());
        let rule = self.rule.as_deref();
        let refusals = rule.map_or(&config.refusals, |rule| &rule.refusals);
        let should_retry = problem.should_retry(rule);

        // Such a request has no record, and the first one's ID would let it test guesses of a
        // password.
        let has_record = !matches!(problem, Problem::OtherCredential { .. });
        let names = key
            .filter(|_| has_record)
            .map(|(_, record)| RecordNames::from_key(record));
        let type_uri = format!("{}{}", config.problem_type_base, problem.kind());

        let parts = match &self.call {
            Some(call) => RefusalParts {
                status: 200,
                content_type: call.content_type(),
                headers: problem.grpc_headers(should_retry, &type_uri, names.as_ref(), request_id),
                content: Vec::new(),
                exposed: EXPOSED_OF_GRPC,
            },
            None => {
                let id = self.mcp().and_then(McpCall::id);
                RefusalParts::for_http(
                    problem,
                    refusals,
                    should_retry,
                    &type_uri,
                    names.as_ref(),
                    request_id,
                    id,
                )
            }
        };

        let link = format!("<{type_uri}>; rel=\"describedby\"");
        let should_retry: &[u8] = if should_retry { b"true" } else { b"false" };
        let mut pairs: Vec<(&[u8], &[u8])> = vec![
            (b"content-type", parts.content_type),
            (b"cache-control", b"no-store"),
            (b"link", link.as_bytes()),
            (REFUSAL_HEADER.as_bytes(), problem.kind().as_bytes()),
            (b"x-should-retry", should_retry),
            (b"stripe-should-retry", should_retry),
        ];
        let refused = key.map(|(key, _)| key.digits());
        if let Some(digits) = &refused {
            pairs.push((REFUSED_KEY_HEADER.as_bytes(), digits.as_str().as_bytes()));
        }
        let checksums = self.checksums.as_ref();
        let refused_request = checksums.map(RequestChecksums::to_header_value);
        if let Some(value) = &refused_request {
            pairs.push((REFUSED_REQUEST_HEADER.as_bytes(), value.as_bytes()));
        }
        pairs.extend(
            parts
                .headers
                .iter()
                .map(|(name, value)| (*name, value.as_bytes())),
        );

        if let Problem::ResponseNotKept { headers, .. } = problem {
            let pointers = headers.iter().filter(|(name, _)| name != GRPC_STATUS);
            pairs.extend(pointers.map(|(name, value)| (name.as_slice(), value.as_slice())));
        }
        if let (Some(cors), Some(origin)) = (&refusals.cors, &self.origin) {
            add_cors(&mut pairs, cors, origin, parts.exposed);
        }

        LocalReply::new(parts.status, &pairs, parts.content, problem.code_details())
    }
}

/// The parts of a refusal that depend on the protocol.
struct RefusalParts<'a> {
    status: u16,
    content_type: &'a [u8],
    headers: Vec<(&'static [u8], String)>,
    content: Vec<u8>,
    exposed: &'static [u8],
}

impl<'a> RefusalParts<'a> {
    /// Renders a refusal for plain HTTP: in the API's own format if one is configured, and
    /// otherwise as problem details.
    fn for_http(
        problem: &Problem,
        refusals: &'a Refusals,
        should_retry: bool,
        type_uri: &str,
        names: Option<&RecordNames>,
        request_id: Option<&str>,
        jsonrpc_id: Option<&str>,
    ) -> Self {
        let values = RefusalValues {
            status: problem.status(&refusals.statuses),
            refusal: problem.kind(),
            title: problem.title(),
            detail: &problem.detail(should_retry),
            reason: problem.reason(),
            retry_after: problem.retry_after(),
            instance: names.map(|names| names.instance.as_str()),
            record: names.map(|names| names.record.as_str()),
        };

        let (content_type, content) = match refusals.format(values.refusal) {
            Some(format) => (
                format.content_type.as_str(),
                format.render_for(&values, jsonrpc_id),
            ),
            None => (
                "application/problem+json",
                problem_details(problem, type_uri, request_id, &values),
            ),
        };

        let mut headers: Vec<(&[u8], String)> = Vec::new();
        if let Some(seconds) = values.retry_after {
            headers.push((b"retry-after", seconds.to_string()));
        }
        // RFC 9110 section 15.5.2
        if matches!(problem, Problem::Unauthenticated { .. }) {
            headers.push((b"www-authenticate", "Bearer".to_owned()));
        }

        Self {
            status: values.status,
            content_type: content_type.as_bytes(),
            headers,
            content,
            exposed: EXPOSED,
        }
    }
}

/// Serializes a refusal as `application/problem+json` (RFC 9457).
fn problem_details(
    problem: &Problem,
    type_uri: &str,
    request_id: Option<&str>,
    values: &RefusalValues<'_>,
) -> Vec<u8> {
    let RefusalValues {
        status,
        refusal,
        title,
        detail,
        reason,
        instance,
        record,
        ..
    } = *values;

    let error = (status >= 400).then(|| SdkError {
        r#type: problem.error_type(),
        code: refusal,
        message: format!("{title}. {detail}"),
    });
    let original_status = problem.original_status();
    let details = ProblemDetails {
        r#type: type_uri,
        title,
        status,
        detail,
        instance,
        record,
        request_id,
        reason,
        original_status,
        error,
    };

    // Strings and numbers always serialize; an empty body would still carry the status and the type
    // header.
    serde_json::to_vec(&details).unwrap_or_default()
}

/// Lets the scripts of an allowed origin read the reply.
fn add_cors<'a>(
    pairs: &mut Vec<(&'a [u8], &'a [u8])>,
    cors: &Cors,
    origin: &'a [u8],
    exposed: &'a [u8],
) {
    if !cors.allows(origin) {
        return;
    }

    pairs.push((b"access-control-allow-origin", origin));
    if cors.credentials {
        pairs.push((ALLOW_CREDENTIALS, b"true"));
    }
    pairs.push((b"access-control-expose-headers", exposed));
    pairs.push((b"vary", b"origin"));
}
