//! Handles a request's head: finds its rule, and begins its exchange or lets it pass.

use std::borrow::Cow;
use std::rc::Rc;

use super::entry::TrackedExchange;
use super::host::{Action, HeaderMap, Host, StreamId};
use super::lingering::size_of_upload;
use super::services::WorkerRefs;
use super::{ExchangeId, Worker};
use crate::clock::Timestamp;
use crate::config::{Mode, Rule};
use crate::exchange::{Event, Exchange, LogEntry, LogOutcome, ROUTE_MISCONFIGURED, Step};
use crate::http::authority::Authority;
use crate::http::header_names::REMOVED;
use crate::http::headers::{Attributes, HeaderBlock, RequestHead};
use crate::metrics::Counter;
use crate::request::policy::{
    Bypass, Coverage, RouteOverride, decide_with_headers, is_safe, why_not_covered,
};
use crate::response::refusal_reply::RefusalContext;

struct StreamAttributes<'a, H> {
    host: &'a H,
    stream: StreamId,
}

impl<H: Host> Attributes for StreamAttributes<'_, H> {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        self.host.attribute(self.stream, path).ok().flatten()
    }
}

impl<H: Host> Worker<H> {
    /// Handles request headers. If no exchange is returned, the host can skip the stream's other
    /// callbacks.
    pub fn on_request_head(&mut self, stream: StreamId, end: bool) -> (Action, Option<ExchangeId>) {
        if let Some(mut handover) = self.services.adopt(stream) {
            let host = &self.services.host;
            handover.note_route(&StreamAttributes { host, stream });

            let event = Event::Adopted(Box::new(handover));
            return self.begin_with(stream, Exchange::default(), event);
        }

        // Envoy returns an empty map in place of one that is too large to serialize; single headers
        // can still be read.
        let host = &self.services.host;
        let headers = host
            .headers(stream, HeaderMap::Request)
            .ok()
            .filter(|headers| headers.first(":method").is_some());
        let headers = headers.as_ref();

        let method = request_header(host, stream, headers, ":method");
        if is_safe(&method) {
            return self.bypass(stream, Bypass::SafeMethod, false, headers, false);
        }

        let route = if self.env.config.route_metadata {
            route_override(host, stream)
        } else {
            RouteOverride::None
        };
        self.do_routes_name_rules |= matches!(route, RouteOverride::Rule(_));
        // An earlier filter may have changed a header that selects routes. Any further change would
        // then take the request to another route, perhaps a covered one, so it stays as it is
        // unless it gets a claim.
        let keeps_route =
            H::REROUTES_ON_CHANGE && (route == RouteOverride::Off || self.do_routes_name_rules);

        let path = request_header(host, stream, headers, ":path");
        let Some(rules) = self
            .index
            .candidates(&self.env.config.rules, &method, &path, &route)
        else {
            let has_key = self.has_key(headers);
            return self.bypass(stream, Bypass::NotCovered, has_key, headers, keeps_route);
        };

        let authority = request_header(host, stream, headers, ":authority");
        let scheme = request_header(host, stream, headers, ":scheme");
        let authority = Authority::parse(&authority, &scheme);
        let has_header = |name: &str| match headers {
            Some(headers) => headers.first(name).is_some(),
            None => host.header(stream, HeaderMap::Request, name).is_some(),
        };
        let rule = match decide_with_headers(rules, &method, &authority, &path, &route, &has_header)
        {
            Coverage::Covered(rule) => Rc::clone(rule),
            Coverage::Bypass(mut bypass) => {
                let has_key = self.has_key(headers);
                if has_key && bypass == Bypass::NotCovered {
                    bypass = why_not_covered(rules, &authority, &path);
                }
                return self.bypass(stream, bypass, has_key, headers, keeps_route);
            }
            Coverage::Misconfigured => return self.refuse_misconfigured(stream),
        };

        self.begin_covered(stream, rule, headers, end, keeps_route)
    }

