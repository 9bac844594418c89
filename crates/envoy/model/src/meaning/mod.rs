//! Decides whether a detached request is treated as an inline one would be.
//!
//! A detached request makes a hop: it passes the filters in front in the listener for clients,
//! and meets the later filters, its route and its cluster in the execution listener. There it has
//! its headers and its body, but not its client's connection. So each setting is one of these:
//!
//! - kept: [`table`] has it, and the listener that evaluates it has all that it needs;
//! - lost: the table has it, and that listener lacks something;
//! - unknown: the table doesn't have it.
//!
//! A [`Hop`] lists the lost and the unknown ones as [`Difference`]s. `envoy-snippet --into` lets a
//! route with any difference run inline, and `validate` reports them.

mod access_log;
mod choice;
mod detours;
mod difference;
mod effects;
mod filters;
mod gap;
mod header_copy;
mod header_origin;
mod header_setter;
mod jwt_rules;
mod lua_writes;
mod rate_limit;
mod reader;
pub mod remedy;
mod request_changes;
mod routes;
pub mod table;
pub mod texts;
mod token_demand;

use envoy_yaml::Manifest;

pub use self::detours::Detours;
pub use self::difference::{Difference, Verdict};
pub use self::effects::{Area, Change, Effects};
pub use self::gap::Gap;
pub use self::header_origin::{HeaderOrigin, PrecedingFilters};
pub use self::rate_limit::is_movable_limit;
use self::reader::{Reader, Side};
pub use self::routes::RouteChecker;
use self::table::{ApiMessage, Source};
pub use self::token_demand::TokenDemand;
use crate::envoy::{ConnectionManager, HttpFilter, Listener};

/// How the execution listener finds a request's route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// Headers name the route and the cluster that the listener for clients has chosen.
    Pinned { has_client_address: bool },
    /// It has the same table, and chooses again.
    Repeated,
}

impl Routing {
    /// The routing of a pinned execution listener behind this manager for clients.
    pub fn pinned_behind(main: ConnectionManager<'_>) -> Self {
        Self::Pinned {
            has_client_address: main.listener().is_some_and(Listener::has_ip_clients),
        }
    }
}

/// The two listeners of a detached request.
pub struct Hop<'m> {
    pub manifest: &'m Manifest,
    /// The listener for clients, if the files have it.
    pub main: Option<ConnectionManager<'m>>,
    /// The execution listener, or the manager from which it will be copied.
    pub execution: ConnectionManager<'m>,
    pub filters_in_front: Vec<HttpFilter<'m>>,
    pub filters_behind: Vec<HttpFilter<'m>>,
    pub routing: Routing,
}

impl Hop<'_> {
    /// Lists the differences that affect every route.
    pub fn listener_differences(&self) -> Vec<Difference> {
        let mut found = self.filter_differences();
        found.extend(self.changed_target_differences());

        if let Some(main) = self.main.filter(|main| !main.is_bare_list()) {
            let mut reader = Reader::new(self, Side::InFront, main.path());
            read_connection_filters(main, &mut reader);
            reader.fields(ApiMessage::Manager, main.node());
            if let Some(provider) = main.node().at(&["tracing", "provider"]) {
                reader.extension(ApiMessage::Tracer, provider);
            }
            found.extend(reader.found);
        }

        if let Some(replies) = self.execution.node().get("local_reply_config") {
            let mut reader = Reader::new(self, Side::Behind, self.execution.path());
            reader.search(replies);
            found.extend(reader.found);
        }

        found
    }

    /// Whether a setting that is evaluated on this side can use the source.
    fn has(&self, side: Side, source: Source) -> bool {
        if side == Side::InFront {
            return source != Source::Router;
        }

        match source {
            Source::Router => true,
            Source::ClientAddress => matches!(
                self.routing,
                Routing::Pinned {
                    has_client_address: true
                }
            ),
            Source::Connection | Source::EarlierState => false,
        }
    }
}

/// Reads the filters that a client's connection passes before the connection manager.
fn read_connection_filters(main: ConnectionManager<'_>, reader: &mut Reader<'_>) {
    let Some(listener) = main.listener() else {
        return;
    };

    for filter in listener.listener_filters() {
        reader.extension(ApiMessage::ListenerFilter, filter);
    }
    for filter in listener.network_filters_before(main.node()) {
        reader.extension(ApiMessage::NetworkFilter, filter);
    }
}
