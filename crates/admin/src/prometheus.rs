//! Reads metrics in the text format of Prometheus, or in that of Envoy's `/stats`.

/// A counter or a gauge, without its labels.
pub struct Sample<'a> {
    pub name: &'a str,
    pub value: u64,
}

/// Skips each line that is no count, such as a comment.
pub fn samples(text: &str) -> Vec<Sample<'_>> {
    text.split(['\n', '\r']).filter_map(parse_sample).collect()
}

/// Parses `NAME{LABELS} VALUE TIME`, whose labels and time are optional, or `NAME: VALUE`.
fn parse_sample(line: &str) -> Option<Sample<'_>> {
    let (name, rest) = line.trim_start().split_once(['{', ' ', '\t'])?;
    let after_labels = rest.rsplit('}').next()?;
    let value: f64 = after_labels.split_whitespace().next()?.parse().ok()?;

    let is_count = value.is_finite() && value >= 0.0;
    is_count.then(|| Sample {
        name: name.trim_end_matches(':'),
        value: value.ceil() as u64,
    })
}
