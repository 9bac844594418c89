//! Makes the execution listeners, through which the filter sends detached requests to the service.
//! Connection managers share one only if their `Copies` are equal.

use envoy_config::blocks::{self, Execution, LogFormat};
use envoy_config::snippet::Entries;
use idempotency_manifest::edit::{Document, EditError, Part};

use crate::chain::FILTERS;
use crate::diagnostic::Error;
use crate::routes::{Routes, TABLE};
use crate::{Inserted, guard};

/// The settings of a manager that act on the way to the service, or on what comes back from there.
const COPIED_SETTINGS: [&str; 6] = [
    "scheme_header_transformation",
    "server_header_transformation",
    "local_reply_config",
    TABLE,
    "rds",
    "scoped_routes",
];

#[derive(Default)]
pub struct Executions(Vec<ExecutionListener>);

struct ExecutionListener {
    template: Execution,
    copies: Copies,
}

/// What the bootstrap needs for the executions.
#[derive(Default)]
pub struct ExecutionParts {
    pub listeners: Vec<Part>,
    pub clusters: Vec<Part>,
}

/// The settings and the filters that an execution listener copies from a connection manager.
#[derive(PartialEq)]
struct Copies {
    settings: Vec<(&'static str, Part)>,
    /// The last one is the router.
    filters: Vec<Part>,
}

impl Executions {
    /// Finds or creates the execution listener for a manager, and returns the name of its cluster;
    /// `None` if no rule needs one. The manager must still be unchanged, and will get the filter at
    /// `position`.
    pub fn find_or_add_listener(
        &mut self,
        manager: &mut Part,
        position: usize,
        routes: &Routes,
        filter: Entries<'_>,
        result: &mut Inserted,
    ) -> Result<Option<String>, Error> {
        let Some(mut template) = filter.execution(blocks::Routes::Copied, self.0.len() + 1) else {
            return Ok(None);
        };

        let copies = Copies::from_manager(manager, position, routes, result)?;
        if let Some(shared) = self.0.iter().find(|listener| listener.copies == copies) {
            return Ok(Some(shared.template.cluster_name.clone()));
        }

        // A line for each execution would not fit the user's own access log.
        template.log_format = LogFormat::Off;

        let cluster = template.cluster_name.clone();
        self.0.push(ExecutionListener { template, copies });
        Ok(Some(cluster))
    }

    /// Renders each execution listener and the cluster that leads to it.
    pub fn into_parts(self) -> Result<ExecutionParts, EditError> {
        let mut parts = ExecutionParts::default();

        for ExecutionListener { template, copies } in self.0 {
            parts.listeners.push(render_listener(&template, copies)?);
            parts
                .clusters
                .push(Part::parse(&template.cluster().to_string())?);
        }

        Ok(parts)
    }
}

impl Copies {
    /// Copies what an execution listener needs from a manager: the `COPIED_SETTINGS`, with the
    /// routes adapted, and the filters from `position` on.
    fn from_manager(
        manager: &mut Part,
        position: usize,
        routes: &Routes,
        result: &mut Inserted,
    ) -> Result<Self, Error> {
        let mut settings = Vec::new();
        for name in COPIED_SETTINGS {
            let Some(setting) = manager.get(name) else {
                continue;
            };

            let mut copy = setting.copy();
            if name == TABLE {
                routes.adapt_to_execution(&mut copy, result)?;
            }
            settings.push((name, copy));
        }

        let filters = manager
            .list_mut(FILTERS)
            .into_iter()
            .skip(position)
            .map(|filter| filter.copy())
            .collect();

        Ok(Self { settings, filters })
    }
}

/// Renders the listener's template, and puts the copies into its connection manager.
fn render_listener(template: &Execution, mut copies: Copies) -> Result<Part, EditError> {
    let mut document = Document::parse(template.to_string().trim_end())?;
    let manager = document
        .root
        .find_mut("filter_chains[0].filters[0].typed_config")
        .ok_or(EditError::Unfit(1))?;

    if let Some(mut router) = copies.filters.pop() {
        guard::add_to_router(&mut router)?;

        // An equal router of the template stays, because it has comments.
        if let Some(template_router) = manager.list_mut(FILTERS).pop()
            && *template_router != router
        {
            template_router.replace(router);
        }
    }

    // The copied filters go behind the template's first filter.
    for (index, filter) in (1..).zip(copies.filters) {
        manager.insert(FILTERS, index, filter);
    }
    for (name, value) in copies.settings {
        manager.set(name, value);
    }

    document.into_part()
}
