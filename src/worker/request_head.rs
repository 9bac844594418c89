//! Handles a request's head: finds its rule, and begins its exchange or lets it pass.

use std::borrow::Cow;
use std::rc::Rc;

use super::entry::Entry;
use super::host::{Action, HeaderMap, Host, StreamId};
use super::lingering::size_of_upload;
use super::services::WorkerRefs;
use super::{ExchangeId, Worker};
use crate::clock::Timestamp;
use crate::config::Mode;
use crate::exchange::{Event, Exchange, LogEntry, LogOutcome, ROUTE_MISCONFIGURED, Step};
use crate::http::authority::Authority;
use crate::http::header_names::REMOVED;
use crate::http::headers::{Attributes, HeaderBlock, RequestHead};
use crate::metrics::Counter;
use crate::request::policy::{
    Bypass, Coverage, RouteOverride, decide_coverage, is_safe, why_not_covered,
};
use crate::response::refusal_reply::RefusalContext;

struct StreamAttributes<'a, H>(&'a H, StreamId);

impl<H: Host> Attributes for StreamAttributes<'_, H> {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        self.0.attribute(self.1, path).ok().flatten()
    }
}

impl<H: Host> Worker<H> {
    /// Handles request headers. If no exchange is returned, the host can skip the stream's other callbacks.
    pub fn on_request_head(&mut self, stream: StreamId, end: bool) -> (Action, Option<ExchangeId>) {
        if let Some(handover) = self.shared.adopt(stream) {
            return self.begin_with(
                stream,
                Exchange::default(),
                Event::Adopted(Box::new(handover)),
            );
        }
        let host = &self.shared.host;
        let single = |name| {
            host.header(stream, HeaderMap::Request, name)
                .unwrap_or_default()
        };
        // Envoy returns an empty map in place of one that is too large to serialize; single headers can still be
        // read.
        let headers = host
            .headers(stream, HeaderMap::Request)
            .ok()
            .filter(|all| all.first(":method").is_some());
        let line = |name| match &headers {
            Some(headers) => Cow::Borrowed(headers.first(name).unwrap_or_default()),
            None => Cow::Owned(single(name)),
        };
        let method = line(":method");
        if is_safe(&method) {
            return self.bypass(stream, Bypass::SafeMethod, false, headers.as_ref(), false);
        }
        let route = if self.env.config.route_metadata {
            route_override(host, stream)
        } else {
            RouteOverride::None
        };
        self.do_routes_name_rules |= matches!(route, RouteOverride::Rule(_));
        // An earlier filter may have changed a header that selects routes. Any further change would then take the request to another route,
        // perhaps a covered one, so it stays as it is unless it gets a claim.
        let keeps_route =
            H::REROUTES_ON_CHANGE && (route == RouteOverride::Off || self.do_routes_name_rules);
        let (path, rules) = (line(":path"), &self.env.config.rules);
        let has_key = || {
            let keys = &self.env.config.key_headers;
            headers
                .as_ref()
                .is_some_and(|lines| keys.iter().any(|key| lines.first(key).is_some()))
        };
        let Some(rules) = self.index.candidates(rules, &method, &path, &route) else {
            return self.bypass(
                stream,
                Bypass::NotCovered,
                has_key(),
                headers.as_ref(),
                keeps_route,
            );
        };
        let (authority, scheme) = (line(":authority"), line(":scheme"));
        let authority = Authority::parse(&authority, &scheme);
        let rule = match decide_coverage(rules, &method, &authority, &path, &route) {
            Coverage::Covered(rule) => Rc::clone(rule),
            Coverage::Bypass(Bypass::NotCovered) if has_key() => {
                let why = why_not_covered(rules, &authority, &path);
                return self.bypass(stream, why, true, headers.as_ref(), keeps_route);
            }
            Coverage::Bypass(bypass) => {
                return self.bypass(stream, bypass, has_key(), headers.as_ref(), keeps_route);
            }
            Coverage::Misconfigured => {
                let route = self
                    .shared
                    .host
                    .attribute(stream, &["xds", "route_name"])
                    .ok()
                    .flatten();
                let route = route.map_or_else(String::new, |name| {
                    String::from_utf8_lossy(&name).into_owned()
                });
                let now = self.shared.host.now();
                self.shared.warn(
                    ROUTE_MISCONFIGURED,
                    &format!("{ROUTE_MISCONFIGURED}: route {route:?}"),
                    now,
                );
                let protects_calls = self
                    .env
                    .config
                    .rules
                    .iter()
                    .any(|rule| rule.grpc_calls.is_some());
                return self.refuse(
                    stream,
                    Event::RouteMisconfigured,
                    RefusalContext::default(),
                    protects_calls,
                );
            }
        };
        let (Some(headers), Some(owner)) = (&headers, self.shared.random_owner()) else {
            if rule.mode == Mode::Shadow {
                return (Action::Continue, None);
            }
            // A covered request that can't be read can't be claimed: it is not forwarded.
            self.shared.host.count(Counter::HostErrors, 1);
            let origin = || {
                self.shared
                    .host
                    .header(stream, HeaderMap::Request, "origin")
            };
            let context = RefusalContext::new(&rule, origin);
            return self.refuse(
                stream,
                Event::RequestUnreadable,
                context,
                rule.grpc_calls.is_some(),
            );
        };
        let now = self.shared.host.now();
        let mut exchange = Exchange::default();
        // The event reads the proxy's attributes, so its effects are carried out afterwards.
        let attributes = StreamAttributes(&self.shared.host, stream);
        let head = RequestHead {
            headers,
            attributes: &attributes,
        };
        let takes_any_size = rule.takes_any_size();
        let event = Event::RequestHead {
            rule,
            head: &head,
            end,
            owner,
        };
        let step = exchange.handle(event, now, &mut self.env);
        match self.begin(stream, exchange, step, keeps_route, now) {
            // The exchange then sees no part of the body before its claim, so it has none to hold back.
            (Action::Pause, id) if takes_any_size => {
                if let Some(entry) = id.and_then(|id| self.exchanges.get_mut(&id)) {
                    entry.upload = size_of_upload(headers);
                }
                (Action::PauseAll, id)
            }
            begun => begun,
        }
    }

