//! Parses the control header, an RFC 9651 dictionary in which the service says what becomes of its
//! record.

use std::time::Duration;

use sfv::visitor::{DictionaryVisitor, EntryVisitor, Ignored, InnerListVisitor, ItemVisitor};
use sfv::{BareItemFromInput, KeyRef, Parser};

use crate::config::StatusMeaning;
use crate::http::headers::trim_ows;

/// The most bytes of all lines together, with the commas that join them.
pub const MAX_CONTROL_BYTES: usize = 1024;

/// The members of a control header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Directives {
    /// `outcome`, as the status list that has the same effect.
    pub outcome: Option<StatusMeaning>,
    /// `response=omit`
    pub omits_response: bool,
    pub ttl: Option<Duration>,
}

/// The header is too long or no dictionary, or a known member has a wrong value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

impl Directives {
    /// Reads the header's lines. Unknown members and all parameters are ignored, and the last of a
    /// repeated member counts.
    ///
    /// # Errors
    /// [`Malformed`]: no member counts.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, Malformed> {
        let value = join_lines(lines)?;
        let Members {
            outcome,
            response,
            ttl,
        } = Parser::new(&value)
            .parse_dictionary_with_visitor(Members::default())
            .map_err(|_| Malformed)?;

        let outcome = outcome.read(|value| match value.as_token()?.as_str() {
            "complete" => Some(StatusMeaning::Replay),
            "fail" => Some(StatusMeaning::Failure),
            "release" => Some(StatusMeaning::Release),
            _ => None,
        })?;
        let omit = response.read(|value| (value.as_token()?.as_str() == "omit").then_some(()))?;
        let seconds = ttl.read(|value| u64::try_from(i64::from(value.as_integer()?)).ok())?;

        Ok(Self {
            outcome,
            omits_response: omit.is_some(),
            ttl: seconds.map(Duration::from_secs),
        })
    }
}

/// Joins a header's lines with commas, within [`MAX_CONTROL_BYTES`].
fn join_lines<'a>(lines: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<u8>, Malformed> {
    let mut value = Vec::new();
    for (index, line) in lines.into_iter().enumerate() {
        let comma: &[u8] = if index == 0 { b"" } else { b"," };
        let length = value
            .len()
            .saturating_add(comma.len())
            .saturating_add(line.len());
        if length > MAX_CONTROL_BYTES {
            return Err(Malformed);
        }

        value.extend(comma.iter().chain(trim_ows(line).1));
    }
    Ok(value)
}

/// The known members. They are checked after parsing, because a later member replaces an earlier
/// one.
#[derive(Default)]
struct Members<'a> {
    outcome: Member<'a>,
    response: Member<'a>,
    ttl: Member<'a>,
}

#[derive(Default)]
enum Member<'a> {
    #[default]
    Absent,
    Item(BareItemFromInput<'a>),
    InnerList,
}

impl<'a> Member<'a> {
    /// Converts the member's value with `read`. Returns `None` if the member is absent, and fails
    /// if it is a list or `read` rejects it.
    fn read<T>(
        self,
        read: impl FnOnce(BareItemFromInput<'a>) -> Option<T>,
    ) -> Result<Option<T>, Malformed> {
        match self {
            Self::Absent => Ok(None),
            Self::Item(value) => read(value).map(Some).ok_or(Malformed),
            Self::InnerList => Err(Malformed),
        }
    }
}

impl<'a> DictionaryVisitor<'a> for Members<'a> {
    type Out = Self;

    fn entry(&mut self, key: &'a KeyRef) -> impl EntryVisitor<'a> {
        match key.as_str() {
            "outcome" => Some(&mut self.outcome),
            "response" => Some(&mut self.response),
            "ttl" => Some(&mut self.ttl),
            _ => None,
        }
    }

    fn finish(self) -> Self {
        self
    }
}

impl<'a> EntryVisitor<'a> for &mut Member<'a> {
    fn item(self) -> impl ItemVisitor<'a> {
        move |value: BareItemFromInput<'a>| {
            *self = Member::Item(value);
            Ignored
        }
    }

    fn inner_list(self) -> impl InnerListVisitor<'a> {
        *self = Member::InnerList;
        Ignored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &str) -> Result<Directives, Malformed> {
        Directives::parse(lines.split('\n').map(str::as_bytes))
    }

    #[test]
    fn lines_combine_and_what_is_unknown_is_ignored() {
        let all = Directives {
            outcome: Some(StatusMeaning::Failure),
            omits_response: true,
            ttl: Some(Duration::from_secs(90)),
        };

        for lines in [
            "outcome=fail, response=omit, ttl=90",
            "\tttl=90 \nresponse=omit\noutcome=fail",
            "outcome=fail;why=\"a, b\", note=(1 2), response=omit,ttl=90;s, flag",
            "outcome=(x), ttl=-1, outcome=release\noutcome=fail, response=omit, ttl=90",
        ] {
            assert_eq!(parse(lines), Ok(all), "{lines}");
        }

        assert_eq!(
            [parse(""), parse("release")],
            [Ok(Directives::default()); 2]
        );
    }

    #[test]
    fn one_mistake_makes_the_whole_header_malformed() {
        let long = format!("a={}", "b".repeat(MAX_CONTROL_BYTES));
        let outcomes = [
            "outcome",
            "outcome=Release",
            "outcome=\"release\"",
            "outcome=(release)",
            "Outcome=fail",
        ];
        let others = [
            "response=keep",
            "response",
            "ttl=-1",
            "ttl=1.5",
            "ttl=60s",
            "ttl=1000000000000000",
        ];

        for invalid in outcomes
            .into_iter()
            .chain(others)
            .chain(["", "a b", "a=\"", "ü", &long])
        {
            assert_eq!(
                parse(&format!("outcome=release\n{invalid}")),
                Err(Malformed),
                "{invalid}"
            );
        }

        // Even endless empty lines are refused.
        assert_eq!(
            Directives::parse(std::iter::repeat(&b""[..])),
            Err(Malformed)
        );
    }
}
