//! `idempotency list`: the records of a store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use idempotency::record::Reason;
use idempotency_records::clock;
use idempotency_records::record::{Found, State};
use idempotency_records::scan::{Completed, Outline, Selection, pasted};
use idempotency_records::seal::reveal_labels;
use idempotency_records::sorted::{Order, Sorted};
use idempotency_settings::parse_duration;
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::{Output, STRONG};
use crate::records::find::{self, HINT, Searched};
use crate::records::scan::{self, Scanned};
use crate::records::source::{self, Source};
use crate::records::{list_output, show};

/// List records, oldest first.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency list --state failed,abandoned --newest\n  \
    idempotency list eb19260d                   (a short ID from the access log)\n  \
    idempotency list --find ORD-42              (a label, a key, a caller or a request id)\n  \
    idempotency list --summary")]
pub struct Args {
    /// Show only this record. Pass the short ID from the access log, or the `record` or `instance`
    /// field of the filter's error response.
    #[arg(value_name = "SHORT_ID", conflicts_with = "find")]
    record_id: Option<String>,
    #[command(flatten)]
    find: find::Args,
    /// Show only records in these states, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    state: Vec<StateFilter>,
    /// Show only records that failed for one of these reasons, such as timeout. Separate the
    /// reasons with commas.
    #[arg(long, value_name = "REASON", value_delimiter = ',', value_parser = parse_reason)]
    reason: Vec<&'static str>,
    /// Show only records that this rule created.
    #[arg(long, value_name = "NAME")]
    rule: Option<String>,
    /// Show only records whose latest attempt began longer ago than this.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    older_than: Option<Duration>,
    /// Show only records whose latest attempt began within this time.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    newer_than: Option<Duration>,
    /// Show the oldest records first. This is the default.
    #[arg(long, conflicts_with = "newest")]
    oldest: bool,
    /// Show the newest records first.
    #[arg(long)]
    newest: bool,
    /// Show at most this many records.
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Count the records by state, reason and rule.
    #[arg(long, conflicts_with_all = ["limit", "newest", "oldest"])]
    summary: bool,
    /// Print one JSON object, with all records in its field `records`. With --json alone, the
    /// command prints one record per line.
    #[arg(long, conflicts_with = "summary")]
    object: bool,
    /// The value of `store.redis.key_prefix` [default: the value in --config, or else idem:].
    #[arg(long, value_name = "TEXT")]
    key_prefix: Option<String>,
    /// The configuration that specifies the store [default: idempotency.yaml, unless you pass
    /// --store or --redis].
    ///
    /// The command also uses it to find the key_prefix, and the encryption keys for encrypted
    /// labels.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    source: source::Args,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum StateFilter {
    /// The request failed, or its outcome is unknown.
    Failed,
    /// The request is running, or its lease has not expired yet. The lease is a time limit that the
    /// filter renews while the request runs.
    InFlight,
    /// The lease expired while the request was running, for example because Envoy crashed.
    Abandoned,
    Completed,
    /// Another version or another program wrote the record. Requests with its key are refused.
    Unreadable,
    /// A rule in shadow mode wrote the record. The filter never answers a retry from it.
    Shadow,
}

impl StateFilter {
    fn matches(self, state: &State) -> bool {
        self == match state {
            State::InFlight { .. } => Self::InFlight,
            State::Abandoned { .. } => Self::Abandoned,
            State::Completed => Self::Completed,
            State::Failed { .. } => Self::Failed,
            State::Unreadable { .. } => Self::Unreadable,
            State::Shadow { .. } => Self::Shadow,
        }
    }
}