    /// Whether the request has a header that some rule takes its key from.
    fn has_key(&self, headers: Option<&HeaderBlock>) -> bool {
        let names = &self.env.config.key_headers;
        headers.is_some_and(|headers| names.iter().any(|name| headers.first(name).is_some()))
    }

    /// Begins the exchange of a request that `rule` covers. With `keeps_route`, no header is
    /// removed until the request has a claim.
    fn begin_covered(
        &mut self,
        stream: StreamId,
        rule: Rc<Rule>,
        headers: Option<&HeaderBlock>,
        end: bool,
        keeps_route: bool,
    ) -> (Action, Option<ExchangeId>) {
        let (Some(headers), Some(owner)) = (headers, self.services.random_owner()) else {
            return self.on_unreadable(stream, &rule);
        };
        let now = self.services.host.now();
        let takes_any_size = rule.takes_any_size();

        // The event reads the proxy's attributes, so its effects are carried out afterwards.
        let attributes = StreamAttributes {
            host: &self.services.host,
            stream,
        };
        let head = RequestHead {
            headers,
            attributes: &attributes,
        };
        let event = Event::RequestHead {
            rule,
            head: &head,
            end,
            owner,
        };
        let mut exchange = Exchange::default();
        let step = exchange.handle(event, now, &mut self.env);

        let (action, id) = self.begin(stream, exchange, step, keeps_route, now);
        if action != Action::Pause || !takes_any_size {
            return (action, id);
        }

        // An upload is paused as a whole. The exchange then sees no part of the body before its
        // claim, so it has none to hold back.
        if let Some(id) = id
            && let Some(entry) = self.exchanges.get_mut(&id)
        {
            entry.upload = size_of_upload(headers);
        }
        (Action::PauseAll, id)
    }

    /// Refuses a covered request that can't be claimed, because the host gives no headers or no
    /// random owner. In shadow mode the request passes.
    fn on_unreadable(&mut self, stream: StreamId, rule: &Rc<Rule>) -> (Action, Option<ExchangeId>) {
        let host = &mut self.services.host;
        if rule.mode == Mode::Shadow {
            host.count(Counter::ShadowUnchecked, 1);
            return (Action::Continue, None);
        }

        host.count(Counter::HostErrors, 1);

        let context =
            RefusalContext::new(rule, || host.header(stream, HeaderMap::Request, "origin"));
        let protects_calls = rule.grpc_calls.is_some();
        self.refuse(stream, Event::RequestUnreadable, context, protects_calls)
    }

    /// Refuses a request whose route names no rule of this configuration.
    fn refuse_misconfigured(&mut self, stream: StreamId) -> (Action, Option<ExchangeId>) {
        let host = &self.services.host;
        let route = host
            .attribute(stream, &["xds", "route_name"])
            .ok()
            .flatten()
            .unwrap_or_default();
        let route = String::from_utf8_lossy(&route);
        let text = format!("{ROUTE_MISCONFIGURED}: route {route:?}");
        let now = host.now();
        self.services.warn(ROUTE_MISCONFIGURED, &text, now);

        let rules = &self.env.config.rules;
        let protects_calls = rules.iter().any(|rule| rule.grpc_calls.is_some());
        let context = RefusalContext::default();
        self.refuse(stream, Event::RouteMisconfigured, context, protects_calls)
    }

    /// Refuses a request before its head has reached an exchange, by starting one with `event`.
    /// With `protects_calls`, a gRPC call is refused in its own protocol.
    fn refuse(
        &mut self,
        stream: StreamId,
        event: Event<'_>,
        mut context: RefusalContext,
        protects_calls: bool,
    ) -> (Action, Option<ExchangeId>) {
        let host = &self.services.host;
        if protects_calls
            && let Some(content_type) = host.header(stream, HeaderMap::Request, "content-type")
        {
            context = context.with_content_type(&content_type);
        }

        self.begin_with(stream, Exchange::refusing_in(context), event)
    }

