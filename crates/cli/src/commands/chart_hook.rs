//! `idempotency chart-hook`: the Jobs around an install, an upgrade and a rollback of the chart.
//!
//! Only the chart of the same version calls it, so it is hidden, and its messages name that chart's
//! values.

use std::io::ErrorKind;
use std::net::ToSocketAddrs as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency_protect::commands::release::{Release, Revision};

use crate::exit::{Exit, Failure};
use crate::output::Output;

const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// Judge a revision of the Helm chart, or wait for its store. Internal to the chart.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    step: Step,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// Fail if the revision would let retries run again.
    Compare(Compare),
    /// Wait until a pod of the store service is ready.
    WaitForStore {
        /// A name that resolves only to such pods.
        host: String,
        /// How long to wait before giving up.
        #[arg(long, value_parser = idempotency_settings::parse_duration_or_zero)]
        timeout: Duration,
    },
}

#[derive(Debug, clap::Args)]
struct Compare {
    /// The folder with next.json, and with live.json, enforced.json and replaced.json if they exist.
    folder: PathBuf,
    /// The release's name.
    #[arg(long)]
    release: String,
    /// The release's namespace.
    #[arg(long)]
    namespace: String,
    /// The value `allowChange`.
    #[arg(long)]
    allow: Option<String>,
    /// The resourceVersion of the live revision's ConfigMap.
    #[arg(long)]
    since: Option<String>,
    /// The revision is the target of a rollback.
    #[arg(long)]
    rollback: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    match &args.step {
        Step::Compare(args) => compare(args, output),
        Step::WaitForStore { host, timeout } => wait_for_store(host, *timeout),
    }
}

fn compare(args: &Compare, output: &Output) -> Result<Exit, Failure> {
    let read = |name: &str| read_revision(&args.folder.join(name));
    let next = read("next.json")?.ok_or_else(|| Failure::usage("next.json is missing"))?;
    let release = Release {
        live: read("live.json")?,
        enforced: read("enforced.json")?,
        replaced: read("replaced.json")?,
    };
    if args.rollback && release.is_undone_by(&next) {
        return Ok(Exit::Ok);
    }

    let judgement = release.judge(&next, args.since.as_deref())?;
    output.warn_of(
        judgement
            .verdict
            .warnings
            .iter()
            .map(|warning| warning.describe()),
    );
    if !judgement.verdict.is_refused() || args.allow.as_ref() == Some(&judgement.acceptance) {
        return Ok(Exit::Ok);
    }

    let advice = if args.rollback {
        advise_on_rollback(args, next.number, release.live.map(|live| live.number))
    } else {
        format!(
            "Undo the change, or make it safe (docs/operate/upgrade.md#changes-that-affect-retries). To accept this one \
             change, add the line `allowChange: {}` to the values.",
            judgement.acceptance
        )
    };
    Err(Failure::findings(format!(
        "nothing was changed, because this revision may be unsafe for retries of earlier requests:\n{}\n{advice}",
        judgement.verdict.describe_refusals()
    )))
}

/// Helm prints the log as one escaped line, so backticks show where a command ends.
fn advise_on_rollback(args: &Compare, target: u32, live: Option<u32>) -> String {
    // With a limit, the first rollback could delete the target of the second from Helm's history.
    let roll_back = |number| {
        format!(
            "helm rollback {} {number} -n {} --no-hooks --history-max 0",
            args.release, args.namespace
        )
    };
    let accept = roll_back(target);
    let Some(live) = live else {
        return format!("To roll back anyway, run `{accept}`.");
    };
    let keep = roll_back(live);

    // Helm takes the refused rollback for the cluster's state. It would leave whatever the target
    // lacks, such as the backstop, which then refuses every payment.
    format!(
        "To keep the present settings, run `{keep}`. Until then, this rollback blocks upgrades.\n\
         To roll back anyway, run all of `{keep} && {accept}`. The last command alone can leave payments with 503.\n\
         If Helm no longer has revision {live}, put in the one that `helm history` shows as deployed."
    )
}

/// `None` if the `ConfigMap` doesn't exist.
fn read_revision(path: &Path) -> Result<Option<Revision>, Failure> {
    let invalid =
        |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));

    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| invalid(&error)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(&error)),
    }
}

fn wait_for_store(host: &str, timeout: Duration) -> Result<Exit, Failure> {
    let mut waited = Duration::ZERO;

    while (host, 0).to_socket_addrs().is_err() {
        if waited >= timeout {
            return Err(Failure::findings(
                "no pod of the store service has become ready. Its log says why it can't use PostgreSQL".to_owned(),
            ));
        }
        std::thread::sleep(LOOKUP_PAUSE);
        waited += LOOKUP_PAUSE;
    }
    Ok(Exit::Ok)
}
