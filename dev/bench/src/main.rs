//! `make bench`: measures the filter's overhead. The subjects of a section alternate over several
//! rounds, and results are ratios of medians within one run. The service's execution count
//! validates each run.
//!
//! | file | owns |
//! |---|---|
//! | `envoy` | Envoy and the variants |
//! | `upstream` | the service behind it, which answers at once |
//! | `peer` | other implementations, and how they start |
//! | `load` | load generation and validation |
//! | `records` | fills Redis, and checks that a response is stored |
//! | `turns` | rounds and medians |
//! | `section` | the sections, one file each |
//! | `plot` | line charts as SVG |
//! | `report` | the JSON |
#![allow(
    clippy::disallowed_names,
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::expect_used,
    reason = "a benchmark runs in real time, and builds JSON by its members"
)]

mod envoy;
mod load;
mod peer;
mod plot;
mod records;
mod report;
mod section;
mod turns;
mod upstream;

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use testkit::files::project;
use turns::Effort;

type Error = Box<dyn StdError + Send + Sync>;
type Fallible<T> = Result<T, Error>;

/// The clients share one thread, so that they leave a core to Envoy.
static RUNTIME: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime")
});

/// Blocks on a future.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    RUNTIME.block_on(future)
}

/// The settings that all sections share.
pub struct Bench {
    pub upstream: SocketAddr,
    /// How long and how often each subject is measured.
    pub effort: Effort,
    /// Whether to run the full matrix instead of a short subset.
    pub full: bool,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Fallible<()> {
    let full = text("FULL").is_some_and(|text| text != "0");
    let effort = Effort {
        rounds: number("ROUNDS", 5)?,
        time: Duration::from_secs(number("SECONDS_EACH", if full { 2 } else { 1 })?.into()),
    };
    let names = text("SECTIONS");
    let names: Vec<&str> = match &names {
        Some(names) => names.split(',').map(str::trim).collect(),
        None => section::ALL.iter().map(|(name, _)| *name).collect(),
    };

    // Thousands of connections need more than the usual 1,024 files. Envoy and Redis inherit the
    // limit.
    let files = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: files.maximum,
            ..files
        },
    )?;

    let bench = Bench {
        upstream: upstream::start()?,
        effort,
        full,
    };
    for name in names {
        let known = section::ALL
            .iter()
            .chain(section::ON_REQUEST)
            .find(|(candidate, _)| *candidate == name);
        let (_, measure) = known.ok_or_else(|| format!("SECTIONS: no section {name}"))?;

        println!("\n=== {name}");
        let start = Instant::now();
        let result = measure(&bench).map_err(|error| format!("{name}: {error}"))?;

        // A check saves no results, or the baseline would drift upwards.
        if std::env::var_os("CHECK").is_some()
            || text("SUBJECTS").or(text("OTHER_COMMAND")).is_some()
        {
            continue;
        }
        let written = report::write(&bench, name, result)?;
        println!("\n{} ({} s)", written.display(), start.elapsed().as_secs());
    }
    Ok(())
}

/// An environment variable that is set and not empty.
fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// The build of the CLI to measure.
fn new_command() -> PathBuf {
    text("NEW_COMMAND").map_or_else(|| project("dist/idempotency"), PathBuf::from)
}

/// The number in an environment variable, or `default`.
fn number(name: &str, default: u32) -> Fallible<u32> {
    match text(name) {
        Some(text) => text
            .parse()
            .map_err(|_| format!("{name}={text}: not a number").into()),
        None => Ok(default),
    }
}
