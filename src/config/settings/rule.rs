//! The settings of a rule and of `defaults`.

use std::ops::RangeInclusive;
use std::time::Duration;

use regex_lite::Regex;

use super::policy::{
    Commit, ExecutionKind, InFlight, KeyFormat, KeySyntax, MarkKeys, MissingKey, Mode, OnAbandoned,
    OnFailure, Unprotectable,
};
use crate::clock::UnixTime;
use crate::config::control::{ControlSettings, NotProcessedSettings};
use crate::config::cors::CorsSettings;
use crate::config::event_streams::EventStreamSettings;
use crate::config::fingerprint::FingerprintSettings;
use crate::config::grpc::{CODES, GrpcPolicy};
use crate::config::key_source::{KEY_HEADER, KeySource};
use crate::config::labels::{LABELS, Label};
use crate::config::matcher::HostPattern;
use crate::config::reader::field::{Field, Object};
use crate::config::reader::json::{Json, got};
use crate::config::reader::problem::Problems;
use crate::config::reader::table::{Group, read_group, refuse_absent};
use crate::config::reader::text::{Text, headers};
use crate::config::reader::value::{
    Items, MAX_DURATION, Members, Setting, SizeLimit, Span, Value, ValueKind, description, list,
};
use crate::config::refusals::{Formats, StatusSettings};
use crate::config::scope::Scope;
use crate::config::statuses::{Listed, ListedStatus};
use crate::http::grpc::Code;
use crate::http::header_names::HOP_BY_HOP;

const KEPT_HEADER: Text = Text::Header(&[(
    &[&HOP_BY_HOP, &["content-length"]],
    "a header that can be replayed: it belongs to one connection or message",
)]);

const REPLAY_HEADER: Text = Text::HeaderAsWritten(&[(
    &[
        &HOP_BY_HOP,
        &[
            "content-*",
            "cache-control",
            "date",
            "set-cookie",
            "x-idempotency-refusal",
            "x-idempotency-refused-key",
            "x-idempotency-refused-request",
        ],
    ],
    "a header that has no other meaning",
)]);

const METHODS: Items<String> = list(
    Text::Method,
    1,
    "a list of methods such as [\"POST\", \"PATCH\"]",
);
const HOSTS: Items<HostPattern> = list(
    (),
    1,
    "a list of hosts such as [\"*.example.com\"]; leave it out to cover every host",
);
const KEY_SOURCES: Items<KeySource> = Items {
    of: (),
    min: 1,
    max: 8,
    distinct: true,
    expected: "a list of 1 to 8 sources such as [{\"header\": \"webhook-id\"}, {\"body\": \"/id\"}]",
};
const REPLAYED: Items<ListedStatus> = list(
    Listed::Classes,
    0,
    "a list of statuses such as [\"2xx\", 404]",
);
const RELEASED: Items<ListedStatus> =
    list(Listed::Singles, 0, "a list of statuses such as [429, 503]");

/// Envoy holds the bodies that this filter holds.
const BODY_BYTES: RangeInclusive<u64> = 0..=16 * 1024 * 1024;

settings! {
    /// What only a rule has.
    OwnSettings {
        /// The rule's name in logs, filter state and route metadata; unique.
        name: String [Text::Name] = required;
        r#match: MatchSettings = {};
    }
}

settings! {
    /// Which requests the rule covers, see [Match](#match).
    MatchSettings: Any "an object with any of: methods, hosts, path" {
        /// The methods. If you leave them out, the rule also covers a PUT or DELETE that has the key's
        /// header, unless a rule that lists its method matches it.
        methods: Vec<String> [METHODS] = ["POST", "PATCH"];
        /// The hosts, in any case; all of them if left out. The port counts only where the pattern
        /// has one.
        hosts: Vec<HostPattern> [HOSTS];
        path: PathSettings;
    }
}

