//! `--find`: searches for records by what people know, and says where it could not look.
//!
//! A blind spot is a group of records that the search could not check, such as those without
//! labels.

use idempotency_records::blind_spot::BlindSpot;
use idempotency_records::record::{Found, State};
use idempotency_records::scan::{Completed, Outline, Selection};
use idempotency_records::seal::reveal_labels;
use idempotency_records::search::{Clue, Search};
use serde_json::{Value, json};

use super::scan::{self, Scanned};
use super::source::Source;
use super::{early, show};
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// For whoever has given a key or a label where a record's name belongs.
pub const HINT: &str =
    "`idempotency list --find VALUE` searches by key, caller, label or request id";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// Search by key, caller, label, path segment or request ID. Pass the whole value, such as
    /// ORD-42, request_id=… or order=ORD-42.
    ///
    /// Repeat the option to narrow the search. If the command has the configuration, key=KEY
    /// together with caller=CALLER finds a record in any state, even a record without labels.
    #[arg(long, value_name = "[NAME=]VALUE", value_parser = parse_clue, allow_hyphen_values = true)]
    find: Vec<Clue>,
}

pub struct Searched {
    pub scanned: Scanned,
    pub unreadable: usize,
    blind_spots: Vec<BlindSpot>,
    /// What to try if nothing was found.
    advice: &'static str,
}

impl Args {
    pub const fn is_given(&self) -> bool {
        !self.find.is_empty()
    }

    /// Searches the store for `--find`: it reads the keys that can be computed from the values, and
    /// then scans if needed. Calls `take` for each wanted record that fits, with its labels
    /// revealed and without its response.
    pub fn search(
        &self,
        source: &Source,
        selection: Selection<'_>,
        is_wanted: impl Fn(&Found) -> bool,
        mut take: impl FnMut(Found) -> Result<(), Failure>,
    ) -> Result<Searched, Failure> {
        let rules = source
            .rules
            .as_ref()
            .map_or(&[][..], |rules| &rules.config.rules);
        let mut search = Search::new(self.find.clone(), rules, selection.prefix);
        let computed_keys = search.store_keys();
        let needs_scan = search.needs_scan();
        let text = search.lowercase_text();
        let label_keys = source.label_keys();

        let mut records = source.open()?;
        if needs_scan {
            // The search counts what it can't judge, and will see these records again.
            early::show(source, selection, |found| {
                is_wanted(found) && search.clone().take(found)
            });
        }

        let mut unreadable = 0;
        let mut take_if_fits = |mut found: Found| {
            reveal_labels(&mut found, &label_keys);
            let is_unreadable = matches!(found.state, State::Unreadable { .. });
            unreadable += usize::from(is_unreadable);
            // An unreadable record may be in any state and of any rule, so it is a blind spot of
            // every search.
            let fits = (is_unreadable || is_wanted(&found)) && search.take(&found);
            if fits && is_wanted(&found) {
                take(found)?;
            }
            Ok(())
        };

        let mut read = 0;
        for key in &computed_keys {
            if let Some(found) = records.read(key)? {
                read += 1;
                take_if_fits(Found {
                    response: None,
                    ..found
                })?;
            }
        }

        let mut scanned = if needs_scan {
            let is_unread = |key: &str| !computed_keys.iter().any(|computed| computed == key);
            let may_fit = |outline: &Outline<'_>| outline.is_mentioned_in(&text);
            let completed = Completed::Matching(&may_fit);
            scan::scan_where(records, selection, is_unread, completed, take_if_fits)?
        } else {
            Scanned::default()
        };
        scanned.records += read;

        let advice = advice(
            needs_scan,
            source.rules.is_some(),
            search.has_key_and_caller(),
        );

        Ok(Searched {
            blind_spots: search.blind_spots(scanned.moved, scanned.is_only_open),
            scanned,
            unreadable,
            advice,
        })
    }
}

impl Searched {
    /// Adds the member `not_searched` to an object.
    pub fn with_blind_spots(&self, mut json: Value) -> Value {
        if let Some(object) = json.as_object_mut() {
            object.insert(
                "not_searched".to_owned(),
                self.blind_spots.iter().map(BlindSpot::to_json).collect(),
            );
        }
        json
    }

    pub fn print_blind_spots(&self) {
        for spot in &self.blind_spots {
            eprintln!("not searched: {spot}");
        }
    }

    /// Reports that no record fits, which doesn't mean that there is none.
    pub fn report_no_match(&self, output: &Output) -> Result<Exit, Failure> {
        let message = format!(
            "none of the searched records fits, but it may be among the others. {}",
            self.advice
        );
        if !output.json {
            return Err(Failure::findings(message));
        }

        show::print_json(output, &self.with_blind_spots(json!({ "error": message })));
        Ok(Exit::Findings)
    }
}

/// What to try if a search finds nothing.
fn advice(needs_scan: bool, has_config: bool, has_key_and_caller: bool) -> &'static str {
    if !needs_scan {
        return "Check the spelling of key and caller; or the record has expired or was released";
    }

    if has_key_and_caller {
        return if has_config {
            "Check the spelling of key and caller, and give a --find caller=… for each part of the scope"
        } else {
            "With --config, this search needs no labels, and finds completed records too"
        };
    }

    if has_config {
        "--find key=KEY --find caller=CALLER, with a caller for each part of the scope, needs no labels, and finds completed records too"
    } else {
        "With --config, --find key=KEY --find caller=CALLER needs no labels, and finds completed records too"
    }
}

fn parse_clue(text: &str) -> Result<Clue, &'static str> {
    Clue::parse(text).ok_or("expected a value, or NAME=VALUE")
}
