//! The `fingerprint` setting.

use super::reader::field::{Field, Object};
use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::{Text, headers};
use super::reader::value::{
    Items, Members, Setting, Value, ValueKind, description, one_of, read_word,
};
use crate::encoding::json_pointer::{MAX_POINTERS, Pointer, Selection};
use crate::http::header_names::{HOP_BY_HOP, REMOVED};

/// The request parts that are hashed besides method, path and query. One such choice is also called
/// a spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FingerprintSpec {
    pub authority: AuthorityPart,
    /// Request headers, in lower case.
    pub headers: Vec<String>,
    pub body: BodyPart,
}

/// How the authority is fingerprinted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuthorityPart {
    Ignored,
    /// The host and any non-default port.
    Whole,
    /// The host without its port.
    Host,
}

/// How the body is fingerprinted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BodyPart {
    Ignored,
    Bytes,
    Value(Selection),
}

words! {
    /// How bodies are compared.
    pub(super) enum BodyForm {
        /// Byte by byte.
        Bytes = "bytes",
        /// JSON, forms and `multipart/form-data` as values, however they are written; protobuf in a
        /// gRPC call whatever the order of its maps; anything else byte by byte.
        Value = "value",
    }
}

/// How many entries `fingerprint.previous` may have.
const MAX_PREVIOUS: usize = 2;

const FINGERPRINT_HEADER: Text = Text::Header(&[
    (
        &[&REMOVED],
        "another header: this filter removes it from every request",
    ),
    (
        &[&HOP_BY_HOP],
        "a header that belongs to the request and not to its connection",
    ),
]);

const PREVIOUS: Items<FingerprintSpec> = Items {
    of: (),
    min: 0,
    max: MAX_PREVIOUS,
    distinct: true,
    expected: "a list of at most 2 earlier settings, such as [{\"body\": true}]",
};

const POINTERS: Items<Pointer> = Items {
    of: (),
    min: 1,
    max: MAX_POINTERS,
    distinct: true,
    expected: "a list of 1 to 32 JSON pointers such as [\"/data/id\", \"/items/*/price\"]",
};

settings! {
    /// What makes two requests the same request, beside their method, path and query, see
    /// [Which requests are the same?](reference/keys.md#fingerprints)
    FingerprintSettings: Any "an object with any of: authority, headers, body, previous" {
        authority: AuthorityPart = true;
        /// Request headers that count.
        headers: Vec<String> [headers(FINGERPRINT_HEADER)] = [];
        body: BodyPart = true;
        /// Earlier values of `fingerprint`, which the filter uses to compare the records that were
        /// made with them. Without it, a retry of an earlier request gets 422.
        previous: Vec<FingerprintSpec> [PREVIOUS] = [];
    }
}

settings! {
    /// An earlier `fingerprint`.
    RecipeSettings: Any "an object with any of: authority, headers, body" {
        authority: AuthorityPart = true;
        /// Request headers that counted.
        headers: Vec<String> [headers(FINGERPRINT_HEADER)] = [];
        body: BodyPart = true;
    }
}

settings! {
    /// How bodies are compared.
    BodySettings {
        r#as: BodyForm = required;
        /// The only values that count, as JSON pointers (RFC 6901) in which `*` stands for each
        /// field or item.
        include: Vec<Pointer> [POINTERS];
        /// Values that do not count, such as the time of an attempt.
        exclude: Vec<Pointer> [POINTERS];
    }
}

impl FingerprintSettings {
    /// Builds the current fingerprint specification and the previous ones. Returns `None` if a
    /// value is invalid.
    pub(super) fn checked(&self) -> Option<(FingerprintSpec, Vec<FingerprintSpec>)> {
        let Self {
            authority,
            headers,
            body,
            previous,
        } = self;
        Some((
            FingerprintSpec::from_settings(authority, headers, body)?,
            previous.value()?,
        ))
    }
}

impl FingerprintSpec {
    fn from_settings(
        authority: &Field<AuthorityPart>,
        headers: &Field<Vec<String>>,
        body: &Field<BodyPart>,
    ) -> Option<Self> {
        Some(Self {
            authority: authority.value()?,
            headers: headers.value()?,
            body: body.value()?,
        })
    }
}

