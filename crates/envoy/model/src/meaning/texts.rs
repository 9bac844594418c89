//! Finds what a format string, a CEL expression or a Lua script uses.

use super::table::{ApiMessage, Class};

/// Lua's ways to run code that the script doesn't show.
const LUA_LOADERS: [&str; 6] = ["require", "dofile", "loadfile", "loadstring", "load", "_G"];

/// A command, an attribute or a method in a text.
#[derive(Debug)]
pub struct Use {
    /// The name for a message, such as `%REQ%`.
    pub name: String,
    /// `None` if the table doesn't have the name.
    pub class: Option<Class>,
    /// The texts among which the namespace or key is, if it reads metadata or filter state.
    pub keys: Vec<String>,
}

/// Whether a string is a script for Envoy's Lua filter.
pub(crate) fn is_script(text: &str) -> bool {
    text.contains("envoy_on_")
}

/// Lists what a string uses, as a script or else as a format string.
pub fn uses(text: &str) -> Vec<Use> {
    if is_script(text) {
        return uses_of_script(text);
    }

    commands(text).iter().flat_map(Command::uses).collect()
}

/// A `%NAME%` or a `%NAME(ARGUMENTS)%`.
struct Command<'t> {
    name: &'t str,
    arguments: &'t str,
}

fn commands(mut text: &str) -> Vec<Command<'_>> {
    let mut found = Vec::new();

    while let Some((_, after_sign)) = text.split_once('%') {
        if let Some(after_escape) = after_sign.strip_prefix('%') {
            text = after_escape;
        } else if let Some((command, rest)) = Command::parse(after_sign) {
            found.push(command);
            text = rest;
        } else {
            text = after_sign;
        }
    }

    found
}

impl<'t> Command<'t> {
    /// Parses what follows an opening percent sign. Also returns the text after the closing one.
    fn parse(text: &'t str) -> Option<(Self, &'t str)> {
        let is_in_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
        let (name, rest) = text.split_at_checked(text.find(|c| !is_in_name(c))?)?;
        // A shorter one is an escape in a URL, such as `%C3`.
        if name.len() <= 2 {
            return None;
        }

        let Some(inside) = rest.strip_prefix('(') else {
            let arguments = "";
            return Some((Self { name, arguments }, after_closing_sign(rest)?));
        };

        // The arguments may have brackets and percent signs of their own.
        inside.match_indices(')').find_map(|(end, _)| {
            let arguments = inside.get(..end)?;
            let rest = after_closing_sign(inside.get(end + 1..)?)?;
            Some((Self { name, arguments }, rest))
        })
    }

    fn uses(&self) -> Vec<Use> {
        if matches!(self.name, "CEL" | "TYPED_CEL") {
            let mut uses = uses_of_expression(self.arguments);
            for used in &mut uses {
                used.name = format!("%{}%", self.name);
            }
            return uses;
        }

        // The router writes this state, also that of the execution listener.
        if self.name == "FILTER_STATE" && self.arguments == "num_internal_redirects:PLAIN" {
            return Vec::new();
        }

        // The first argument of `METADATA` says whose metadata it reads.
        let mut arguments = self.arguments.split(':');
        let entry = if self.name == "METADATA" {
            format!("METADATA({})", arguments.next().unwrap_or_default())
        } else {
            self.name.to_owned()
        };

        vec![Use {
            name: format!("%{}%", self.name),
            class: ApiMessage::Command.look_up(&entry).map(|entry| entry.class),
            keys: arguments.take(1).map(str::to_owned).collect(),
        }]
    }
}

/// Skips the optional `:LENGTH` and the percent sign with which a command ends.
fn after_closing_sign(text: &str) -> Option<&str> {
    let after_length = match text.strip_prefix(':') {
        Some(length) => length.trim_start_matches(|c: char| c.is_ascii_digit()),
        None => text,
    };

    after_length.strip_prefix('%')
}

