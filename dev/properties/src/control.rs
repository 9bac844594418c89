//! The control header: what is read from it, and what it can do without the operator's consent.

use std::time::Duration;

use idempotency::config::StatusMeaning;
use idempotency::http::headers::HeaderBlock;
use idempotency::record::Reason;
use idempotency::response::control::{Directives, MAX_CONTROL_BYTES};
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::verdict::{Objection, Verdict};
use sfv::{BareItem, Dictionary, ListEntry, Parser};

/// Each line of the input is a line of the header.
pub fn control_header(data: &[u8]) {
    let lines: Vec<&[u8]> = data.split(|byte| *byte == b'\n').collect();
    let parsed = Directives::parse(lines.iter().copied()).ok();
    let is_padded = lines.iter().any(|line| line.trim_ascii() != *line);
    // The limit doesn't count the spaces around earlier lines.
    if data.len() <= MAX_CONTROL_BYTES {
        assert_eq!(parsed, reference(&lines));
    } else if !is_padded {
        assert_eq!(parsed, None);
    }

    let config =
        crate::plugin(r#""scope": "shared", "on_failure": "release", "control": {"header": "c"}"#);
    let rule = &config.rules[0];
    let headers = HeaderBlock::from_pairs(lines.iter().map(|line| ("c", *line)));
    for status in [103, 200, 307, 409, 500, 503] {
        let verdict = Verdict::from_service_response(rule, status, &headers, false);
        if parsed.is_none() || status < 200 {
            let objection = (status >= 200).then_some(Objection::Malformed);
            assert_eq!(
                verdict,
                Verdict {
                    objection,
                    ..Verdict::from_status(rule, status)
                }
            );
        }

        let end = verdict.terms.claim_end(rule, verdict.outcome(None, b""));
        assert!(status != 200 || !matches!(end, ClaimEnd::Release(_)));
        for ttl in [
            verdict.terms.record_ttl(rule),
            verdict.terms.failed_ttl(rule, Reason::Status(status)),
        ] {
            assert!((rule.lock_ttl * 2..=rule.record_ttl).contains(&ttl));
        }
    }
}

/// Reads the members from the library's parsed dictionary.
fn reference(lines: &[&[u8]]) -> Option<Directives> {
    let text = |line: &&[u8]| {
        String::from_utf8_lossy(line)
            .trim_matches([' ', '\t'])
            .to_owned()
    };
    let value = lines.iter().map(text).collect::<Vec<_>>().join(", ");
    let dictionary: Dictionary = Parser::new(&value).parse().ok()?;

    let mut directives = Directives::default();
    for (name, entry) in &dictionary {
        let item = if let ListEntry::Item(item) = entry {
            Some(&item.bare_item)
        } else {
            None
        };
        match (
            name.as_str(),
            item.and_then(BareItem::as_token)
                .map(|token| token.as_str()),
        ) {
            ("outcome", Some("complete")) => directives.outcome = Some(StatusMeaning::Replay),
            ("outcome", Some("fail")) => directives.outcome = Some(StatusMeaning::Failure),
            ("outcome", Some("release")) => directives.outcome = Some(StatusMeaning::Release),
            ("response", Some("omit")) => directives.omits_response = true,
            ("outcome" | "response", _) => return None,
            ("ttl", _) => {
                let seconds = i64::from(item?.as_integer()?).try_into().ok()?;
                directives.ttl = Some(Duration::from_secs(seconds));
            }
            _ => {}
        }
    }
    Some(directives)
}
