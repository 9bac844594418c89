//! Reads metrics in the text format of Prometheus, of OpenMetrics, or of Envoy's `/stats`.

/// A counter or a gauge, without its labels.
pub struct Sample<'a> {
    pub name: &'a str,
    pub value: u64,
}

/// Skips each line that is no count, such as a comment.
pub fn samples(text: &str) -> Vec<Sample<'_>> {
    text.split(['\n', '\r']).filter_map(parse_sample).collect()
}

/// Parses `NAME{LABELS} VALUE`, whose labels are optional, or `NAME: VALUE`. A time or an exemplar
/// may follow.
fn parse_sample(line: &str) -> Option<Sample<'_>> {
    let line = line.trim_start();
    let (name, rest) = line.split_at_checked(line.find(['{', ' ', '\t'])?)?;
    let value: f64 = skip_labels(rest.trim_start())?
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;

    let is_count = value.is_finite() && value >= 0.0;
    is_count.then(|| Sample {
        name: name.trim_end_matches(':'),
        value: value.ceil() as u64,
    })
}

/// Returns what follows the labels at the start of `text`, or `None` if they don't end.
fn skip_labels(text: &str) -> Option<&str> {
    let Some(labels) = text.strip_prefix('{') else {
        return Some(text);
    };

    let mut letters = labels.chars();
    let mut is_quoted = false;
    loop {
        match letters.next()? {
            '}' if !is_quoted => return Some(letters.as_str()),
            '"' => is_quoted = !is_quoted,
            '\\' => {
                letters.next();
            }
            _ => {}
        }
    }
}
