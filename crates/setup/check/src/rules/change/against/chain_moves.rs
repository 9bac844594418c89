//! Warns where other conditions of a listener's filter chains may move clients to a chain that
//! doesn't find their records.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use envoy_yaml::{Filter, Manifest, NodeAtPath, Span};
use serde_json::Value;

use super::{Chains, Instance, Pair, report_changes};
use crate::codes::Code;
use crate::report::{Finding, Report, Severity};

/// How many pairs of chains are compared. Their number grows with the square of the chains.
const MAX_TRIALS: usize = 200;
const ADVICE: &str = "use filter_chain_match to keep each client on its old filter chain, or give \
    both chains the same filters. If no client moves, pass this finding's code to --allow once";

/// The group and the path of a listener.
type ListenerId<'a> = (usize, &'a str);

/// The filter chain that has a filter.
pub struct ChainPlace<'a> {
    id: ListenerId<'a>,
    listener: &'a NodeAtPath,
    chains: Rc<Chains>,
    index: usize,
}

impl<'a> ChainPlace<'a> {
    /// `listeners` keeps the chains of each listener for its next filter.
    pub fn new(
        group: usize,
        manifest: &'a Manifest,
        filter: &Filter,
        listeners: &mut BTreeMap<ListenerId<'a>, Rc<Chains>>,
    ) -> Option<Self> {
        let chain = manifest.chains.get(filter.chain?.0)?;
        let listener = chain.listener.as_deref()?;
        let id = (group, listener.path.as_str());
        let chains = listeners
            .entry(id)
            .or_insert_with(|| Rc::new(Chains::new(&listener.node)));

        Some(Self {
            id,
            listener,
            index: chains.index_at(chain.path.strip_prefix(&listener.path)?)?,
            chains: Rc::clone(chains),
        })
    }

    pub fn condition(&self) -> Option<&Value> {
        self.chains.condition(self.index)
    }
}

/// Warns once for each old filter whose clients may lose their records in another chain. Returns
/// the pairs of filters that it has warned of.
pub(super) fn report(
    old: &[Instance<'_>],
    new: &[Instance<'_>],
    pairs: &BTreeSet<Pair>,
    reports: &mut [Report],
) -> BTreeSet<Pair> {
    let mut successors = BTreeMap::new();
    for pair in pairs {
        if let Some(before) = old
            .get(pair.old)
            .and_then(|instance| instance.chain.as_ref())
            && let Some(after) = new
                .get(pair.new)
                .and_then(|instance| instance.chain.as_ref())
        {
            successors.entry(before.id).or_insert(after);
        }
    }

    let mut by_chain: BTreeMap<_, Vec<(usize, &Instance<'_>)>> = BTreeMap::new();
    for (index, instance) in new.iter().enumerate() {
        if let Some(place) = &instance.chain {
            let filters = by_chain.entry((place.id, place.index)).or_default();
            filters.push((index, instance));
        }
    }

    let mut moves = BTreeSet::new();
    let mut trials_left = MAX_TRIALS;
    for (index, instance) in old.iter().enumerate() {
        if let Some(from) = &instance.chain
            && let Some(to) = successors.get(&from.id)
            && let Some(report) = reports.get_mut(to.id.0)
            && let Some(config) = &instance.config
            && config.enforced_rules().next().is_some()
        {
            for chain in from.chains.destinations(from.index, &to.chains) {
                let filters = by_chain.get(&(to.id, chain)).into_iter().flatten();
                let partner = filters.min_by_key(|(_, other)| other.name() != instance.name());
                let pair = partner.map(|&(new, _)| Pair { old: index, new });
                if pair.is_some_and(|pair| pairs.contains(&pair)) {
                    continue;
                }

                let partner = partner.map(|&(_, partner)| partner);
                if let Some((code, harm)) = harm(instance, partner, &mut trials_left) {
                    let at = (to.listener.path.as_str(), to.listener.node.span());
                    let message = format!(
                        "clients may move from the listener's old filter chain {} to its new chain \
                         {chain}. For those clients, {harm}",
                        from.index
                    );
                    report.push(possible_harm(code, at, message));
                    moves.extend(pair);
                    break;
                }
            }
        }
    }

    moves
}

/// The files don't show whether any client moves.
fn possible_harm(code: Code, at: (&str, Span), message: String) -> Finding {
    let mut finding = Finding::new(Severity::Warning, code, at, message, ADVICE.to_owned());

    if [Code::ChangedScope, Code::ChangedKey, Code::UncertainChange].contains(&code) {
        finding.mark_as_uncertain();
    }
    finding
}

/// The worst that happens to a client that moves from one filter to another, or to none.
fn harm(
    old: &Instance<'_>,
    new: Option<&Instance<'_>>,
    trials_left: &mut usize,
) -> Option<(Code, String)> {
    let Some(new) = new else {
        let harm = "the idempotency filter doesn't run, so retries of earlier requests run again";
        return Some((Code::ChangedCoverage, harm.to_owned()));
    };
    let Some(left) = trials_left.checked_sub(1) else {
        let harm = "nothing is compared, since too many chains have changed";
        return Some((Code::NotCompared, harm.to_owned()));
    };
    *trials_left = left;

    let mut trial = Report::default();
    report_changes(old, new, None, &mut trial);

    let findings = trial.findings.into_iter();
    let worst = findings.min_by_key(|finding| finding.severity != Severity::Error)?;
    Some((worst.code, worst.message))
}
