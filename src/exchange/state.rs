//! The states of an exchange, and what each needs to see. Everything that affects the state of an
//! exchange is in this folder.

use super::claiming::{Claiming, Waiting};
use super::detached::Executing;
use super::forwarded::Forwarded;
use super::reading::Reading;
use super::responding::Responding;
use super::saving::Saving;
use super::service_wait::WaitingForService;
use super::shadow::Shadow;
use crate::http::headers::HeaderBlock;
use crate::response::capture::Capture;

#[derive(Debug)]
pub(super) enum State {
    /// Nothing has arrived.
    Idle,
    /// The request passes without protection.
    Bypassed,
    /// The request is hashed as it arrives.
    Reading(Box<Reading>),
    /// The claim is pending at the store.
    Claiming(Box<Claiming>),
    /// A duplicate waits for the first execution.
    Waiting(Box<Waiting>),
    /// The upstream has the request.
    Forwarded(Box<Forwarded>),
    /// The upstream's response arrives.
    Responding(Box<Responding>),
    /// The filter sent the request itself.
    Executing(Box<Executing>),
    /// The claim's final write is pending.
    Saving(Box<Saving>),
    /// The claim is released, and the request waits for a service that is down.
    WaitingForService(Box<WaitingForService>),
    /// The filter replied, and keeps its headers until Envoy builds the response.
    Replying(Option<HeaderBlock>),
    /// `mode: shadow`.
    Shadow(Box<Shadow>),
    /// The client left during a detached execution. Its held request is never forwarded.
    ClientGone,
    /// Nothing is left to do.
    Done,
}

/// Which direction of the stream the exchange keeps paused, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Gate {
    Pass,
    HoldRequest,
    HoldResponse,
}

/// What an exchange needs to see of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Body {
    Unseen,
    /// Chunk sizes and the end of the stream.
    Frames,
    /// Chunk contents as well.
    Bytes,
    /// Chunk sizes, then the whole body at the end.
    Whole,
}

impl Body {
    pub(super) const fn for_capture(capture: &Capture) -> Self {
        if capture.reads_body() {
            Self::Bytes
        } else {
            Self::Frames
        }
    }
}

/// What an exchange needs to see of the response's head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Head {
    Unseen,
    /// Only that the head has arrived.
    Arrival,
    Lines,
    /// The headers, and whether the upstream or Envoy made the response.
    Source,
}

/// The events an exchange needs and the direction it pauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct EventInterest {
    pub request: Body,
    pub response_head: Head,
    pub response: Body,
    /// Whether the exchange needs the reason the stream closed.
    pub end: bool,
    pub gate: Gate,
}

impl State {
    /// Returns the events that this state needs to see, and the direction that it pauses.
    #[rustfmt::skip]
    pub const fn needs(&self) -> EventInterest {
        use Body::{Frames, Unseen};
        use Gate::{HoldRequest, HoldResponse, Pass};
        use Head::{Arrival, Lines, Source};
        const fn row(request: Body, response_head: Head, response: Body, end: bool, gate: Gate) -> EventInterest {
            EventInterest { request, response_head, response, end, gate }
        }
        match self {
            // The columns: request, head, response, end, holds.
            Self::Idle | Self::Bypassed | Self::Done => row(Unseen, Head::Unseen, Unseen,        false, Pass),
            Self::Reading(reading)                => row(reading.body, Arrival,         Unseen,           false, HoldRequest),
            Self::Claiming(_) | Self::Waiting(_)  => row(Frames, Arrival,         Unseen,           false, HoldRequest),
            Self::Forwarded(forwarded) if forwarded.held_back.is_some() => row(Frames, Source, Unseen,  true,  HoldRequest),
            Self::Forwarded(forwarded) if forwarded.sending.is_open => row(Frames, Source, Unseen, true, Pass),
            Self::Forwarded(_)                    => row(Unseen, Source,          Unseen,           true,  Pass),
            Self::Responding(responding)          => row(Unseen, Head::Unseen,    responding.needs(), true, if responding.is_holding() { HoldResponse } else { Pass }),
            Self::Executing(executing) if executing.own_head.is_some() => row(Unseen, Lines, Unseen, false, HoldRequest),
            Self::Executing(_)                    => row(Unseen, Arrival,         Unseen,           false, HoldRequest),
            Self::Saving(saving)                  => row(Unseen, saving.delivery.head(), Unseen,  false, saving.delivery.gate()),
            Self::WaitingForService(_)            => row(Unseen, Arrival,         Unseen,           false, HoldRequest),
            Self::Replying(own_head)              => row(Unseen, if own_head.is_some() { Lines } else { Head::Unseen }, Unseen, false, Pass),
            Self::Shadow(shadow)                  => shadow.needs(),
            Self::ClientGone                      => row(Unseen, Head::Unseen,    Unseen,           false, HoldRequest),
        }
    }