/// Lists the attributes in a CEL expression, such as `request.headers`.
pub(crate) fn uses_of_expression(expression: &str) -> Vec<Use> {
    let source = Source::split(expression);
    let paths = source.code.split(|c: char| !is_in_word(c) && c != '.');

    paths
        .filter(|path| path.starts_with(|c: char| c.is_ascii_alphabetic()))
        .map(|path| Use {
            name: path.to_owned(),
            class: ApiMessage::Attribute.look_up(path).map(|entry| entry.class),
            keys: source.strings.clone(),
        })
        .collect()
}

/// Lists the methods that a script calls, and as unknown the functions by which it loads more code.
fn uses_of_script(script: &str) -> Vec<Use> {
    let source = Source::split(script);
    // Writing metadata needs none of the earlier filters'.
    let code = source.code.replace(":dynamicMetadata():set(", ":set(");
    let mut uses = Vec::new();

    for after_colon in code.split(':').skip(1) {
        let mut words = after_colon.trim_start().split(|c| !is_in_word(c));
        let method = words.next().unwrap_or_default();
        uses.push(Use {
            name: format!("the script's {method}"),
            class: ApiMessage::LuaMethod
                .look_up(method)
                .map(|entry| entry.class),
            keys: source.strings.clone(),
        });
    }

    for word in code.split(|c| !is_in_word(c)) {
        if LUA_LOADERS.contains(&word) {
            uses.push(Use {
                name: format!("the script's {word}"),
                class: None,
                keys: Vec::new(),
            });
        }
    }

    uses
}

const fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Lua or CEL, split into its code and its strings. Lua's comments are dropped.
#[derive(Default)]
struct Source {
    code: String,
    strings: Vec<String>,
}

impl Source {
    fn split(mut text: &str) -> Self {
        let mut source = Self::default();

        while let Some(first) = text.chars().next() {
            if let Some(comment) = text.strip_prefix("--") {
                let line = comment.split_once('\n').unwrap_or((comment, ""));
                text = split_long_string(comment).unwrap_or(line).1;
                source.code.push(' ');
            } else if let Some((string, rest)) = split_string(text) {
                text = rest;
                source.strings.push(string.to_owned());
                source.code.push_str("\"\"");
            } else {
                text = text.get(first.len_utf8()..).unwrap_or_default();
                source.code.push(first);
            }
        }

        source
    }
}

/// If the text begins with a string, returns its content and the text after it.
fn split_string(text: &str) -> Option<(&str, &str)> {
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        return split_long_string(text);
    };

    let inside = text.get(1..)?;
    let mut characters = inside.char_indices();
    while let Some((index, character)) = characters.next() {
        if character == quote {
            return Some((inside.get(..index)?, inside.get(index + 1..)?));
        }
        if character == '\\' {
            characters.next();
        }
    }

    None
}

/// Like `split_string`, for Lua's `[[…]]` and `[=[…]=]`.
fn split_long_string(text: &str) -> Option<(&str, &str)> {
    let after_bracket = text.strip_prefix('[')?;
    let after_level = after_bracket.trim_start_matches('=');
    let level = "=".repeat(after_bracket.len() - after_level.len());

    after_level
        .strip_prefix('[')?
        .split_once(&format!("]{level}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        uses(text).into_iter().map(|used| used.name).collect()
    }

    #[test]
    fn a_format_string_has_commands_but_no_escapes() {
        assert_eq!(
            names("100%%PROTOCOL %C3%A9 %START_TIME(%s)%%REQ(a):3% %CEL(size(request.path))% 5%"),
            ["%START_TIME%", "%REQ%", "%CEL%", "%CEL%"]
        );
    }

    #[test]
    fn a_script_has_calls_but_none_in_its_strings_and_comments() {
        let script = r#"function envoy_on_request(h) -- h:a() it's
            h:headers():get(":path\":b()") --[[ h:c()
            ]] h : connection() local x = [=[ ]] h:d() ]=] require "more" end"#;

        assert_eq!(
            names(script),
            ["headers", "get", "connection", "require"].map(|name| format!("the script's {name}"))
        );
    }
}