fn parse_reason(word: &str) -> Result<&'static str, String> {
    let words = Reason::ALL.map(Reason::as_str);
    words
        .into_iter()
        .find(|known| *known == word)
        .ok_or_else(|| format!("expected one of {}", words.join(", ")))
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let source = args.load_source(output)?;
    let prefix = args.key_prefix.as_deref().unwrap_or(source.key_prefix());
    let record_id = args.parse_short_id(prefix)?;
    let selection = Selection {
        prefix,
        beginnings: &[&record_id],
        only_open: args.wants_only_open(),
    };
    if args.find.is_given() {
        return search(args, &source, selection, output);
    }

    let label_keys = source.label_keys();
    let listing = RefCell::new(Listing::new(args, output));
    let is_needed = |outline: &Outline<'_>| listing.borrow_mut().take_outline(outline);
    let completed = if selection.only_open {
        Completed::None
    } else if args.state.contains(&StateFilter::Unreadable) {
        // Only the whole record shows that it is damaged.
        Completed::All
    } else {
        Completed::Matching(&is_needed)
    };

    let mut denied = 0_usize;
    let is_early_match = |found: &Found| !args.summary && args.wants(found);
    let scanned = scan::read_or_scan(
        &source,
        selection,
        is_early_match,
        completed,
        |mut record| {
            let mut listing = listing.borrow_mut();
            denied += usize::from(record.is_denied());
            listing.unreadable += usize::from(matches!(record.state, State::Unreadable { .. }));
            if args.wants(&record) {
                reveal_labels(&mut record, &label_keys);
                listing.add(record)?;
            }
            Ok(())
        },
    )?;
    let mut listing = listing.into_inner();

    if denied > 0 {
        output.warn(&format!(
            "{denied} may be compact records, which the user needs the permission +getrange to read"
        ));
    }
    listing.print(&source, &scanned, None)?;
    if args.object {
        return Ok(Exit::Ok);
    }

    if listing.unreadable > 0 {
        output.warn(&format!(
            "{} unreadable: --state unreadable lists them",
            listing.unreadable
        ));
    }
    if scanned.moved > 0 {
        output.warn(&format!(
            "{} moved to another server meanwhile: run it again",
            scanned.moved
        ));
    }
    let is_default_prefix = args.key_prefix.is_none() && source.rules.is_none();
    if scanned.records == 0 && is_default_prefix {
        output.warn(&format!(
            "only records with the prefix {prefix} were searched. If your settings have another key_prefix, add \
             --config FILE or --key-prefix"
        ));
    }
    if listing.listed == 0
        && let Some(record_id) = &args.record_id
    {
        return Err(Failure::findings(format!(
            "no record's key begins with {record_id}: it expired, was released, or is in another {}. {HINT}",
            source.store.kind().noun()
        )));
    }
    Ok(Exit::Ok)
}

/// Lists the records that fit `--find`, and reports what could not be searched.
fn search(
    args: &Args,
    source: &Source,
    selection: Selection<'_>,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut listing = Listing::new(args, output);
    let searched = args.find.search(
        source,
        selection,
        |found| args.wants(found),
        |found| listing.add(found),
    )?;
    listing.unreadable = searched.unreadable;

    listing.print(source, &searched.scanned, Some(&searched))?;
    if args.object {
        return Ok(Exit::Ok);
    }

    searched.print_blind_spots();
    if listing.listed == 0 {
        searched.report_no_match(output)
    } else {
        Ok(Exit::Ok)
    }
}

/// The wanted records, or their summary.
struct Listing<'a> {
    args: &'a Args,
    output: &'a Output,
    began: Instant,
    records: Sorted,
    groups: Groups,
    listed: usize,
    unreadable: usize,
    /// How many records of the summary a restart of the service may have caused.
    cut_off: usize,
}

impl<'a> Listing<'a> {
    fn new(args: &'a Args, output: &'a Output) -> Self {
        let order = if args.newest {
            Order::NewestFirst
        } else {
            Order::OldestFirst
        };

        Self {
            args,
            output,
            began: clock::now(),
            records: Sorted::new(order, args.limit),
            groups: Groups::new(),
            listed: 0,
            unreadable: 0,
            cut_off: 0,
        }
    }

