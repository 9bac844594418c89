//! Compares what a command has printed with what its page shows.

/// Returns the first shown line that is missing. A page may leave lines out, and `…` stands for any
/// text.
pub fn first_missing<'a>(shown: &'a str, printed: &str) -> Option<&'a str> {
    let mut printed = printed.lines().map(words);
    let mut shown = shown
        .lines()
        .filter(|line| !matches!(line.trim(), "" | "…"));

    // Each search goes on where the last one ended, so the order counts.
    shown.find(|line| !printed.any(|candidate| fits(&words(line), &candidate)))
}

/// Reduces each run of spaces to one, since the width of a column can depend on a port or a time.
fn words(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether the line is the pattern, in which `…` stands for any text.
fn fits(pattern: &str, line: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('…') else {
        return pattern == line;
    };
    line.strip_prefix(head).is_some_and(|rest| {
        (0..=rest.len())
            .filter_map(|at| rest.get(at..))
            .any(|end| fits(tail, end))
    })
}

#[test]
fn a_shown_line_must_be_printed_whole_and_in_its_order() {
    let printed = "HTTP/1.1 201 Created\r\ndate: today\r\n\r\nruns:   12\n";
    assert_eq!(first_missing("HTTP/1.1 201 …\n…\nruns: 12", printed), None);

    // The beginning of a line doesn't match the line.
    assert_eq!(first_missing("runs: 1", printed), Some("runs: 1"));

    // `date` was printed before `runs`, not after it.
    assert_eq!(first_missing("runs: 12\ndate: …", printed), Some("date: …"));

    // A line that was printed once matches only one shown line.
    assert_eq!(
        first_missing("runs: 12\nruns: 12", printed),
        Some("runs: 12")
    );
}
