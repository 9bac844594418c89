//! Writes compact records by hand, for states that the scripts reach only with time.

use idempotency::store::redis::compact::{MAGIC, TEXTS};

/// Returns the compact record with the fields of a hash. Of two fields with one name, the later
/// counts.
pub fn encode(fields: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let field = |name: &str| {
        fields
            .iter()
            .rfind(|(found, _)| *found == name)
            .map(|(_, value)| &value[..])
    };
    let text = |name: &str| std::str::from_utf8(field(name).unwrap_or(b"0")).unwrap();
    let moment = |name: &str| text(name).parse::<f64>().unwrap().to_be_bytes();
    let count = |name: &str| text(name).parse::<u32>().unwrap().to_be_bytes();
    let (state, deadline) = match text("state") {
        "in_flight" => (b'i', Some("lease_until")),
        "completed" if field("response_until").is_some() => (b'u', Some("response_until")),
        "completed" => (b'c', None),
        "failed" => (b'f', None),
        other => panic!("{other}"),
    };
    let present = TEXTS
        .iter()
        .rposition(|name| field(name).is_some())
        .map_or(0, |last| last + 1);
    let texts: Vec<u8> = TEXTS[..present]
        .iter()
        .flat_map(|name| [field(name).unwrap_or_default(), &[0]].concat())
        .collect();
    let response = field("response").unwrap_or_default();

    let mut value = MAGIC.to_vec();
    value.push(state);
    for digits in [text("owner"), text("fingerprint")] {
        value.extend(
            (0..digits.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()),
        );
    }
    value.push(text("fingerprint_version").parse().unwrap());
    value.extend(count("attempt"));
    value.extend(moment("created"));
    value.extend(u32::try_from(response.len()).unwrap().to_be_bytes());
    value.extend(u16::try_from(texts.len()).unwrap().to_be_bytes());
    value.extend(texts);
    if let Some(deadline) = deadline {
        value.extend(
            [deadline, "grace_lease", "grace_until"]
                .map(moment)
                .concat(),
        );
        value.extend(count("part:total"));
    }
    value.extend(response);
    value
}