settings! {
    /// The path without its query; every path if left out.
    PathSettings: One "an object with exactly one of: exact, prefix, regex, such as {\"prefix\": \"/api/\"}" {
        /// The whole path, however a client writes it: with ASCII letters in any case, with
        /// escapes, `;parameters`, empty or dot segments, or a final slash.
        exact: String [Text::Path];
        /// The beginning of the path, with the same spellings. `/api` also covers `/apis`, so write
        /// `/api/`, which also covers `/api` itself.
        prefix: String [Text::Path];
        /// A regular expression that matches the **whole** path, as Envoy's `safe_regex` does: at
        /// most 4096 bytes, and 1 MiB when compiled. It has no look-around, no back-references and
        /// no `\p{…}`, and `\w`, `\d` and `\s` take only ASCII. It covers the same spellings, and
        /// both cases of a letter outside ASCII that you write in lower case.
        regex: Regex;
    }
}

settings! {
    /// What both a rule and `defaults` have.
    SharedSettings {
        mode: Mode = "enforce";
        /// The header that carries the key.
        header: String [KEY_HEADER] = "Idempotency-Key";
        key: KeySettings = {};
        missing_key: MissingKey = "reject";
        grpc: GrpcPolicy = "reject";
        /// The statuses of protected calls that are kept and replayed.
        grpc_replay_statuses: Vec<Code> [CODES] = ["OK", "INVALID_ARGUMENT", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE"];
        /// The statuses of protected calls that mean "not processed": nothing is kept, and a retry
        /// runs again. Listing a status here removes it from the default `grpc_replay_statuses`,
        /// and vice versa. A status in neither is a failure.
        grpc_release_statuses: Vec<Code> [CODES] = ["UNIMPLEMENTED", "UNAUTHENTICATED"];
        /// How long a protected call may stay open after its first whole message. Then it is
        /// refused as a streaming call.
        grpc_end_timeout: Duration [Span("1ms", MAX_DURATION, "1s")] = "1s";
        event_streams: EventStreamSettings;
        /// Whether requests are calls of the [Model Context
        /// Protocol](reference/recipes.md#model-context-protocol). A replay then has the retry's
        /// JSON-RPC `id`, and a response that asks for input releases the key.
        mcp: bool = false;
        /// What happens to covered requests that ask for another protocol, such as WebSocket.
        upgrade: Unprotectable = "reject";
        /// Separates APIs that share a store: in each, a caller may use the same key.
        namespace: String [Text::Printable(0, 128)] = "";
        /// Who the caller is, see [Scope](#scope): `"shared"` for all callers together, or what
        /// tells them apart. It is required, here or in `defaults`.
        scope: Scope;
        /// Set it if the scope is what authenticates a request, such as a claim from a `jwt_authn`
        /// filter that lets every request pass. A request without a valid scope then gets 401
        /// before anything else, also one that would pass without a key. If `jwt_authn` has
        /// `failed_status_in_metadata: idempotency-failure`, the 401 names the cause, and is a 503
        /// while the issuer's keys can't be fetched.
        require_caller: bool = false;
        /// If the scope has `authorization` or a cookie: the keys whose retry [gets
        /// 424](reference/keys.md#a-retry-with-a-new-credential) and doesn't run if that credential
        /// has changed.
        mark_keys: MarkKeys = "random";
        /// The longest value of one part of the scope, in bytes.
        max_scope_length: usize [1..=4096] = 255;
        fingerprint: FingerprintSettings = {};
        /// If no byte of the request's body arrives for this long, the request is refused with 408;
        /// nothing is claimed.
        body_timeout: Duration [Span("1ms", MAX_DURATION, "60s")] = "15s";
        /// If the request's body is not complete after this time, the request is refused in the
        /// same way. Under `max_request_body_bytes: "unlimited"` it applies only if you set it, and
        /// the outcome is then unknown.
        body_deadline: Duration [Span("1ms", MAX_DURATION, "60s")] = "60s";
        /// The longest request body, in bytes. A longer one is refused with 413 before any claim.
        /// `"unlimited"` lets any size pass without holding it. It needs an inline rule with
        /// `fingerprint.body` `false` and no key in the body.
        max_request_body_bytes: SizeLimit [BODY_BYTES] = 1048576;
        /// The longest response body that is kept, in bytes. A longer response keeps only its
        /// status, `Location` and `ETag`.
        max_response_body_bytes: u64 [BODY_BYTES] = 262144;
        /// The lease of a claim. It is renewed while the upstream works.
        lock_ttl: Duration [Span("100ms", MAX_DURATION, "60s")] = "60s";
        /// How long a completed record is kept and replayed: at least 2 × `lock_ttl`.
        record_ttl: Duration [Span("1ms", MAX_DURATION, "60s")] = "24h";
        /// How long a failed record is kept: at least 2 × `lock_ttl`. Unless you set it, it is
        /// `record_ttl` if that is longer than the default.
        failed_ttl: Duration [Span("1ms", MAX_DURATION, "60s")] = "24h";
        /// Responses that are kept and replayed.
        replay_statuses: Vec<ListedStatus> [REPLAYED] = ["2xx", "3xx", "4xx"];
        /// Responses that mean "not processed": nothing is kept, and a retry runs again. A status
        /// here wins over its class in `replay_statuses`, and must not also be listed there. By
        /// default, 408 and 503 release the key [only if they are
        /// prompt](reference/guarantees.md#a-slow-503-or-408). Your list replaces the default, and
        /// releases its statuses at any time, so include the default statuses except for those two.
        /// 307 and 308 always release the key, unless `replay_statuses` lists them singly: the
        /// client sends the same request to another target.
        release_statuses: Vec<ListedStatus> [RELEASED] = [401, 407, 408, 421, 425, 429, 501, 503];
        not_processed: NotProcessedSettings;
        control: ControlSettings;
        /// What happens to the claim when the upstream answered with a status that is neither
        /// replayed nor released.
        on_failure: OnFailure = "retain";
        /// What happens to the claim after a timeout, a reset or an incomplete response, or when
        /// the client disconnected.
        on_unknown: OnFailure = "retain";
        /// What happens to a record whose lease has expired. The default of an inline rule with
        /// `on_unknown` `"release"` is `"takeover"`.
        on_abandoned: OnAbandoned = "retain";
        in_flight: InFlight = "reject";
        /// How long a request waits if `in_flight` is `"wait"`: at least `store.redis.timeout`.
        /// Then it gets 409.
        wait_timeout: Duration [Span("100ms", "5m", "10s")] = "10s";
        /// Set it if retries below this filter resend only what never reached the upstream. The
        /// filter can't check that. Without it, the router makes [one
        /// attempt](reference/execution.md#one-attempt) for an inline request, and request headers
        /// by which a client makes Envoy retry (`x-envoy-retry-on`, …) are [removed](#headers).
        /// Leave it off if [the retry guard](reference/execution.md#the-retry-guard) stops the
        /// router's retries.
        trust_route_retries: bool = false;
        commit: Commit = "before_response_end";
        execution: ExecutionKind = "inline";
        /// How long the upstream may take, with all retries of the execution listener: above the
        /// route's own timeout, and below the `stream_idle_timeout` of the main listener. A
        /// detached rule must have it.
        execute_timeout: Duration [Span("100ms", "1h", "60s")];
        /// How long the client of a detached execution waits: below `execute_timeout`. Then it gets
        /// 504, which tells it to retry with the same key, and the execution goes on. Without it,
        /// the client waits for the end.
        respond_timeout: Duration [Span("100ms", "1h", "10s")];
        /// How long a detached request [waits for a
        /// service](operate/restart.md#how-long-payments-wait) that is down or paused, before it
        /// gets 503. Only a request that has provably not reached the service is sent again. It
        /// must be below `respond_timeout`, which includes this wait, and below `execute_timeout`.
        /// A rule whose own timeout is too short for the wait in `defaults` waits for two thirds of
        /// that timeout.
        wait_for_service: Duration [Span("0s", "5m", "10s")] = "0s";
        /// What is stored with a claim, so that a failed or abandoned record [says which request it
        /// was](operate/resolve.md#labels). A completed record drops it.
        labels: Vec<Label> [LABELS] = [];
        /// The header that marks a replay.
        replay_header: String [REPLAY_HEADER] = "Idempotent-Replayed";
        /// Response headers that are not kept, beside [those that never are](#headers).
        drop_response_headers: Vec<String> [headers(Text::Header(&[]))] = [];
        /// Response headers that are kept although [they are not by default](#headers), such as
        /// `set-cookie`.
        keep_response_headers: Vec<String> [headers(KEPT_HEADER)] = [];
        /// The HTTP statuses of this rule's refusals, where they differ from those of the top
        /// level, see [Statuses](#statuses).
        statuses: StatusSettings = {};
        refusals: Formats = {};
        cors: CorsSettings;
    }
}

settings! {
    /// What a key may look like.
    KeySettings: Any "an object with any of: max_length, format, not_before, syntax, from" {
        /// The longest key, decoded, in bytes.
        max_length: usize [1..=1024] = 255;
        format: KeyFormat = "any";
        /// With `format: uuid7`: a key from before this time gets 424 unless it has a record. After
        /// a loss of records, set it to the moment at which the last of them was written.
        not_before: UnixTime;
        syntax: KeySyntax = "lenient";
        /// Where the key is, in place of `header`, see [the
        /// guide](reference/keys.md#keys). The first of these that the request has is
        /// the key. If it has several, they must be the same, except for a fallback: a later source
        /// with just some parts of an `all`.
        from: Vec<KeySource> [KEY_SOURCES];
    }
}

/// What a key may look like: the settings of these names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPolicy {
    pub max_length: usize,
    pub format: KeyFormat,
    pub syntax: KeySyntax,
}

