//! Traces the headers of scopes and keys to their sources, and reports those that the files show to
//! get another value.
//!
//! If `jwt_authn` puts the claim `sub` into `x-user`, and a mutation then sets `x-account` to
//! `eu-%REQ(x-user)%`, the source of `x-account` is the text `eu-` and the claim `sub`.

use std::collections::{BTreeMap, BTreeSet};

use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_model::meaning::Change;
use envoy_yaml::has_variable;
use idempotency::config::{Config, Rule};
use serde_json::{Value, json};

use super::dependencies::{Input, parts_of_key, parts_of_scope};
use super::filter_steps::has_only_request_mutations;
use super::front::{Front, FrontFilter};
use super::mutations::{FormatPiece, format_pieces, written_header};
use super::route_settings::RouteSettings;
use super::settings::{items, may_be_on, text};
use super::steps::{early_mutations, listed_mutations};
use super::tokens::{Caller, Reader};
use crate::report::{Finding, Report, Severity};
use crate::rules::change::{describe_life, downtime_advice, record_life};

/// How many headers the trace of one header may read. Formats can double that with each mutation.
const MAX_READS: usize = 100;
/// Begins the command of a format that reads a verified claim.
const CLAIM_COMMAND: &str = "DYNAMIC_METADATA(envoy.filters.http.jwt_authn:";

/// A piece of a header's value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Piece {
    Text(String),
    Claim(String),
    /// The value with which this header arrives.
    Sent(String),
    /// A value that the files don't show. Two are the same only if the same settings make them.
    Unseen(String),
}

/// Something that may write headers.
enum Writer<'f> {
    Mutation(Value),
    Filter(&'f FrontFilter<'f>),
    /// An early mutation of an unknown kind, with its settings.
    Unknown(Value),
}

/// Follows one header of the requests of one caller, or of any.
struct Trace<'f> {
    caller: Option<Caller<'f>>,
    reads_left: usize,
}

/// Reports each header of a scope or a key that gets another source. Returns the inputs of those.
pub fn compare(old: &Front<'_>, new: &Front<'_>, report: &mut Report) -> BTreeSet<Input> {
    let before = writers(old);
    let after = writers(new);
    let rule_count = old.config.enforced_rules().count();

    // A header that no new rule reads is the business of the rules' own comparison.
    let still_read = readers(new.position.config);
    let mut changed = BTreeSet::new();

    for (read, rules) in readers(old.config) {
        if !still_read.contains_key(&read) {
            continue;
        }

        let (input, header) = &read;
        for rule in &rules {
            let reader = Reader {
                rule: &rule.name,
                is_like_all: rules.len() == rule_count,
            };
            let change = callers([old, new], reader).into_iter().find_map(|caller| {
                let earlier = Trace::source_of(header, &before, caller)?;
                let later = Trace::source_of(header, &after, caller)?;
                is_other_value(header, &earlier, &later).then(|| describe(header, &earlier, &later))
            });

            if let Some(change) = change {
                report.push(finding(new, *input, rule, &change));
                changed.insert(*input);
                break;
            }
        }
    }

    changed
}

/// Whether one of the headers in the rule's scope is made from this claim.
pub fn scope_has_header_from_claim(
    front: &Front<'_>,
    rule: &Rule,
    reader: Reader<'_>,
    claim: &str,
) -> bool {
    let writers = writers(front);
    let wanted = Piece::Claim(claim.to_owned());

    for part in parts_of_scope(rule) {
        for caller in callers([front, front], reader) {
            let source = Trace::source_of(&part.to_ascii_lowercase(), &writers, caller);
            if source.is_some_and(|pieces| pieces.contains(&wanted)) {
                return true;
            }
        }
    }

    false
}

/// The headers of scopes and keys, each with its readers. The one whose records live longest is
/// first.
fn readers(config: &Config) -> BTreeMap<(Input, String), Vec<&Rule>> {
    let mut rules: Vec<&Rule> = config.enforced_rules().collect();
    rules.sort_by_key(|rule| record_life(rule).0);

    let mut readers: BTreeMap<_, Vec<&Rule>> = BTreeMap::new();
    for rule in rules.into_iter().rev() {
        for (input, parts) in [
            (Input::Scope, parts_of_scope(rule)),
            (Input::Key, parts_of_key(rule)),
        ] {
            let headers = parts.iter().filter(|part| !part.starts_with(':'));
            let headers: BTreeSet<String> = headers.map(|name| name.to_ascii_lowercase()).collect();
            for header in headers {
                readers.entry((input, header)).or_default().push(rule);
            }
        }
    }
    readers
}

