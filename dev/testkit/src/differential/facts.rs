//! Turns what the service, the client, the logs and the tracer saw of a request into lines of text.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde::Deserialize;

use super::case::{Execution, FOLDER, load};
use super::client::Exchange;
use super::scenario::Scenario;
use super::shared_fixture::SharedFixture;
use super::spans::{self, Span};
use crate::Seen;
use crate::client::message::HeaderLine;

pub const LOG_PREFIX: &str = "log: ";

static TOLERATED: LazyLock<Tolerated> = LazyLock::new(|| load(&format!("{FOLDER}/tolerated.yaml")));

/// The beginnings of the facts that may differ.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tolerated {
    random: Vec<String>,
    timing: Vec<String>,
    added: Vec<String>,
    different_if_detached: Vec<String>,
}

/// All that has been recorded so far. The maps are by the key of a request.
pub struct Records {
    runs: HashMap<String, Vec<Run>>,
    access_log: HashMap<String, Vec<String>>,
    listeners_log: HashMap<String, Vec<String>>,
    spans: Vec<Span>,
}

/// A request that the service has run.
pub struct Run {
    pub host: &'static str,
    request: Seen,
}

impl Records {
    pub fn read(fixture: &SharedFixture) -> Self {
        let mut runs: HashMap<String, Vec<Run>> = HashMap::new();
        for (host, recorder) in fixture.services.hosts() {
            for request in recorder.requests() {
                let key = request.header("idempotency-key").unwrap().to_owned();
                runs.entry(key).or_default().push(Run { host, request });
            }
        }

        Self {
            runs,
            access_log: lines_by_key(&fixture.log("access.log")),
            listeners_log: lines_by_key(&fixture.log("listeners.log")),
            spans: spans::collected(&fixture.services.collector),
        }
    }

    pub fn runs_of(&self, exchange: &Exchange) -> &[Run] {
        self.runs.get(&exchange.key).map_or(&[], Vec::as_slice)
    }

    pub fn host_of(&self, exchange: &Exchange) -> Option<&'static str> {
        self.runs_of(exchange).first().map(|run| run.host)
    }

    /// A detached request passes two listeners, and both write to `listeners.log`.
    pub fn execution_of(&self, exchange: &Exchange) -> Execution {
        if self.listeners_log.get(&exchange.key).map_or(0, Vec::len) > 1 {
            Execution::Detached
        } else {
            Execution::Inline
        }
    }

    /// Whether the collector has the listener's span, and the one that the service was given.
    pub fn has_spans_of(&self, exchange: &Exchange) -> bool {
        let runs = self.runs_of(exchange);
        let mut contexts = runs.iter().filter_map(|run| trace_context(&run.request));

        self.listener_spans(exchange).next().is_some()
            && contexts.all(|(trace, id)| self.span(trace, id).is_some())
    }

    /// Returns the facts in order, without what is random.
    pub fn facts(&self, scenario: &Scenario, exchange: &Exchange) -> Vec<String> {
        let response = &exchange.response;
        let mut facts = vec![format!("client: status {}", response.status)];
        facts.extend(header_facts("client:", &response.headers));
        facts.push(format!("client: body {}", response.body.escape_ascii()));
        if let Some(trailers) = &response.trailers {
            facts.extend(header_facts("client: trailer", trailers));
        }

        for Run { host, request } in self.runs_of(exchange) {
            facts.push(format!("service: runs on {host}"));
            facts.extend(service_facts(request));
            facts.extend(self.trace_fact(scenario, exchange, request));
        }

        for line in self.access_log.get(&exchange.key).into_iter().flatten() {
            facts.push(format!("{LOG_PREFIX}{line}"));
        }

        for span in self.listener_spans(exchange) {
            facts.push(format!("span: {}, child of '{}'", span.name, span.parent));
            for (name, value) in &span.tags {
                facts.push(format!("span: {name}: {value}"));
            }
        }

        for fact in &mut facts {
            *fact = mask_random(scenario, &fact.replace(&exchange.key, "KEY"));
        }
        let ignored = TOLERATED.timing.iter().chain(&TOLERATED.added);
        facts.retain(|fact| matching_start(fact, ignored.clone()).is_none());
        facts.sort();
        facts
    }

    /// Says where in which trace the service would put its own span.
    fn trace_fact(&self, scenario: &Scenario, exchange: &Exchange, run: &Seen) -> Option<String> {
        let (trace, id) = trace_context(run)?;
        let flags = match run.header("traceparent") {
            Some(header) => header.rsplit('-').next(),
            None => run.header("x-b3-sampled"),
        };

        let parent = self.span(trace, id).map(|span| span.parent.as_str());
        let is_below_listener = self
            .listener_spans(exchange)
            .any(|span| span.trace == trace && (span.id == id || parent == Some(&span.id)));
        let place = if is_below_listener {
            "below"
        } else {
            "without"
        };

        let mut sent_values = scenario.probes().flat_map(|probe| probe.headers.values());
        let is_of_client = sent_values.any(|value| value.contains(trace));
        let trace = if is_of_client { trace } else { "of Envoy" };

        Some(format!(
            "service: is {place} the listener's span, sampled {}, trace {trace}",
            flags.unwrap_or("-")
        ))
    }

    fn listener_spans(&self, exchange: &Exchange) -> impl Iterator<Item = &Span> {
        self.spans
            .iter()
            .filter(|span| span.is_of_listener && span.tags.get("probe") == Some(&exchange.key))
    }

    fn span(&self, trace: &str, id: &str) -> Option<&Span> {
        let mut spans = self.spans.iter();
        spans.find(|span| span.trace == trace && span.id == id)
    }
}

