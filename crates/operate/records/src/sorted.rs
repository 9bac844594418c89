//! Sorts any number of records in bounded memory, with temporary files for what doesn't fit.

use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};

use crate::record::Found;

/// The entries in memory move to a file when they take more than this.
const MAX_BYTES: usize = 32 << 20;
/// This many files are merged into one, since each takes a descriptor and a buffer.
const MAX_FILES: usize = 64;
/// With a limit, how many entries may gather before those beyond it are dropped.
const SLACK: usize = 1_000;

/// When a record was claimed, and its name.
type Key = (u64, String);
type Entries<'a> = Box<dyn Iterator<Item = io::Result<Entry>> + 'a>;

/// One line of text for each record, in the order of their claims.
pub struct Sorted {
    order: Order,
    limit: usize,
    max_bytes: usize,
    entries: Vec<Entry>,
    bytes: usize,
    /// Each is sorted. They have no names, so they vanish however the process ends.
    files: Vec<File>,
    /// A record behind this key is known to be beyond the limit.
    last_key: Option<Key>,
}

#[derive(Clone, Copy)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

#[derive(Clone)]
struct Entry {
    key: Key,
    line: String,
}

/// Merges sorted sources.
struct Merge<'a> {
    order: Order,
    /// The next entry of each source that has one, with the rest of that source.
    heads: Vec<(Entry, Entries<'a>)>,
    /// Redis may return a record twice.
    previous: Option<Key>,
}

impl Sorted {
    pub fn new(order: Order, limit: Option<usize>) -> Self {
        Self {
            order,
            limit: limit.unwrap_or(usize::MAX),
            max_bytes: MAX_BYTES,
            entries: Vec::new(),
            bytes: 0,
            files: Vec::new(),
            last_key: None,
        }
    }

    /// Adds the line that `format` makes of a record. It must have no line break.
    pub fn add(&mut self, found: &Found, format: impl FnOnce(&Found) -> String) -> io::Result<()> {
        self.insert((found.created_ms, found.name.clone()), || format(found))
    }

    /// Returns the lines in their order, up to the limit. Each call begins with the first.
    pub fn lines(&mut self) -> io::Result<impl Iterator<Item = io::Result<String>>> {
        self.sort_and_limit();
        Ok(self.merge()?.map(|entry| Ok(entry?.line)))
    }

    /// Whether a record is already known to have no place in the list.
    pub fn is_beyond_limit(&self, key: &Key) -> bool {
        let last_key = self.last_key.as_ref();
        last_key.is_some_and(|last_key| self.order.compare(key, last_key).is_gt())
    }

    fn insert(&mut self, key: Key, format: impl FnOnce() -> String) -> io::Result<()> {
        if self.is_beyond_limit(&key) {
            return Ok(());
        }

        let mut line = format();
        line.shrink_to_fit();
        let entry = Entry { key, line };
        self.bytes += entry.bytes();
        self.entries.push(entry);

        let max_entries = self.limit.saturating_mul(2).saturating_add(SLACK);
        if self.entries.len() > max_entries || self.bytes > self.max_bytes {
            self.sort_and_limit();
            // With little room left, the next entries would soon need another sort.
            if self.bytes > self.max_bytes / 4 * 3 {
                self.move_to_file()?;
            }
        }
        Ok(())
    }

    fn sort_and_limit(&mut self) {
        let order = self.order;
        self.entries.sort_by(|a, b| order.compare(&a.key, &b.key));
        self.entries.dedup_by(|a, b| a.key == b.key);

        if self.entries.len() > self.limit {
            self.entries.truncate(self.limit);
            self.last_key = self.entries.last().map(|entry| entry.key.clone());
        }
        self.bytes = self.entries.iter().map(Entry::bytes).sum();
    }

    /// Moves the entries, which must be sorted, out of memory.
    fn move_to_file(&mut self) -> io::Result<()> {
        let file = if self.files.len() < MAX_FILES {
            write_file(self.entries.drain(..).map(Ok))?
        } else {
            let file = write_file(self.merge()?)?;
            self.entries.clear();
            self.files.clear();
            file
        };

        self.files.push(file);
        self.bytes = 0;
        Ok(())
    }

    fn merge(&self) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
        let mut merge = Merge {
            order: self.order,
            heads: Vec::new(),
            previous: None,
        };