    /// Refuses a request whose head reaches no exchange.
    fn refuse(
        &mut self,
        stream: StreamId,
        event: Event<'_>,
        mut context: RefusalContext,
        protects_calls: bool,
    ) -> (Action, Option<ExchangeId>) {
        if protects_calls
            && let Some(content_type) =
                self.shared
                    .host
                    .header(stream, HeaderMap::Request, "content-type")
        {
            context = context.with_content_type(&content_type);
        }
        self.begin_with(stream, Exchange::refusing_in(context), event)
    }

    fn begin_with(
        &mut self,
        stream: StreamId,
        mut exchange: Exchange,
        event: Event<'_>,
    ) -> (Action, Option<ExchangeId>) {
        let now = self.shared.host.now();
        let step = exchange.handle(event, now, &mut self.env);
        self.begin(stream, exchange, step, false, now)
    }

    /// Applies the first step, and registers the exchange if it is active.
    fn begin(
        &mut self,
        stream: StreamId,
        exchange: Exchange,
        step: Step,
        keeps_route: bool,
        now: Timestamp,
    ) -> (Action, Option<ExchangeId>) {
        self.last_id = self.last_id.wrapping_add(1);
        let id = ExchangeId(self.last_id);
        let mut entry = Entry::new(id, exchange, stream);
        entry.withheld = keeps_route.then(Vec::new);
        let refs = &mut WorkerRefs {
            env: &mut self.env,
            shared: &mut self.shared,
        };
        entry.settle(step, now, refs);
        entry.ask_for_body(stream, now, refs);
        let action = entry.request_action();
        if entry.exchange.is_inert() && !entry.replied {
            return (action, None);
        }
        self.exchanges.insert(id, entry);
        self.shared.speed_up();
        self.send_from_stream();
        (action, Some(id))
    }

    /// Passes an uncovered request. With `has_key`, its client may expect protection.
    fn bypass(
        &mut self,
        stream: StreamId,
        bypass: Bypass,
        has_key: bool,
        headers: Option<&HeaderBlock>,
        keeps_route: bool,
    ) -> (Action, Option<ExchangeId>) {
        if let Some(counter) = Counter::bypassed(bypass) {
            self.shared.host.count(counter, 1);
        }
        let mut done = Ok(());
        if has_key {
            self.shared.host.count(Counter::BypassedKeyIgnored, 1);
            done = self.shared.log(
                stream,
                &LogEntry::without_key(LogOutcome::Bypassed(bypass), None),
            );
        }
        // If the headers are unreadable, assume that all are present.
        let is_present = |name| headers.is_none_or(|lines| lines.first(name).is_some());
        for name in REMOVED
            .into_iter()
            .filter(|name| !keeps_route && is_present(name))
        {
            done = done.and(
                self.shared
                    .host
                    .remove_header(stream, HeaderMap::Request, name),
            );
        }
        self.shared.note(done);
        (Action::Continue, None)
    }
}

/// Reads the route's `filter_metadata["idempotency"]`.
fn route_override<H: Host>(host: &H, stream: StreamId) -> RouteOverride {
    const PATH: [&str; 4] = ["xds", "route_metadata", "filter_metadata", "idempotency"];
    let [a, b, c, d] = PATH;
    if host.attribute(stream, &PATH) == Ok(None) {
        return RouteOverride::None;
    }
    // Envoy writes a boolean as one byte. Invalid metadata maps to an unknown rule, which refuses the request.
    let attribute = |path: &[&str]| host.attribute(stream, path).ok().flatten();
    // kubectl reads the name `off` without quotes as a boolean, and sends "false".
    let off = attribute(&[a, b, c, d, "off"]).or_else(|| attribute(&[a, b, c, d, "false"]));
    match (off.as_deref(), attribute(&[a, b, c, d, "rule"])) {
        (Some([1]), None) => RouteOverride::Off,
        (None | Some([0]), Some(name)) => RouteOverride::Rule(name),
        (Some([0]), None) => RouteOverride::None,
        (None | Some(_), None | Some(_)) => RouteOverride::Rule(Vec::new()),
    }
}