pub fn may_differ_if_detached(scenario: &Scenario, fact: &str) -> bool {
    let cases = scenario.cases.iter();
    let of_cases = cases.flat_map(|case| &case.different_if_detached);

    matching_start(fact, TOLERATED.different_if_detached.iter().chain(of_cases)).is_some()
}

/// Groups the lines of a log by the first UUID in them.
fn lines_by_key(log: &str) -> HashMap<String, Vec<String>> {
    const UUID_LENGTH: usize = 36;
    let mut lines: HashMap<String, Vec<String>> = HashMap::new();

    for line in log.lines() {
        let mut words = line.split([' ', '"']);
        if let Some(key) = words.find(|word| word.len() == UUID_LENGTH) {
            lines
                .entry(key.to_owned())
                .or_default()
                .push(line.to_owned());
        }
    }

    lines
}

fn service_facts(run: &Seen) -> Vec<String> {
    let mut facts = vec![
        format!("service: {} {} at {}", run.method, run.path, run.authority),
        format!("service: body {}", run.body.escape_ascii()),
    ];

    facts.extend(header_facts("service:", &run.headers));
    facts.extend(header_facts("service: trailer", &run.trailers));
    facts
}

/// The second line of a name gets `#2`, and so on, since their order has a meaning.
fn header_facts(prefix: &str, headers: &[HeaderLine]) -> Vec<String> {
    let mut facts = Vec::new();

    for (index, (name, value)) in headers.iter().enumerate() {
        let earlier = headers[..index].iter().filter(|(other, _)| other == name);
        let number = match earlier.count() {
            0 => String::new(),
            count => format!("#{}", count + 1),
        };

        let name = name.escape_ascii();
        let value = if value.is_empty() {
            b"(empty)"
        } else {
            value.as_slice()
        };
        facts.push(format!("{prefix} {name}{number}: {}", value.escape_ascii()));
    }

    facts
}

/// Returns the IDs of the trace and of the span that the service was given.
fn trace_context(run: &Seen) -> Option<(&str, &str)> {
    let Some(traceparent) = run.header("traceparent") else {
        return run.header("x-b3-traceid").zip(run.header("x-b3-spanid"));
    };

    let mut ids = traceparent.split('-').skip(1);
    ids.next().zip(ids.next())
}

/// Cuts a random value off. That the fact exists is still compared.
fn mask_random(scenario: &Scenario, fact: &str) -> String {
    let of_cases = scenario.cases.iter().flat_map(|case| &case.random);

    match matching_start(fact, TOLERATED.random.iter().chain(of_cases)) {
        Some(start) => format!("{start} …"),
        None => fact.to_owned(),
    }
}

/// Returns the start of the fact if it is one of these beginnings, in any case of its letters.
fn matching_start<'f, 'b>(
    fact: &'f str,
    beginnings: impl IntoIterator<Item = &'b String>,
) -> Option<&'f str> {
    beginnings.into_iter().find_map(|beginning| {
        let start = fact.get(..beginning.len())?;
        start.eq_ignore_ascii_case(beginning).then_some(start)
    })
}
