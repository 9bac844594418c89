//! Makes the execution listeners. Managers share one only if their routes and their later filters are the same.

use envoy_config::blocks::{self, Execution, LogFormat};
use envoy_config::snippet::Entries;
use idempotency_manifest::edit::{Document, EditError, Part};

use crate::chain::FILTERS;
use crate::diagnostic::Error;
use crate::routes::{Routes, TABLE};
use crate::{Inserted, guard};

/// The settings of a manager that act on the way to the service, or on what comes back from there.
const COPIED: [&str; 6] = [
    "scheme_header_transformation",
    "server_header_transformation",
    "local_reply_config",
    TABLE,
    "rds",
    "scoped_routes",
];

#[derive(Default)]
pub struct Executions(Vec<(Execution, Copies)>);

/// What an execution listener has from a manager.
#[derive(PartialEq)]
struct Copies {
    settings: Vec<(&'static str, Part)>,
    /// The last one is the router.
    filters: Vec<Part>,
}

impl Executions {
    /// Returns the cluster for a manager that is still unchanged, if a rule needs one. The filter will be at `place`.
    pub fn serve(
        &mut self,
        manager: &mut Part,
        place: usize,
        routes: &Routes,
        filter: Entries<'_>,
        result: &mut Inserted,
    ) -> Result<Option<String>, Error> {
        let Some(execution) = filter.execution(blocks::Routes::Copied, self.0.len() + 1) else {
            return Ok(None);
        };
        let mut settings: Vec<_> = COPIED
            .iter()
            .filter_map(|name| Some((*name, manager.get(name)?.copy())))
            .collect();
        for (_, table) in settings.iter_mut().filter(|(name, _)| *name == TABLE) {
            routes.adapt_to_execution(table, result)?;
        }
        let filters = manager
            .list_mut(FILTERS)
            .into_iter()
            .skip(place)
            .map(|filter| filter.copy())
            .collect();
        let copies = Copies { settings, filters };
        if let Some((known, _)) = self.0.iter().find(|(_, known)| *known == copies) {
            return Ok(Some(known.cluster_name.clone()));
        }
        let cluster = execution.cluster_name.clone();
        // A line for each execution would not fit the user's own access log.
        self.0.push((
            Execution {
                log_format: LogFormat::Off,
                ..execution
            },
            copies,
        ));
        Ok(Some(cluster))
    }

    /// Each listener with its cluster.
    pub fn into_parts(self) -> Result<Vec<(Part, Part)>, EditError> {
        let parts = |(execution, copies): (Execution, Copies)| {
            Ok((
                listener(&execution, copies)?,
                Part::parse(&execution.cluster().to_string())?,
            ))
        };
        self.0.into_iter().map(parts).collect()
    }
}

fn listener(
    execution: &Execution,
    Copies {
        settings,
        mut filters,
    }: Copies,
) -> Result<Part, EditError> {
    let mut document = Document::parse(execution.to_string().trim_end())?;
    let manager = document
        .root
        .find_mut("filter_chains[0].filters[0].typed_config")
        .ok_or(EditError::Unfit(1))?;

    if let Some(mut router) = filters.pop() {
        guard::add_to_router(&mut router)?;

        // An equal router of the template stays, because it has comments.
        if let Some(own) = manager
            .list_mut(FILTERS)
            .pop()
            .filter(|own| **own != router)
        {
            own.replace(router);
        }
    }

    (1..)
        .zip(filters)
        .for_each(|(index, filter)| manager.insert(FILTERS, index, filter));
    settings
        .into_iter()
        .for_each(|(name, value)| manager.set(name, value));
    document.into_part()
}
