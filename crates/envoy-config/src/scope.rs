//! Reads a rule's scope.

use idempotency::config::{Rule, Scope, ScopePart};

/// The parts of the rule's scope. A shared scope has none.
pub fn scope_parts(rule: &Rule) -> &[ScopePart] {
    match &rule.scope {
        Scope::Shared => &[],
        Scope::Parts(parts) => parts,
    }
}