    /// Counts a completed record if its outline is all that takes. Returns whether the whole record
    /// is needed instead.
    fn take_outline(&mut self, outline: &Outline<'_>) -> bool {
        if !self.args.admits(&outline.state, outline.rule, outline.age) {
            return false;
        }

        if self.args.summary {
            self.add_to_group(&outline.state, outline.rule, outline.age);
        } else if !self
            .records
            .is_beyond_limit(&(outline.created_ms, outline.name.to_owned()))
        {
            return true;
        }
        self.listed += 1;
        false
    }

    fn add_to_group(&mut self, state: &State, rule: &str, age: Duration) {
        self.cut_off += usize::from(is_cut_off(state));
        let group = self
            .groups
            .entry((state.words(), rule.to_owned()))
            .or_default();
        group.count += 1;
        group.oldest = group.oldest.max(age);
    }

    /// Counts a record, and keeps it for the list or adds it to its group of the summary.
    fn add(&mut self, mut record: Found) -> Result<(), Failure> {
        self.listed += 1;
        if self.args.summary {
            self.add_to_group(&record.state, &record.rule, record.age);
            return Ok(());
        }

        let format = if self.args.object || self.output.json {
            list_output::json_line
        } else {
            // A scan can take minutes. Ages as of its start are in the order of the rows.
            let since_start = Duration::from_secs(self.began.elapsed().as_secs());
            record.age = record.age.saturating_sub(since_start);
            list_output::table_line
        };
        self.records.add(&record, format).map_err(|error| {
            Failure::usage(format!(
                "too many records to sort in memory, and a temporary file can't be written: \
                 {error}. Set TMPDIR to a writable folder with free space, or ask for fewer \
                 records with --limit, --state, --newer-than or --summary"
            ))
        })
    }

    /// Prints the records or their summary in the chosen format. Except with `--object`, the totals
    /// follow on standard error.
    fn print(
        &mut self,
        source: &Source,
        scanned: &Scanned,
        searched: Option<&Searched>,
    ) -> Result<(), Failure> {
        let printed = if self.args.summary {
            self.print_summary(searched);
            Ok(())
        } else if self.args.object {
            let object = json!({
                "records": [],
                "scanned": scanned.records,
                "unreadable": self.unreadable,
                "moved": scanned.moved,
                "limit_reached": self.left_out() > 0,
            });
            list_output::print_object(&mut self.records, &annotated(object, searched))
        } else if self.output.json {
            list_output::print_lines(&mut self.records, searched)
        } else {
            list_output::print_table(&mut self.records, source.store.kind().name(), self.output)
        };

        // A closed pipe (`| head`) is not an error.
        if let Err(error) = printed
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            return Err(Failure::usage(format!("the list is incomplete: {error}")));
        }

        if !self.args.object {
            self.print_totals(scanned);
        }
        if self.cut_off > 0 {
            self.output.print_error(&format!(
                "{} failed by a reset, a 502 or an intermediary, as at a restart of the \
                 service. To prevent that, see docs/operate/restart.md",
                self.cut_off
            ));
        }
        Ok(())
    }

    fn print_summary(&self, searched: Option<&Searched>) {
        if !self.output.json {
            return self.output.print(&summary(&self.groups));
        }

        for ((state, rule), Group { count, oldest }) in &self.groups {
            let oldest_ms = oldest.as_millis() as u64;
            let line =
                json!({ "state": state, "rule": rule, "count": count, "oldest_ms": oldest_ms });
            show::print_json_line(self.output, &annotated(line, searched));
        }
    }

    /// How many records are beyond `--limit`.
    fn left_out(&self) -> usize {
        self.listed
            .saturating_sub(self.args.limit.unwrap_or(usize::MAX))
    }

    /// Prints on standard error how many records were listed, and of how many.
    fn print_totals(&self, scanned: &Scanned) {
        let limited = match self.left_out() {
            0 => String::new(),
            left_out => format!(", {left_out} more left out by --limit"),
        };
        let open = if scanned.is_only_open {
            " that are not completed"
        } else {
            ""
        };
        eprintln!(
            "{} of {} records{open}{limited}",
            self.listed, scanned.records
        );
    }
}

