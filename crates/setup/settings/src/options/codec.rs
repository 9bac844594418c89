//! Reads an option from the field `run` of a file, and writes it there for `init`.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_templates::starter::RunSetting;
use idempotency::config::shown;
use serde_json::{Value, json};

use crate::reader::Reader;

/// Rewrites a path so that it is right in the file that is being written.
pub type RebasePath<'a> = &'a dyn Fn(&Path) -> PathBuf;
type Read<T> = Box<dyn Fn(&mut Reader<'_>, &'static str) -> T>;

/// How one option is read from the field `run` of a file, and how `init` writes it there.
pub struct Codec<T> {
    read: Read<T>,
    write: fn(&T, RebasePath<'_>) -> Value,
    comment: &'static str,
}

/// One value, which is written as it is displayed.
pub fn value<T: Display + 'static, E: Display>(
    parse: impl Fn(&str) -> Result<T, E> + 'static,
) -> Codec<Option<T>> {
    Codec::new(
        move |reader, name| reader.value(name, &parse),
        |value, _| json!(value.as_ref().map(T::to_string)),
    )
}

/// A list, or its only item.
pub fn list<T: Display + 'static, E: Display>(
    parse: impl Fn(&str) -> Result<T, E> + 'static,
) -> Codec<Vec<T>> {
    Codec::new(
        move |reader, name| reader.list(name, &parse),
        |items, _| items.iter().map(T::to_string).collect(),
    )
}

/// A list that is written without brackets if it has one item.
pub fn texts() -> Codec<Vec<String>> {
    Codec::new(
        |reader, name| reader.list(name, str::parse::<String>),
        |items, _| {
            if let [only] = items.as_slice() {
                json!(only)
            } else {
                json!(items)
            }
        },
    )
}

pub fn duration(parse: fn(&str) -> Result<Duration, String>) -> Codec<Option<Duration>> {
    Codec::new(
        move |reader, name| reader.value(name, parse),
        |time, _| json!(time.map(shown)),
    )
}

pub fn text() -> Codec<Option<String>> {
    value(str::parse::<String>)
}

/// A text that `check` accepts.
pub fn checked<T, E: Display>(
    check: impl Fn(&str) -> Result<T, E> + 'static,
) -> Codec<Option<String>> {
    value(move |text| check(text).map(|_| text.to_owned()))
}

/// A path that is relative to the file.
pub fn path() -> Codec<Option<PathBuf>> {
    Codec::new(
        |reader, name| reader.text(name).map(|path| reader.folder().join(path)),
        |path, rebase| {
            json!(
                path.as_deref()
                    .map(|path| rebase(path).to_string_lossy().into_owned())
            )
        },
    )
}

pub fn switch() -> Codec<bool> {
    Codec::new(|reader, name| reader.switch(name), |is_on, _| json!(is_on))
}

/// A flag that a file can't have.
pub fn only_a_flag<T: Default + 'static>() -> Codec<T> {
    Codec::new(|_, _| T::default(), |_, _| Value::Null)
}

impl<T> Codec<T> {
    pub fn new(
        read: impl Fn(&mut Reader<'_>, &'static str) -> T + 'static,
        write: fn(&T, RebasePath<'_>) -> Value,
    ) -> Self {
        Self {
            read: Box::new(read),
            write,
            comment: "",
        }
    }

    /// What `init` writes above the option.
    pub fn comment(self, comment: &'static str) -> Self {
        Self { comment, ..self }
    }

    pub fn read(&self, reader: &mut Reader<'_>, name: &'static str) -> T {
        let value = (self.read)(reader, name);
        reader.set_comment(name, self.comment);
        value
    }

    pub fn write(
        &self,
        name: &'static str,
        value: &T,
        rebase: RebasePath<'_>,
    ) -> Option<RunSetting> {
        let value = (self.write)(value, rebase);
        (!value.is_null()).then_some(RunSetting {
            about: self.comment,
            name,
            value,
        })
    }
}
