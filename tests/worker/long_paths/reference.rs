//! The choice of a rule without any shortcut: regex-lite tries every rule on all seven readings.
//!
//! The rule decides the store key, so this file must never follow a change of the filter.

use std::rc::Rc;

use idempotency::config::{HostPattern, MissingKey, Mode, PathMatcher, Rule};
use idempotency::http::authority::Authority;

const FITS: [u8; 3] = [DIRECT, WIDENED, DECODED];
const DIRECT: u8 = 0;
const WIDENED: u8 = 1;
const DECODED: u8 = 2;

/// The rule of a POST. The rules may name only exact hosts, and regexes or prefixes.
pub fn choose_rule<'c>(
    rules: &'c [Rc<Rule>],
    authority: &Authority<'_>,
    path: &[u8],
) -> Option<&'c Rc<Rule>> {
    let mut found = None;

    for loosest in FITS {
        let mut has_looser = false;
        let mut matching = Vec::new();
        for reading in readings(path) {
            for (position, rule) in rules.iter().enumerate() {
                let Some(fit) = fit(rule, authority, &reading) else {
                    continue;
                };
                if fit > loosest {
                    has_looser = true;
                    continue;
                }

                matching.push((rule.mode, rule.missing_key == MissingKey::Pass, position));
                let is_host_clear = !may_be_any(authority) || rule.matcher.hosts.is_empty();
                if !authority.is_ambiguous && is_host_clear {
                    break;
                }
            }
        }

        found = matching
            .iter()
            .min()
            .map(|(_, _, position)| &rules[*position]);
        if !has_looser || found.is_some_and(|rule| rule.mode != Mode::Off) {
            break;
        }
    }

    found
}

/// Whether the readings of a path with `..` belong to different enforced rules.
pub fn is_between_rules(rules: &[Rc<Rule>], authority: &Authority<'_>, path: &[u8]) -> bool {
    let has_parent = unescape(path, false)
        .split(|byte| b"/\\;".contains(byte))
        .any(|segment| segment == b"..");

    let mut enforced = Vec::new();
    for reading in readings(path) {
        let closest = rules
            .iter()
            .filter_map(|rule| Some((fit(rule, authority, &reading)?, rule)))
            .take_while(|(_, rule)| rule.mode != Mode::Off)
            .min_by_key(|(fit, _)| *fit);
        enforced.extend(closest.filter(|(_, rule)| rule.mode == Mode::Enforce));
    }

    has_parent
        && enforced
            .iter()
            .any(|(_, rule)| rule.name != enforced[0].1.name)
}

fn may_be_any(authority: &Authority<'_>) -> bool {
    authority.is_ambiguous || authority.host.is_empty()
}

fn fit(rule: &Rule, authority: &Authority<'_>, reading: &[u8]) -> Option<u8> {
    let matcher = &rule.matcher;
    let host = HostPattern::Exact(String::from_utf8_lossy(authority.host).into_owned());
    if !matcher.hosts.is_empty() && !may_be_any(authority) && !matcher.hosts.contains(&host) {
        return None;
    }

    let is_lenient = rule.mode != Mode::Off;
    let matches = |path: &PathMatcher, text: &[u8]| {
        let text = String::from_utf8_lossy(text);
        match path {
            PathMatcher::Regex(regex) => regex.is_match(&text),
            PathMatcher::Prefix(prefix) if is_lenient => {
                text.to_ascii_lowercase().starts_with(prefix)
            }
            PathMatcher::Prefix(prefix) => text.starts_with(prefix),
            PathMatcher::Any | PathMatcher::Exact(_) => panic!("no such rule is generated"),
        }
    };

    if matches(&matcher.path, reading) {
        let is_direct = matches(matcher.path_with_precedence(), reading);
        return Some(if is_direct { DIRECT } else { WIDENED });
    }
    if !is_lenient || !matches!(matcher.path, PathMatcher::Regex(_)) {
        return None;
    }

    let text = decode(reading)?;
    let lower_case: String = text.chars().flat_map(char::to_lowercase).collect();
    let has_other_case = !lower_case.eq_ignore_ascii_case(&text);
    let is_match = matches(&matcher.path, text.as_bytes())
        || (has_other_case && matches(&matcher.path, lower_case.as_bytes()));
    is_match.then_some(DECODED)
}

/// The path must begin with a slash, and have no query.
fn readings(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let normal_forms = (0..6).map(|flags| normalize(path, flags));
    normal_forms.chain([path.to_vec()])
}

fn normalize(path: &[u8], flags: u8) -> Vec<u8> {
    let text = unescape(path, flags & 1 != 0);
    let keeps_dots = flags & 2 != 0;
    let counts_empty = flags & 4 != 0;

    let mut segments = Vec::new();
    for segment in text.split(|byte| b"/\\".contains(byte)) {
        match segment.split(|byte| *byte == b';').next().unwrap() {
            b"" if !counts_empty => {}
            b"." if !keeps_dots => {}
            b".." if !keeps_dots => drop(segments.pop()),
            segment => segments.push([b"/", segment].concat()),
        }
    }

    let mut plain = segments.concat();
    if text.ends_with(b"/") {
        plain.push(b'/');
    }
    plain.dedup_by(|next, previous| [*next, *previous] == *b"//");
    plain
}

fn decode(path: &[u8]) -> Option<String> {
    let mut text = Vec::new();
    for byte in path {
        text.push(*byte);
        decode_last(&mut text, |byte| !b"/\\".contains(&byte));
    }
    (text.len() < path.len()).then(|| String::from_utf8_lossy(&text).into_owned())
}

fn unescape(path: &[u8], keeps_slashes: bool) -> Vec<u8> {
    let kept: &[u8] = if keeps_slashes { b"?#/\\" } else { b"?#" };
    let mut text = Vec::new();
    for byte in path {
        if byte.is_ascii() {
            text.push(*byte);
        } else {
            text.extend(format!("%{byte:02x}").bytes());
        }
        while decode_last(&mut text, |byte| {
            byte.is_ascii_graphic() && !kept.contains(&byte)
        }) {}
    }
    text
}

/// Decodes the escape at the end of `text`, if it stands for a wanted byte.
fn decode_last(text: &mut Vec<u8>, is_wanted: impl Fn(u8) -> bool) -> bool {
    let Some([b'%', digits @ ..]) = text.last_chunk::<3>() else {
        return false;
    };
    match hex::decode(digits).as_deref() {
        Ok(&[byte]) if is_wanted(byte) => {
            text.truncate(text.len() - 3);
            text.push(byte);
            true
        }
        Ok(_) | Err(_) => false,
    }
}