/// Adds to an object where `--find` could not look.
fn annotated(json: Value, searched: Option<&Searched>) -> Value {
    match searched {
        Some(searched) => searched.with_blind_spots(json),
        None => json,
    }
}

/// Whether the request lost its connection to the service, here or at a proxy in between.
fn is_cut_off(state: &State) -> bool {
    matches!(
        state,
        State::Failed {
            reason: Reason::Reset | Reason::Status(502) | Reason::Intermediary
        }
    )
}

/// The summary, by state and rule.
type Groups = BTreeMap<(String, String), Group>;

#[derive(Default)]
struct Group {
    count: usize,
    /// The greatest age of a record.
    oldest: Duration,
}

impl Args {
    /// Finds the store and the rules. If the flags name both the store and the key prefix, and
    /// there is no `--find`, a configuration that can't be loaded is ignored.
    fn load_source(&self, output: &Output) -> Result<Source, Failure> {
        let mut wanted = source::ConfigChoice {
            path: self.config.as_deref(),
            filter: None,
            is_needed: false,
        };
        if self.key_prefix.is_none() || !self.source.store.is_named() || self.find.is_given() {
            return self.source.load_source(wanted, output);
        }

        // This command line is complete, so a configuration can only add the keys of sealed labels.
        let config = wanted.path.take();
        let rules = config.and_then(|path| self.source.resolve(Some(path), None).ok()?.rules);
        Ok(Source {
            rules,
            ..self.source.load_source(wanted, output)?
        })
    }

    /// Parses `SHORT_ID` into the beginnings of the wanted record IDs. Empty if none is given.
    fn parse_short_id(&self, prefix: &str) -> Result<String, Failure> {
        let Some(record_id) = &self.record_id else {
            return Ok(String::new());
        };

        let record_id = pasted(record_id);
        let whole = record_id.strip_prefix(prefix).unwrap_or(record_id);
        if whole.is_empty() || !whole.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Failure::usage(format!(
                "{record_id:?}: expected hexadecimal digits, such as eb19260d. {HINT}"
            )));
        }
        Ok(whole.to_ascii_lowercase())
    }

    /// Whether the scan may skip completed records, which lets it use an index of the open ones.
    fn wants_only_open(&self) -> bool {
        if !self.reason.is_empty() {
            return true;
        }
        if self.state.is_empty() {
            return self.find.is_given();
        }
        self.state.iter().all(|state| {
            matches!(
                state,
                StateFilter::Failed | StateFilter::InFlight | StateFilter::Abandoned
            )
        })
    }

    fn wants(&self, found: &Found) -> bool {
        self.admits(&found.state, &found.rule, found.age)
    }

    fn admits(&self, state: &State, rule: &str, age: Duration) -> bool {
        let reason = if let State::Failed { reason } = state {
            reason.as_str()
        } else {
            ""
        };
        let has_state =
            self.state.is_empty() || self.state.iter().any(|filter| filter.matches(state));
        let has_reason = self.reason.is_empty() || self.reason.contains(&reason);
        let has_rule = self.rule.as_ref().is_none_or(|wanted| wanted == rule);
        let is_old_enough = self.older_than.is_none_or(|min_age| age >= min_age);
        let is_new_enough = self.newer_than.is_none_or(|max_age| age <= max_age);

        has_state && has_reason && has_rule && is_old_enough && is_new_enough
    }
}

/// Formats the table of `--summary`.
fn summary(groups: &Groups) -> String {
    let width = groups
        .keys()
        .map(|(state, _)| state.len())
        .max()
        .unwrap_or_default()
        .max(5);
    let mut out = format!(
        "{STRONG}{:>8}  {:>8}  {:<width$}  RULE{STRONG:#}\n",
        "RECORDS", "OLDEST", "STATE"
    );

    for ((state, rule), Group { count, oldest }) in groups {
        let rule = if rule.is_empty() { "-" } else { rule };
        let _ = writeln!(
            out,
            "{count:>8}  {:>8}  {state:<width$}  {rule}",
            show::coarse(*oldest)
        );
    }
    out
}
