//! Macros that define settings. Doc comments in their invocations appear in the reference.

use super::field::{Object, member_path};
use super::json::{Json, got};
use super::problem::Problems;
use super::value::{Members, Setting};

/// Settings that belong to one object.
pub(crate) trait Group: Default {
    /// The group's description.
    const ABOUT: &'static str;

    /// Reads these settings out of an object, which may have others.
    fn read_from(object: &mut Object<'_>, problems: &mut Problems) -> Self;

    /// Refuses the object at `path` for every required setting that it lacks.
    fn refuse_missing(&self, path: &str, problems: &mut Problems);

    /// Fills missing settings from `fallback`.
    fn merge(&mut self, fallback: &Self);

    /// Fills missing settings with built-in defaults.
    fn fill_defaults(&mut self);

    fn settings() -> Vec<Setting>;
}

/// Reads an object that has these settings and no others.
pub(crate) fn read_group<G: Group>(
    json: &Json,
    members: Members,
    expected: &str,
    path: &str,
    problems: &mut Problems,
) -> Option<G> {
    let mut object = Object::begin(json, path, expected, problems)?;
    let group = G::read_from(&mut object, problems);
    let given = object.refuse_unknown(problems);

    group.refuse_missing(path, problems);
    if members == Members::One && given.len() != 1 {
        problems.refuse(path, got(json, expected));
        return None;
    }

    Some(group)
}

/// Refuses an object that lacks a required setting.
pub(crate) fn refuse_absent(path: &str, name: &str, expected: &str, problems: &mut Problems) {
    problems.refuse_missing(
        &member_path(path, name),
        format!("missing, expected {expected}"),
    );
}

/// Defines types of settings that are one of several words.
macro_rules! words {
    ($(
        $(#[doc = $about:literal])+
        $visibility:vis enum $name:ident {
            $($(#[doc = $meaning:literal])+ $variant:ident = $word:literal,)+
        }
    )+) => {$(
        $(#[doc = $about])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
        $visibility enum $name {
            $($(#[doc = $meaning])+ $variant,)+
        }

        impl Value for $name {
            type Allowed = ();
            const ABOUT: &'static str = concat!($($about),+);

            fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
                let at = read_word(json, &[$($word),+], path, problems)?;
                [$(Self::$variant),+].get(at).copied()
            }

            fn expected((): &()) -> String {
                one_of(&[$($word),+])
            }

            fn kind((): &()) -> ValueKind {
                ValueKind::Words(vec![$(($word, concat!($($meaning),+))),+])
            }
        }
    )+};
}

/// Defines a [`Group`]: a struct that holds the settings as written.
///
/// Each is `name: type [what is allowed] = default;`. The default is JSON, and read as if it had
/// been given; `required` and no default at all are the alternatives. A setting without a comment
/// is described by that on its type.
///
/// With `: Any "…"` or `: One "…"`, the struct is the type of a setting, too: an object with any of
/// them, or with exactly one. The text describes valid values in errors. `Written => Checked` also
/// defines a struct of plain values, for an object whose settings all have defaults.
macro_rules! settings {
    ($(#[doc = $about:literal])+ $name:ident => $checked:ident: $members:ident $expected:literal {
        $($(#[doc = $description:literal])* $setting:ident: $type:ty $([$allowed:expr])? = $default:tt;)+
    }) => {
        settings! { $(#[doc = $about])+ $name: $members $expected {
            $($(#[doc = $description])* $setting: $type $([$allowed])? = $default;)+
        } }

        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $checked {
            $($(#[doc = $description])* pub $setting: $type,)+
        }

        impl $name {
            /// Returns `None` if a setting is invalid.
            pub(in crate::config) fn checked(&self) -> Option<$checked> {
                Some($checked { $($setting: self.$setting.value()?,)+ })
            }
        }
    };
    ($(#[doc = $about:literal])+ $name:ident $(: $members:ident $expected:literal)? {
        $($(#[doc = $description:literal])* $setting:ident: $type:ty $([$allowed:expr])? $(= $default:tt)?;)+
    }) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, Default)]
        pub(in crate::config) struct $name {
            $(pub(in crate::config) $setting: Field<$type>,)+
        }

        impl Group for $name {
            const ABOUT: &'static str = concat!($($about),+);

            fn read_from(object: &mut Object<'_>, problems: &mut Problems) -> Self {
                let mut group = Self::default();
                $(group.$setting.read(object, name!($setting), &allowed!($($allowed)?), problems);)+
                group
            }

            fn refuse_missing(&self, path: &str, problems: &mut Problems) {
                $(if is_required!($($default)?) && self.$setting.is_absent() {
                    let expected = <$type>::expected(&allowed!($($allowed)?));
                    refuse_absent(path, name!($setting), &expected, problems);
                })+
            }

            fn merge(&mut self, fallback: &Self) {
                $(self.$setting.inherit(&fallback.$setting);)+
            }

            fn fill_defaults(&mut self) {
                $(self.$setting.use_built_in(default!($($default)?), &allowed!($($allowed)?));)+
            }

            fn settings() -> Vec<Setting> {
                vec![$(Setting {
                    name: name!($setting),
                    kind: <$type>::kind(&allowed!($($allowed)?)),
                    is_required: is_required!($($default)?),
                    default: default!($($default)?),
                    description: description(concat!($($description),*), <$type as Value>::ABOUT),
                },)+]
            }
        }

        $(impl Value for $name {
            type Allowed = ();
            const ABOUT: &'static str = <Self as Group>::ABOUT;

            fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
                read_group(json, Members::$members, $expected, path, problems)
            }

            fn expected((): &()) -> String {
                $expected.to_owned()
            }

            fn kind((): &()) -> ValueKind {
                ValueKind::Object(Self::settings(), Members::$members)
            }

            fn inherit(&mut self, fallback: &Self) {
                self.merge(fallback);
            }

            fn use_built_in(&mut self) {
                self.fill_defaults();
            }
        })?
    };
}

/// The name of a setting; `as` and `match` are keywords.
macro_rules! name {
    (r#as) => {
        "as"
    };
    (r#match) => {
        "match"
    };
    ($setting:ident) => {
        stringify!($setting)
    };
}

macro_rules! allowed {
    () => {
        ()
    };
    ($allowed:expr) => {
        $allowed
    };
}

macro_rules! is_required {
    (required) => {
        true
    };
    ($($default:tt)?) => {
        false
    };
}

macro_rules! default {
    ($(required)?) => {
        None
    };
    ($json:tt) => {
        Some(stringify!($json))
    };
}