impl Value for FingerprintSpec {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let mut settings = RecipeSettings::read(json, &(), path, problems)?;
        settings.fill_defaults();
        Self::from_settings(&settings.authority, &settings.headers, &settings.body)
    }

    fn expected((): &()) -> String {
        RecipeSettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        RecipeSettings::kind(&())
    }
}

impl Value for AuthorityPart {
    type Allowed = ();
    const ABOUT: &'static str = "Whether the host counts. Its case, a final dot and the scheme's own port never do; with `\"host\"`, no \
                                 port does.";

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        if let Json::Bool(counts) = json {
            return Some(if *counts { Self::Whole } else { Self::Ignored });
        }
        if json.text() == Some("host") {
            return Some(Self::Host);
        }

        problems.refuse(path, got(json, &Self::expected(&())));
        None
    }

    fn expected((): &()) -> String {
        "true, false or \"host\"".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Either(
            Box::new(ValueKind::Boolean),
            Box::new(ValueKind::Words(vec![("host", "")])),
        )
    }
}

impl Value for BodyPart {
    type Allowed = ();
    const ABOUT: &'static str = "Whether the body counts, and how it is compared: `true` is `{\"as\": \"bytes\"}`. A detached rule can \
                                 have `false` only if its key can be in the body.";

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        if let Json::Bool(counts) = json {
            return Some(if *counts { Self::Bytes } else { Self::Ignored });
        }

        let settings: BodySettings =
            read_group(json, Members::Any, &Self::expected(&()), path, problems)?;
        refuse_overlaps(&settings.include, problems);
        refuse_overlaps(&settings.exclude, problems);

        let form = settings.r#as.value()?;
        let included = settings.include.value();
        let excluded = settings.exclude.value();
        let has_selection = included.is_some() || excluded.is_some();

        match form {
            BodyForm::Bytes if has_selection => {
                problems.refuse(
                    path,
                    "got include or exclude, expected them with \"as\": \"value\" only",
                );
                None
            }
            BodyForm::Bytes => Some(Self::Bytes),
            BodyForm::Value if included.is_some() && excluded.is_some() => {
                problems.refuse(path, "got include and exclude, expected one of them");
                None
            }
            BodyForm::Value => Some(Self::Value(if let Some(included) = included {
                Selection::Only(sorted(included))
            } else if let Some(excluded) = excluded {
                Selection::AllBut(sorted(excluded))
            } else {
                Selection::All
            })),
        }
    }

    fn expected((): &()) -> String {
        "true, false, or an object such as {\"as\": \"value\"}".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Either(
            Box::new(ValueKind::Boolean),
            Box::new(ValueKind::Object(BodySettings::settings(), Members::Any)),
        )
    }
}

/// Sorts pointers, so that the order in which they are written changes no fingerprint.
fn sorted(mut pointers: Vec<Pointer>) -> Vec<Pointer> {
    pointers.sort();
    pointers
}

/// Refuses each pointer that overlaps an earlier one of the list.
fn refuse_overlaps(list: &Field<Vec<Pointer>>, problems: &mut Problems) {
    let Some((pointers, at)) = list.given() else {
        return;
    };

    for (index, pointer) in pointers.iter().enumerate() {
        let mut before = pointers.iter().take(index);
        if let Some(earlier) = before.find(|earlier| earlier.overlaps(pointer)) {
            let earlier = earlier.as_str();
            let pointer = pointer.as_str();
            problems.refuse(
                at,
                format!("got \"{earlier}\" and \"{pointer}\", expected none within another"),
            );
        }
    }
}

impl Value for Pointer {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let expected = match json.text().map(Self::parse) {
            Some(Ok(pointer)) => return Some(pointer),
            Some(Err(why)) => format!("{}: {why}", Self::expected(&())),
            None => Self::expected(&()),
        };

        problems.refuse(path, got(json, &expected));
        None
    }

    fn expected((): &()) -> String {
        "a JSON pointer such as \"/data/id\"".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Text {
            pattern: "^(/([^/~]|~[01])*)+$".to_owned(),
            allowed: Self::expected(&()),
            refused: Vec::new(),
        }
    }
}