    /// Begins `exchange` with `event` as its first event.
    fn begin_with(
        &mut self,
        stream: StreamId,
        mut exchange: Exchange,
        event: Event<'_>,
    ) -> (Action, Option<ExchangeId>) {
        let now = self.services.host.now();
        let step = exchange.handle(event, now, &mut self.env);
        self.begin(stream, exchange, step, false, now)
    }

    /// Applies the first step, and registers the exchange if it is active. With `keeps_route`, no
    /// header is removed until the request has a claim, because that could change its route.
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
        let mut entry = TrackedExchange::new(id, exchange, stream);
        entry.withheld = keeps_route.then(Vec::new);

        let refs = &mut WorkerRefs::new(&mut self.env, &mut self.services);
        entry.settle(step, now, refs);
        entry.ask_for_body(stream, now, refs);

        let action = entry.request_action();
        if entry.exchange.is_inert() && !entry.replied {
            return (action, None);
        }

        self.exchanges.insert(id, entry);
        self.services.speed_up_ticks();
        self.send_from_stream();
        (action, Some(id))
    }

    /// Passes an uncovered request, and removes the filter's own headers from it unless
    /// `keeps_route` is set. With `has_key`, its client may expect protection, so the access log
    /// says why it has none.
    fn bypass(
        &mut self,
        stream: StreamId,
        bypass: Bypass,
        has_key: bool,
        headers: Option<&HeaderBlock>,
        keeps_route: bool,
    ) -> (Action, Option<ExchangeId>) {
        if let Some(counter) = Counter::bypassed(bypass) {
            self.services.host.count(counter, 1);
        }

        let mut result = Ok(());
        if has_key {
            self.services.host.count(Counter::BypassedKeyIgnored, 1);
            let entry = LogEntry::without_key(LogOutcome::Bypassed(bypass), None);
            result = self.services.log(stream, &entry);
        }

        if !keeps_route {
            for name in REMOVED {
                // If the headers are unreadable, assume that all are present.
                if headers.is_none_or(|headers| headers.first(name).is_some()) {
                    let host = &mut self.services.host;
                    result = result.and(host.remove_header(stream, HeaderMap::Request, name));
                }
            }
        }

        self.services.count_if_failed(result);
        (Action::Continue, None)
    }
}

/// Returns a request header from `headers`, or from the host if they are unreadable. A missing
/// header is empty.
fn request_header<'a, H: Host>(
    host: &H,
    stream: StreamId,
    headers: Option<&'a HeaderBlock>,
    name: &str,
) -> Cow<'a, [u8]> {
    match headers {
        Some(headers) => Cow::Borrowed(headers.first(name).unwrap_or_default()),
        None => Cow::Owned(
            host.header(stream, HeaderMap::Request, name)
                .unwrap_or_default(),
        ),
    }
}

/// Reads the route's `filter_metadata["idempotency"]`.
fn route_override<H: Host>(host: &H, stream: StreamId) -> RouteOverride {
    const PATH: [&str; 4] = ["xds", "route_metadata", "filter_metadata", "idempotency"];
    if host.attribute(stream, &PATH) == Ok(None) {
        return RouteOverride::None;
    }

    let field = |name| {
        let [xds, route, filters, filter] = PATH;
        host.attribute(stream, &[xds, route, filters, filter, name])
            .ok()
            .flatten()
    };
    // kubectl reads the name `off` without quotes as a boolean, and sends "false".
    let off = field("off").or_else(|| field("false"));
    let rule = field("rule");

    // Envoy writes a boolean as one byte.
    let is_on = matches!(off.as_deref(), Some([0]));
    let is_off = matches!(off.as_deref(), Some([1]));
    match rule {
        Some(name) if is_on || off.is_none() => RouteOverride::Rule(name),
        None if is_on => RouteOverride::None,
        None if is_off => RouteOverride::Off,
        // Invalid metadata maps to an unknown rule, which refuses the request.
        Some(_) | None => RouteOverride::Rule(Vec::new()),
    }
}