    /// Whether the exchange ignores all events except the end of the stream.
    pub const fn is_inert(&self) -> bool {
        matches!(
            self,
            Self::Idle | Self::Bypassed | Self::Replying(None) | Self::ClientGone | Self::Done
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::clock::Timestamp;
    use crate::exchange::{
        Effect, Event, Exchange, ExchangeEnv, ExecutionAnswer, ExecutionResponse, StoreAnswer,
        StoreOp,
    };
    use crate::http::headers::HeaderBlock;
    use crate::record::Owner;
    use crate::record::encryption::Encryption;
    use crate::request::policy::fixture::Request;
    use crate::response::outcome::{ClosingFacts, ResponseFacts};
    use crate::store::{ClaimReply, WriteReply};

    /// In the order in which a request may meet them.
    const NAMES: [&str; 14] = [
        "Idle",
        "Bypassed",
        "Shadow",
        "Reading",
        "Claiming",
        "Waiting",
        "Forwarded",
        "Responding",
        "Executing",
        "Saving",
        "WaitingForService",
        "Replying",
        "ClientGone",
        "Done",
    ];

    const fn name(state: &State) -> &'static str {
        match state {
            State::Idle => "Idle",
            State::Bypassed => "Bypassed",
            State::Reading(_) => "Reading",
            State::Claiming(_) => "Claiming",
            State::Waiting(_) => "Waiting",
            State::Forwarded(_) => "Forwarded",
            State::Responding(_) => "Responding",
            State::Executing(_) => "Executing",
            State::Saving(_) => "Saving",
            State::WaitingForService(_) => "WaitingForService",
            State::Replying(_) => "Replying",
            State::Shadow(_) => "Shadow",
            State::ClientGone => "ClientGone",
            State::Done => "Done",
        }
    }

    /// What each state was seen to need, in every exchange that this test walks through.
    #[derive(Default)]
    struct Seen(BTreeMap<&'static str, BTreeSet<[&'static str; 5]>>);

    impl Seen {
        fn note(&mut self, exchange: &Exchange) {
            let needs = exchange.needs();
            let body = |body| match body {
                Body::Unseen => "–",
                Body::Frames => "frames",
                Body::Bytes => "bytes",
                Body::Whole => "bytes at the end",
            };
            let holds = match needs.gate {
                Gate::Pass => "–",
                Gate::HoldRequest => "the request",
                Gate::HoldResponse => "the response",
            };
            let head = match needs.response_head {
                Head::Unseen => "–",
                Head::Arrival => "arrival",
                Head::Lines => "lines",
                Head::Source => "lines and source",
            };
            let end = if needs.end { "yes" } else { "–" };
            let row = [body(needs.request), head, body(needs.response), end, holds];
            self.0.entry(name(&exchange.state)).or_default().insert(row);
        }

        fn table(&self) -> String {
            let mut text = String::from(
                "| state | request's body | response's head | response's body | why the stream ended | holds |\n|---|---|---|---|---|---|\n",
            );
            for state in NAMES {
                let rows = self
                    .0
                    .get(state)
                    .unwrap_or_else(|| panic!("{state} was never seen"));
                let column = |index: usize| {
                    let values: BTreeSet<&str> = rows.iter().map(|row| row[index]).collect();
                    values.into_iter().rev().collect::<Vec<_>>().join(" or ")
                };
                text += &format!(
                    "| `{state}` | {} |\n",
                    [0, 1, 2, 3, 4].map(column).join(" | ")
                );
            }
            text
        }
    }