        merge.add(Box::new(self.entries.iter().cloned().map(Ok)))?;
        for file in &self.files {
            merge.add(read_file(file)?)?;
        }
        Ok(merge.take(self.limit))
    }
}

impl Order {
    fn compare(self, a: &Key, b: &Key) -> Ordering {
        match self {
            Self::OldestFirst => a.cmp(b),
            Self::NewestFirst => b.cmp(a),
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.1.capacity() + self.line.capacity()
    }
}

impl<'a> Merge<'a> {
    /// Adds a source, unless it has ended. The head that comes first is kept last.
    fn add(&mut self, mut source: Entries<'a>) -> io::Result<()> {
        if let Some(entry) = source.next().transpose()? {
            let at = self
                .heads
                .partition_point(|(head, _)| self.order.compare(&head.key, &entry.key).is_gt());
            self.heads.insert(at, (entry, source));
        }
        Ok(())
    }
}

impl Iterator for Merge<'_> {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (entry, source) = self.heads.pop()?;
            if let Err(error) = self.add(source) {
                return Some(Err(error));
            }

            if self.previous.as_ref() != Some(&entry.key) {
                self.previous = Some(entry.key.clone());
                return Some(Ok(entry));
            }
        }
    }
}

/// Writes two lines for each entry: its key as JSON, and its own line.
fn write_file(entries: impl Iterator<Item = io::Result<Entry>>) -> io::Result<File> {
    let mut writer = BufWriter::new(tempfile::tempfile()?);
    for entry in entries {
        let Entry { key, line } = entry?;
        writeln!(writer, "{}\n{line}", serde_json::to_string(&key)?)?;
    }
    Ok(writer.into_inner()?)
}

fn read_file(mut file: &File) -> io::Result<Entries<'_>> {
    file.rewind()?;
    let mut lines = BufReader::new(file).lines();

    Ok(Box::new(std::iter::from_fn(move || {
        let key = lines.next()?;
        Some(parse_entry(key, lines.next()))
    })))
}

fn parse_entry(key: io::Result<String>, line: Option<io::Result<String>>) -> io::Result<Entry> {
    Ok(Entry {
        key: serde_json::from_str(&key?)?,
        line: line.ok_or(io::ErrorKind::UnexpectedEof)??,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: u64 = 3_000;

    /// Adds each number below `RECORDS` twice, out of order, and checks the bounds at each step.
    fn filled(order: Order, limit: Option<usize>, max_bytes: usize) -> Sorted {
        let mut sorted = Sorted {
            max_bytes,
            ..Sorted::new(order, limit)
        };
        for step in 0..2 * RECORDS {
            let number = step * 1_237 % RECORDS;
            let key = (number / 10, format!("a\n{}", number % 10));
            sorted.insert(key, || number.to_string()).unwrap();

            assert!(sorted.bytes <= max_bytes && sorted.files.len() <= MAX_FILES);
        }
        sorted
    }

    fn numbers(sorted: &mut Sorted) -> Vec<u64> {
        let lines = sorted.lines().unwrap();
        lines.map(|line| line.unwrap().parse().unwrap()).collect()
    }

    #[test]
    fn each_record_comes_once_and_in_order_however_little_fits_in_memory() {
        for max_bytes in [2_000, 50_000, MAX_BYTES] {
            for limit in [None, Some(0), Some(7), Some(500), Some(5_000)] {
                let count = limit.unwrap_or(usize::MAX);

                let mut oldest = filled(Order::OldestFirst, limit, max_bytes);
                let expected: Vec<u64> = (0..RECORDS).take(count).collect();
                assert_eq!(numbers(&mut oldest), expected);
                assert_eq!(numbers(&mut oldest), expected, "a second time");

                let mut newest = filled(Order::NewestFirst, limit, max_bytes);
                let expected: Vec<u64> = (0..RECORDS).rev().take(count).collect();
                assert_eq!(numbers(&mut newest), expected);
            }
        }
    }

    #[test]
    fn a_small_limit_needs_no_file() {
        assert!(filled(Order::OldestFirst, Some(7), 2_000).files.is_empty());
        assert!(!filled(Order::OldestFirst, None, 2_000).files.is_empty());
    }
}
