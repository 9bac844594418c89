//! `serve-store --check`: whether the store can lose records, before the chart first uses it.

use idempotency_check::{Code, Finding};
use idempotency_protect::Accepted;
use idempotency_protect::journal::TIMEOUT;
use idempotency_protect::store::{Uninspected, risks};
use idempotency_settings::{Client, Given, Settings, Store};

use super::Args;
use crate::exit::{Exit, Failure};
use crate::output::Output;

const WAIT_FOR_REPLICAS: &str = "set --min-replicas, or the chart's redis.minReplicas, to the number of \
    replicas (docs/deploy/redis.md#replicas)";
const HOW_TO_ACCEPT: &str = "Follow the advice above. If you are sure that a finding does no harm in your case, \
    pass --allow CODE, or add the code in brackets to the chart's allowWarnings";

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let store = Settings::resolve(&Given::from(&args.store), None, Client::Service)?.store;
    if matches!(store, Store::Unnamed) {
        return Err(Failure::usage("--check needs --store or --redis"));
    }

    let records = store.records(TIMEOUT).ok().flatten();
    let mut findings = match records.map(|records| risks(&records, true)) {
        Some(Ok(findings)) => findings,
        Some(Err(replica @ Uninspected::Replica(_))) => {
            return Err(idempotency_protect::Error::from(replica).into());
        }
        // A user may install the store together with the chart.
        Some(Err(Uninspected::Unreachable(_))) | None => {
            output.warn("the store can't be asked, so nothing was checked");
            return Ok(Exit::Ok);
        }
    };

    if matches!(store, Store::Redis(_)) {
        findings.retain(|finding| finding.code != Code::StoreReplica || args.min_replicas == 0);
        for finding in &mut findings {
            if finding.code == Code::StoreReplica {
                WAIT_FOR_REPLICAS.clone_into(&mut finding.advice);
            }
        }
    }

    let refused = Accepted::new(&args.allow, &[]).missing_for(findings);
    if refused.is_empty() {
        return Ok(Exit::Ok);
    }

    let mut lines: Vec<String> = refused.iter().map(Finding::describe).collect();
    lines.push(HOW_TO_ACCEPT.to_owned());
    Err(Failure::findings(lines.join("\n")))
}
