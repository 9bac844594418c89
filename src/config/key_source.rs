//! The `key.from` setting and its sources.

use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{Items, Members, Setting, Value, ValueKind, description};
use super::scope::ATTRIBUTE_PATH;
use crate::encoding::json_pointer::Pointer;
use crate::http::header_names::{HOP_BY_HOP, REMOVED};

/// One item of `key.from`: the values of a request that together are the key. It has one part, or
/// those of `all`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySource(pub Vec<KeyPart>);

/// One value of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyPart {
    /// A request header, by lower-case name.
    Header(String),
    /// A query parameter.
    Query(String),
    /// A value in the body.
    Body(Pointer),
    /// An Envoy attribute.
    Property(Vec<String>),
    /// A top-level string field of a gRPC call's message, by number.
    Protobuf(u32),
}

pub(super) const KEY_HEADER: Text = Text::Header(&[
    (
        &[&REMOVED],
        "another header: this filter removes it from every request",
    ),
    (
        &[
            &HOP_BY_HOP,
            &["content-length", "host", "authorization", "cookie"],
        ],
        "a header that clients set to a new value for each operation",
    ),
]);

/// A protobuf field number has 29 bits.
const MAX_FIELD_NUMBER: u64 = (1 << 29) - 1;

const PARTS: Items<KeyPart> = Items {
    of: (),
    min: 2,
    max: 4,
    distinct: true,
    expected: "a list of 2 to 4 sources such as [{\"body\": \"/type\"}, {\"body\": \"/id\"}]",
};

/// Defines the key source settings, plus any extra fields.
macro_rules! key_settings {
    ($(#[doc = $about:literal])+ $name:ident: $expected:literal { $($more:tt)* }) => {
        settings! {
            $(#[doc = $about])+
            $name: One $expected {
                /// A request header.
                header: String [KEY_HEADER];
                /// A parameter of the query.
                query: String [Text::Printable(1, 256)];
                /// A string or an integer in a JSON body, by its JSON pointer (RFC 6901).
                body: Pointer;
                /// The first field of this name in a form.
                form: String [Text::Printable(1, 256)];
                /// An Envoy attribute, such as filter state or dynamic metadata.
                property: Vec<String> [ATTRIBUTE_PATH];
                /// A top-level string field of a gRPC call's message, by its number. It needs
                /// `"grpc": "protect"`.
                protobuf: u32 [1..=MAX_FIELD_NUMBER];
                $($more)*
            }
        }
    };
}

key_settings! {
    /// A place of the key.
    KeySourceSettings: "an object with exactly one of: header, query, body, form, property, protobuf, all, such as {\"body\": \"/id\"}" {
        /// Several values that are the key together. If one is absent, there is no key here.
        all: Vec<KeyPart> [PARTS];
    }
}

key_settings! {
    /// A part of the key.
    KeyPartSettings: "an object with exactly one of: header, query, body, form, property, protobuf, such as {\"body\": \"/id\"}" {}
}

/// Extracts the configured source.
macro_rules! key_part {
    ($settings:expr) => {{
        let settings = $settings;
        let header = settings.header.value().map(KeyPart::Header);
        header
            .or_else(|| settings.query.value().map(KeyPart::Query))
            .or_else(|| settings.body.value().map(KeyPart::Body))
            .or_else(|| {
                settings
                    .form
                    .get()
                    .map(|name| KeyPart::Body(Pointer::for_field(name)))
            })
            .or_else(|| settings.property.value().map(KeyPart::Property))
            .or_else(|| settings.protobuf.value().map(KeyPart::Protobuf))
    }};
}

impl Value for KeyPart {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        key_part!(KeyPartSettings::read(json, &(), path, problems)?)
    }

    fn expected((): &()) -> String {
        KeyPartSettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        KeyPartSettings::kind(&())
    }
}

impl Value for KeySource {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let settings = KeySourceSettings::read(json, &(), path, problems)?;
        let parts = match settings.all.value() {
            Some(parts) => parts,
            None => vec![key_part!(settings)?],
        };

        let has_wildcard =
            |part: &KeyPart| matches!(part, KeyPart::Body(pointer) if pointer.names_several());
        if parts.iter().any(has_wildcard) {
            problems.refuse(
                path,
                "a key is one value, and \"*\" names several: write a name or an index",
            );
        }

        Some(Self(parts))
    }

    fn expected((): &()) -> String {
        KeySourceSettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        KeySourceSettings::kind(&())
    }
}