/// The reader's callers with a token, and then `None` for any caller.
fn callers<'f>(fronts: [&'f Front<'f>; 2], reader: Reader<'f>) -> Vec<Option<Caller<'f>>> {
    let mut callers = Vec::new();

    for filter in fronts.into_iter().flat_map(|front| &front.filters) {
        if let Some(verifier) = &filter.verifier {
            callers.extend(verifier.callers(reader).into_iter().map(Some));
        }
    }

    callers.push(None);
    callers
}

/// Lists the writers in the order in which a request passes them.
fn writers<'f>(front: &'f Front<'f>) -> Vec<Writer<'f>> {
    let mut writers = Vec::new();

    for extension in early_mutations(front.position).map(with_proto_names) {
        match listed_mutations(&extension) {
            Some(mutations) => writers.extend(mutations.iter().cloned().map(Writer::Mutation)),
            None => writers.push(Writer::Unknown(extension)),
        }
    }

    for filter in &front.filters {
        match applied_mutations(filter) {
            Some(mutations) => writers.extend(mutations.into_iter().cloned().map(Writer::Mutation)),
            None => writers.push(Writer::Filter(filter)),
        }
    }

    writers
}

/// The mutations of a `header_mutation`, if each covered request gets the same ones.
fn applied_mutations<'f>(filter: &'f FrontFilter<'_>) -> Option<Vec<&'f Value>> {
    let mut mutations = Vec::from_iter(items(
        &filter.entry,
        "/typed_config/mutations/request_mutations",
    ));
    if has_only_request_mutations(filter) && !may_be_on(&filter.entry, "/disabled") {
        return Some(mutations);
    }

    if let RouteSettings::Alike(settings) = &filter.route_settings
        && let [setting] = settings.as_slice()
        && filter.is_plain("header_mutation")
        && setting.get("mutations").is_some()
    {
        mutations.extend(items(setting, "/mutations/request_mutations"));
        return Some(mutations);
    }

    None
}

