//! What the new file is rendered from.

use std::path::PathBuf;

use envoy_templates::defaults::RECORD_TTL;
use envoy_templates::starter::{Preamble, Starter};

use super::recipe::Rules;
use super::{Args, missing_scope};
use crate::exit::Failure;
use crate::rule_args::RuleArgs;

pub struct Draft {
    pub options: RuleArgs,
    pub preamble: Preamble,
    /// The file in which `run` has kept this upstream's records, and which becomes the store.
    pub earlier_file: Option<PathBuf>,
}

impl Draft {
    /// The YAML with the recipes' `rules`, or else with the rule for payments.
    pub fn render(
        &self,
        args: &Args,
        rules: &Rules,
        waits_for_service: bool,
    ) -> Result<String, Failure> {
        let preamble = self.preamble.clone();

        let yaml = if args.recipe.is_empty() {
            let scope = self.options.scope.as_ref().ok_or_else(missing_scope)?;
            let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);
            let starter = Starter {
                waits_for_service,
                ..self.options.starter(scope, preamble, record_ttl)
            };
            starter.to_string()
        } else {
            rules.render_yaml(&self.options, preamble)
        };
        Ok(args.acceptance.add_comments(yaml))
    }
}