    /// Walks an exchange through a whole life; the store answers `claim` and takes every write.
    fn walk(
        rule: &str,
        claim: Option<&ClaimReply>,
        status: u16,
        client_leaves: bool,
        seen: &mut Seen,
    ) {
        let has_key = !rule.contains("missing_key");
        let text = format!(
            r#"{{"store": {{"shared_data": {{}}}}, "execute_cluster": "executions", "rules": [{{"name": "r", "match": {{"methods": ["POST"]}},
                "scope": [{{"constant": "a"}}] {rule}}}]}}"#
        );
        let mut env = ExchangeEnv::new(
            crate::config::load(text.as_bytes()).unwrap(),
            Encryption::default(),
        );
        let rule = env.config.rules[0].clone();

        let request = if has_key {
            Request::new().line("idempotency-key", "k")
        } else {
            Request::new()
        };
        let details = if rule.mode == crate::config::Mode::Enforce {
            "x-idempotency-execution-details"
        } else {
            "x"
        };
        let status_text = status.to_string();
        let headers = HeaderBlock::from_pairs([
            (":status", status_text.as_str()),
            ("content-length", "4"),
            (
                details,
                if status == 503 {
                    "no_healthy_upstream"
                } else {
                    "via_upstream"
                },
            ),
            ("x-idempotency-execution-attempts", "1"),
        ]);

        let facts = || ResponseFacts {
            code_details: b"via_upstream",
            attempts: Some(1),
            status,
            connection_wait: std::time::Duration::ZERO,
            service_time: None,
        };
        let answer = || {
            let (body, trailers) = (
                Some(b"paid".to_vec()),
                Some(HeaderBlock::from_pairs::<&str, &str>([])),
            );
            ExecutionAnswer::Answered(ExecutionResponse {
                headers: &headers,
                body,
                trailers,
            })
        };
        let head = request.head();
        let closed = || {
            Event::StreamClosed(ClosingFacts {
                code_details: b"",
                flags: 0,
            })
        };

        #[rustfmt::skip]
        let mut events: Vec<Event<'_>> = vec![
            Event::RequestHead { rule, head: &head, end: false, owner: Owner::from_bytes([1; 16]) },
            Event::RequestBody { chunk: b"pay", arrived: 3, end: true },
            Event::Executed(answer()),
            Event::ResponseHead { facts: facts(), headers: Some(&headers), end: false },
            Event::ResponseBody { chunk: b"paid", skipped: 0, end: false },
            Event::ResponseBody { chunk: b"", skipped: 0, end: true },
            closed(),
        ];
        if client_leaves {
            events.insert(2, closed());
        }

        let mut exchange = Exchange::default();
        seen.note(&exchange);
        for event in events {
            let mut step = exchange.handle(event, Timestamp::from_millis(1), &mut env);
            seen.note(&exchange);

            // The store answers at once, until the exchange asks nothing more.
            while let Some(op) = step.effects.into_iter().find_map(|effect| {
                if let Effect::Store(op) = effect {
                    Some(op)
                } else {
                    None
                }
            }) {
                let answer = match (op, claim) {
                    (StoreOp::Claim(_), None) => break,
                    (
                        StoreOp::Claim(asked),
                        Some(ClaimReply::InFlight {
                            elapsed, remaining, ..
                        }),
                    ) => {
                        let fingerprint = asked.terms.fingerprint;
                        let (elapsed, remaining) = (*elapsed, *remaining);
                        StoreAnswer::Claim(Ok(ClaimReply::InFlight {
                            fingerprint,
                            elapsed,
                            remaining,
                        }))
                    }
                    (StoreOp::Claim(_), Some(reply)) => StoreAnswer::Claim(Ok(reply.clone())),
                    (StoreOp::RemoveMark(_), _) => panic!("the rule marks no key"),
                    (StoreOp::Renew(..), _) => StoreAnswer::Renew(Ok(WriteReply::Applied)),
                    (StoreOp::End(..), _) => StoreAnswer::End(Ok(WriteReply::Applied)),
                };
                step = exchange.handle(
                    Event::StoreAnswered(answer),
                    Timestamp::from_millis(1),
                    &mut env,
                );
                seen.note(&exchange);
            }
        }
    }

    /// `UPDATE_DOCUMENTS=1` writes the table anew.
    #[test]
    fn the_documents_show_what_each_state_needs() {
        let claimed = Some(&ClaimReply::Claimed { attempt: 1 });
        let (elapsed, remaining) = (std::time::Duration::ZERO, std::time::Duration::from_secs(1));
        let fingerprint = crate::request::fingerprint::Fingerprint::from_bytes([0; 32]);
        let in_flight = ClaimReply::InFlight {
            fingerprint,
            elapsed,
            remaining,
        };

        let mut seen = Seen::default();
        for (rule, claim) in [
            ("", claimed),
            ("", None),
            ("", Some(&in_flight)),
            (
                r#", "execution": "detached", "execute_timeout": "60s""#,
                claimed,
            ),
            (r#", "mode": "shadow""#, claimed),
            (r#", "in_flight": "wait""#, Some(&in_flight)),
            (r#", "missing_key": "pass""#, None),
            (r#", "fingerprint": {"body": false}"#, claimed),
            (r#", "fingerprint": {"body": {"as": "value"}}"#, claimed),
        ] {
            for (status, client_leaves) in [(200, false), (200, true), (500, false), (500, true)] {
                walk(rule, claim, status, client_leaves, &mut seen);
            }
        }

        let waits =
            r#", "execution": "detached", "execute_timeout": "60s", "wait_for_service": "20s""#;
        walk(waits, claimed, 503, false, &mut seen);

        let path =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/dev/architecture.md");
        let page = std::fs::read_to_string(&path).unwrap();
        let (before, rest) = page
            .split_once("| state |")
            .expect("the table of the states");
        let (_, after) = rest.split_once("\n\n").unwrap();
        let made = format!("{before}{}\n{after}", seen.table());

        if std::env::var_os("UPDATE_DOCUMENTS").is_some() {
            std::fs::write(path, made).unwrap();
        } else {
            assert!(
                page == made,
                "docs/dev/architecture.md has another table of states: UPDATE_DOCUMENTS=1 cargo test --lib state writes it anew"
            );
        }
    }
}