impl<'f> Trace<'f> {
    /// The source of a header behind all writers. `None` if it is too involved.
    fn source_of(
        header: &str,
        writers: &[Writer<'_>],
        caller: Option<Caller<'f>>,
    ) -> Option<Vec<Piece>> {
        let mut trace = Self {
            caller,
            reads_left: MAX_READS,
        };

        trace.read(header, writers)
    }

    fn read(&mut self, header: &str, mut writers: &[Writer<'_>]) -> Option<Vec<Piece>> {
        self.reads_left = self.reads_left.checked_sub(1)?;

        while let Some((last, earlier)) = writers.split_last() {
            match last {
                Writer::Mutation(mutation) if may_write(mutation, header) => {
                    return match replacing_format(mutation, header, earlier) {
                        Some(format) => self.expand(format, earlier),
                        None => Some(vec![unseen(header, mutation)]),
                    };
                }
                Writer::Filter(filter) if filter.effects.on_header(header) != Change::No => {
                    return Some(vec![self.written_by(filter, header)]);
                }
                Writer::Unknown(settings) => return Some(vec![unseen(header, settings)]),
                Writer::Mutation(_) | Writer::Filter(_) => writers = earlier,
            }
        }

        Some(vec![Piece::Sent(header.to_owned())])
    }

    fn written_by(&self, filter: &FrontFilter<'_>, header: &str) -> Piece {
        if let Some(verifier) = &filter.verifier
            && let Some(claim) = self
                .caller
                .and_then(|caller| verifier.claim(caller, header))
        {
            return Piece::Claim(claim.to_owned());
        }

        unseen(
            header,
            &json!([filter.entry, filter.route_settings.values()]),
        )
    }

    fn expand(&mut self, format: &str, writers: &[Writer<'_>]) -> Option<Vec<Piece>> {
        let mut pieces = Vec::new();

        for piece in format_pieces(format) {
            match piece {
                FormatPiece::Text("") => {}
                FormatPiece::Text(text) => pieces.push(Piece::Text(text.to_owned())),
                FormatPiece::Command(command) => pieces.extend(self.run(command, writers)?),
            }
        }

        Some(pieces)
    }

    fn run(&mut self, command: &str, writers: &[Writer<'_>]) -> Option<Vec<Piece>> {
        let argument = |start: &str| command.strip_prefix(start)?.strip_suffix(')');

        if let Some(header) = argument("REQ(").filter(|header| !header.contains('?')) {
            return self.read(&header.to_ascii_lowercase(), writers);
        }

        let piece = match argument(CLAIM_COMMAND).and_then(|path| path.split_once(':')) {
            Some((_metadata_key, claim)) => Piece::Claim(claim.replace(':', ".")),
            None => Piece::Unseen(command.to_owned()),
        };
        Some(vec![piece])
    }
}

fn may_write(mutation: &Value, header: &str) -> bool {
    written_header(mutation).is_none_or(|name| name.eq_ignore_ascii_case(header))
}

/// The format of a mutation that leaves nothing of the header's earlier value.
fn replacing_format<'v>(
    mutation: &'v Value,
    header: &str,
    earlier: &[Writer<'_>],
) -> Option<&'v str> {
    let action = text(mutation, "/append/append_action").unwrap_or_default();
    let follows_removal = matches!(
        earlier.last(),
        Some(Writer::Mutation(last)) if last.get("remove").is_some() && may_write(last, header)
    );

    text(mutation, "/append/header/value")
        .filter(|_| follows_removal || action.to_ascii_uppercase().starts_with("OVERWRITE_"))
}

fn unseen(header: &str, settings: &Value) -> Piece {
    let mut settings = as_in_dump(settings);
    settings.sort_all_objects();

    Piece::Unseen(format!("{header} {settings}"))
}

/// Whether the files show that the two sources give a request different values. A claim in place of
/// a client's header doesn't, since the client may have sent just that value.
fn is_other_value(header: &str, old: &[Piece], new: &[Piece]) -> bool {
    if old.iter().chain(new).any(is_template) {
        return false;
    }

    let (old_text, old_values) = split(old);
    let (new_text, new_values) = split(new);

    let has_common_values = old_values.is_empty() == new_values.is_empty()
        && (old_values.is_subset(&new_values) || new_values.is_subset(&old_values));
    if has_common_values && old_text != new_text {
        return true;
    }
    if old_values == new_values {
        return placed_values(old) != placed_values(new);
    }
    if old_values.is_empty() || new_values.is_empty() {
        return false;
    }

    let is_claim = |piece: &&Piece| matches!(piece, Piece::Claim(_));
    let is_copy = |piece: &&Piece| matches!(piece, Piece::Sent(name) if name != header);
    let values = || old_values.union(&new_values);
    values().all(is_claim) || values().all(is_copy)
}

/// Whether the piece has a variable, which may stand for the other version's value.
fn is_template(piece: &Piece) -> bool {
    match piece {
        Piece::Text(text) | Piece::Claim(text) | Piece::Sent(text) => has_variable(text),
        Piece::Unseen(_) => false,
    }
}

/// Splits a source into its fixed text, and the pieces that depend on the request.
fn split(source: &[Piece]) -> (String, BTreeSet<&Piece>) {
    let mut fixed = String::new();
    let mut values = BTreeSet::new();

    for piece in source {
        if let Piece::Text(text) = piece {
            fixed.push_str(text);
        } else {
            values.insert(piece);
        }
    }

    (fixed, values)
}

/// The pieces that depend on the request, in their order, each with the length of the fixed text in
/// front of it.
fn placed_values(source: &[Piece]) -> Vec<(usize, &Piece)> {
    let mut offset = 0;
    let mut values = Vec::new();

    for piece in source {
        if let Piece::Text(text) = piece {
            offset += text.len();
        } else {
            values.push((offset, piece));
        }
    }

    values
}

/// Words a change. It leaves out fixed texts, which may be a scope.
fn describe(header: &str, old: &[Piece], new: &[Piece]) -> String {
    match (origin(old), origin(new)) {
        (Some(before), Some(after)) if before != after => {
            format!("the listener takes {header} from {after} in place of {before}")
        }
        _ => format!("the listener gives {header} another value"),
    }
}

fn origin(source: &[Piece]) -> Option<String> {
    let mut names = Vec::new();

    for piece in source {
        match piece {
            Piece::Claim(claim) => names.push(format!("the claim {claim}")),
            Piece::Sent(header) => names.push(format!("the header {header}")),
            Piece::Text(_) => {}
            Piece::Unseen(_) => return None,
        }
    }

    (!names.is_empty()).then(|| names.join(" and "))
}

fn finding(front: &Front<'_>, input: Input, rule: &Rule, change: &str) -> Finding {
    let what = input.name();
    let manager = front.position.manager;

    let mut finding = Finding::new(
        Severity::Error,
        input.code(),
        (manager.path(), manager.span()),
        format!(
            "{change}. As a result, requests of rule {} would get another {what}, so retries of \
             earlier requests would run again",
            rule.name
        ),
        format!(
            "keep this header as it was, and put the new value into a different header. If this \
             header has to change, {}",
            downtime_advice(&describe_life(rule))
        ),
    );
    finding.rule = Some(rule.name.clone());
    finding
}