/// A rule as written.
#[derive(Debug, Clone)]
pub(in crate::config) struct RuleSettings {
    pub(in crate::config) path: String,
    /// What only a rule has.
    pub(in crate::config) own: OwnSettings,
    /// What may also stand in `defaults`.
    pub(in crate::config) shared: SharedSettings,
}

impl SharedSettings {
    /// Whether `grpc` is `"protect"`.
    pub(in crate::config) fn protects_calls(&self) -> bool {
        self.grpc.get() == Some(&GrpcPolicy::Protect)
    }
}

/// Whether the setting at this path was given in a rule, and not in `defaults`. A setting that a
/// rule inherits keeps its path in `defaults`.
pub(in crate::config) fn in_rule(path: &str) -> bool {
    !path.starts_with("defaults")
}

/// Unlike other lists, this one keeps its valid items if others are refused, so that later checks
/// can report their errors too.
impl Value for Vec<RuleSettings> {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let items = json.items().unwrap_or_default();
        if items.is_empty() {
            problems.refuse(path, got(json, &Self::expected(&())));
            return None;
        }

        let mut rules = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(rule) = read_rule(item, format!("{path}[{index}]"), problems) {
                rules.push(rule);
            }
        }
        Some(rules)
    }

    fn expected((): &()) -> String {
        "a list of at least one rule".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let settings = [OwnSettings::settings(), SharedSettings::settings()].concat();
        let items = Box::new(ValueKind::Object(settings, Members::Any));
        ValueKind::List {
            items,
            least: 1,
            most: usize::MAX,
            distinct: false,
        }
    }
}

fn read_rule(json: &Json, path: String, problems: &mut Problems) -> Option<RuleSettings> {
    let expected = "an object with a rule's settings";
    let mut object = Object::begin(json, &path, expected, problems)?;

    let own = OwnSettings::read_from(&mut object, problems);
    let shared = SharedSettings::read_from(&mut object, problems);
    object.refuse_unknown(problems);

    Some(RuleSettings { path, own, shared })
}

/// Reads the `defaults` object.
impl Value for SharedSettings {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let mut object = Object::begin(json, path, &Self::expected(&()), problems)?;
        object.refuse("name", "belongs in each rule: names are unique", problems);
        object.refuse("match", "belongs in each rule", problems);

        let settings = Self::read_from(&mut object, problems);
        object.refuse_unknown(problems);
        Some(settings)
    }

    fn expected((): &()) -> String {
        "an object with settings for every rule".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Object(Self::settings(), Members::Any)
    }

    fn use_built_in(&mut self) {
        self.fill_defaults();
    }
}
