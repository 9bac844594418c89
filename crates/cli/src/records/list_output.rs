//! Prints a list of records one by one, so that it is never in memory as a whole.

use std::io::{self, BufWriter, Write};

use idempotency_records::plain;
use idempotency_records::record::Found;
use idempotency_records::sorted::Sorted;
use serde_json::{Value, json};

use super::find::Searched;
use super::show;
use super::table::{Cells, Columns};
use crate::output::Output;

/// How an indented object shows that it has no records.
const NO_RECORDS: &str = "\"records\": []";

/// The line that [`print_table`] needs for a record.
pub fn table_line(found: &Found) -> String {
    json!(Cells::new(found)).to_string()
}

/// The line that [`print_lines`] and [`print_object`] need for a record.
pub fn json_line(found: &Found) -> String {
    show::to_json(found, false).to_string()
}

pub fn print_table(records: &mut Sorted, store: &str, output: &Output) -> io::Result<()> {
    let mut columns = Columns::default();
    for line in records.lines()? {
        columns.measure(&serde_json::from_str(&line?)?);
    }

    let mut out = BufWriter::new(output.stdout());
    for (index, line) in records.lines()?.enumerate() {
        if index == 0 {
            out.write_all(columns.heading(store).as_bytes())?;
        }
        out.write_all(columns.line(&serde_json::from_str(&line?)?).as_bytes())?;
    }
    out.flush()
}

/// Prints one JSON object per line.
pub fn print_lines(records: &mut Sorted, searched: Option<&Searched>) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout());
    for line in records.lines()? {
        let mut line = line?;
        if let Some(searched) = searched {
            line = searched
                .with_blind_spots(serde_json::from_str(&line)?)
                .to_string();
        }
        writeln!(out, "{}", plain::json(&line))?;
    }
    out.flush()
}

/// Prints `object` indented, with the records in its empty list `records`.
pub fn print_object(records: &mut Sorted, object: &Value) -> io::Result<()> {
    let object = plain::json(&format!("{object:#}\n"));
    let (before, after) = object
        .split_once(NO_RECORDS)
        .ok_or(io::ErrorKind::InvalidInput)?;

    let mut out = BufWriter::new(io::stdout());
    write!(out, "{before}\"records\": [")?;
    let mut is_empty = true;
    for line in records.lines()? {
        let record: Value = serde_json::from_str(&line?)?;
        let indented = plain::json(&format!("\n{record:#}")).replace('\n', "\n    ");
        let comma = if is_empty { "" } else { "," };
        write!(out, "{comma}{indented}")?;
        is_empty = false;
    }

    let last_indent = if is_empty { "" } else { "\n  " };
    write!(out, "{last_indent}]{after}")?;
    out.flush()
}
