//! Reads from the text of a Lua script which parts of a request it writes.

use crate::envoy::without_comments;

/// The methods that change a header. Their first argument is its name.
const HEADER_METHODS: [&str; 4] = [":replace", ":add", ":remove", ".replace"];
/// The functions that bring in code from elsewhere.
const LOADERS: [&str; 5] = ["require", "dofile", "loadfile", "loadstring", "load"];
/// The keywords after which a statement may not run.
const BRANCHES: [&str; 10] = [
    "and", "end", "for", "function", "goto", "if", "or", "repeat", "return", "while",
];

#[derive(Default)]
pub(crate) struct LuaWrites {
    /// In lower case.
    pub headers: Vec<String>,
    /// The headers that the script also reads, or adds a line to. The client's own value may stay.
    pub(crate) open_headers: Vec<String>,
    /// The known beginning, perhaps empty, of each header name that the script computes.
    pub(crate) header_prefixes: Vec<String>,
    pub(crate) has_body: bool,
    pub(crate) loads_code: bool,
}

impl LuaWrites {
    /// Adds what a script does with requests.
    pub fn read(&mut self, script: &str) {
        let code = without_response_handler(&without_comments(script));
        self.loads_code |= LOADERS
            .iter()
            .any(|loader| !arguments_of(&code, loader).is_empty());
        if !code.contains("envoy_on_request") {
            return;
        }

        self.has_body |= code.contains("setBytes");
        for method in HEADER_METHODS {
            for arguments in arguments_of(&code, method) {
                self.add_header(arguments);
            }
        }

        for method in [":get", ":add"] {
            let names = arguments_of(&code, method)
                .into_iter()
                .filter_map(leading_string);
            self.open_headers
                .extend(names.map(|(name, _)| name.to_ascii_lowercase()));
        }
    }

    fn add_header(&mut self, arguments: &str) {
        let Some((name, rest)) = leading_string(arguments) else {
            self.header_prefixes.push(String::new());
            return;
        };

        let name = name.to_ascii_lowercase();
        if rest.trim_start().starts_with("..") {
            self.header_prefixes.push(name);
        } else {
            self.headers.push(name);
        }
    }
}

/// Whether a script replaces or removes a header of each request, before it takes any decision.
pub(crate) fn always_replaces(script: &str, header: &str) -> bool {
    let code = without_comments(script);
    let Some((_, handler)) = code.split_once("function envoy_on_request") else {
        return false;
    };

    let is_separator = |letter: char| !letter.is_alphanumeric() && !"_-".contains(letter);
    let beginning: String = handler
        .split_inclusive(is_separator)
        .take_while(|word| !BRANCHES.contains(&word.trim_end_matches(is_separator)))
        .collect();

    [":replace", ":remove"]
        .into_iter()
        .flat_map(|method| arguments_of(&beginning, method))
        .filter_map(leading_string)
        .any(|(name, _)| name.eq_ignore_ascii_case(header))
}

/// Returns the code from the first argument on, for each call of a function whose name ends like
/// this.
fn arguments_of<'c>(code: &'c str, function: &str) -> Vec<&'c str> {
    let mut found = Vec::new();

    for (start, _) in code.match_indices(function) {
        let (before, call) = code.split_at(start);
        let is_within_name = !function.starts_with([':', '.'])
            && before.ends_with(|last: char| last.is_alphanumeric() || "_-\"'".contains(last));
        let rest = call.trim_start_matches(function).trim_start();

        if !is_within_name && rest.starts_with(['(', '"', '\'']) {
            found.push(rest.trim_start_matches('(').trim_start());
        }
    }

    found
}

/// Splits the code into the string with which it begins, and what follows. `None` if it begins
/// otherwise, or the string has an escape.
fn leading_string(code: &str) -> Option<(&str, &str)> {
    let quote = code.chars().next().filter(|first| "\"'".contains(*first))?;
    let (text, rest) = code.strip_prefix(quote)?.split_once(quote)?;

    (!text.contains('\\')).then_some((text, rest))
}

/// Removes `envoy_on_response`, if its indentation shows where it ends.
fn without_response_handler(code: &str) -> String {
    let Some((before, handler)) = code.split_once("function envoy_on_response") else {
        return code.to_owned();
    };

    let indentation = before.rsplit('\n').next().unwrap_or_default();
    match handler.split_once(&format!("\n{indentation}end")) {
        Some((body, after)) if !body.contains("function ") => format!("{before}{after}"),
        Some(_) | None => code.to_owned(),
    }
}
