//! Parses a request from a curl command line or a HAR file.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD as STANDARD, Engine as _};
use serde_json::Value;

use crate::exit::Failure;
use crate::manifest::File;

/// A request as its client sends it.
#[derive(Debug, Default)]
pub struct Given {
    pub method: String,
    /// Empty without a URL. It decides which port is the default one.
    pub scheme: String,
    pub authority: String,
    /// Includes the query.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// Options of curl that take a value and don't affect the request.
const OF_THE_TRANSFER: [&str; 21] = [
    "-m",
    "--max-time",
    "--connect-timeout",
    "--retry",
    "--retry-delay",
    "--retry-max-time",
    "-o",
    "--output",
    "-w",
    "--write-out",
    "-x",
    "--proxy",
    "--cacert",
    "-E",
    "--cert",
    "--key",
    "--resolve",
    "--connect-to",
    "-c",
    "--cookie-jar",
    "--unix-socket",
];

impl Given {
    /// Parses a shell command line, with or without the leading `curl`.
    pub fn from_curl(line: &str) -> Result<Self, Failure> {
        let wrong = |what: &str| Failure::usage(format!("--curl: {what}"));
        let words = shlex::split(&line.replace("\\\n", " ")).ok_or_else(|| wrong("a quote is not closed"))?;
        let mut words = words.into_iter().skip_while(|word| word == "curl").flat_map(split_option);
        let (mut given, mut url, mut data) = (Self::default(), None, Vec::<Vec<u8>>::new());
        let (mut method, mut is_query, mut is_form) = (None, false, false);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| wrong(&format!("{word} has no value")));
            match word.as_str() {
                "-X" | "--request" => method = Some(value()?),
                "-H" | "--header" => {
                    given.header(&value()?).ok_or_else(|| wrong("-H: expected 'name: value'"))?
                }
                "-A" | "--user-agent" => given.headers.push(("user-agent".to_owned(), value()?)),
                "-b" | "--cookie" => given.headers.push(("cookie".to_owned(), value()?)),
                "-u" | "--user" => {
                    let credentials = format!("Basic {}", STANDARD.encode(value()?));
                    given.headers.push(("authorization".to_owned(), credentials));
                }
                "-d" | "--data" | "--data-ascii" | "--data-binary" => {
                    data.push(content(&value()?, word != "--data-binary")?);
                    is_form = true;
                }
                "--data-raw" => {
                    data.push(value()?.into_bytes());
                    is_form = true;
                }
                "--json" => {
                    data.push(content(&value()?, false)?);
                    for name in ["content-type", "accept"] {
                        given.headers.push((name.to_owned(), "application/json".to_owned()));
                    }
                }
                "--url" => url = Some(value()?),
                "-G" | "--get" => is_query = true,
                "-I" | "--head" => method = Some("HEAD".to_owned()),
                "-F" | "--form" | "-T" | "--upload-file" | "--data-urlencode" => {
                    return Err(wrong(&format!(
                        "{word} is not read: give the body with --body FILE, and its content-type with -H"
                    )));
                }
                option if OF_THE_TRANSFER.contains(&option) => drop(value()?),
                option if option.starts_with('-') => {}
                _ => url = Some(word),
            }
        }
        let body = data.join(&b'&');
        given
            .url(&url.ok_or_else(|| wrong("there is no URL in it"))?)
            .ok_or_else(|| wrong("expected a URL with a host"))?;
        given.method =
            method.unwrap_or_else(|| if body.is_empty() || is_query { "GET" } else { "POST" }.to_owned());
        if is_query {
            let join = if given.path.contains('?') { '&' } else { '?' };
            given.path = format!("{}{join}{}", given.path, String::from_utf8_lossy(&body));
            return Ok(given);
        }
        if is_form && !given.headers.iter().any(|(name, _)| name == "content-type") {
            given.headers.push(("content-type".to_owned(), "application/x-www-form-urlencoded".to_owned()));
        }
        Ok(Self { body, ..given })
    }

    /// Parses one HAR entry. From a whole file, it takes the last request with an unsafe method.
    pub fn from_har(path: &Path) -> Result<Self, Failure> {
        let file = File::read(path)?;
        let wrong = |what: &str| Failure::usage(format!("{}: {what}", file.name));
        let har: Value =
            serde_json::from_slice(file.text_bytes()?).map_err(|error| wrong(&error.to_string()))?;
        let is_unsafe = |entry: &&Value| {
            !matches!(
                entry.pointer("/request/method").and_then(Value::as_str),
                Some("GET" | "HEAD" | "OPTIONS")
            )
        };
        let entries = har.pointer("/log/entries").and_then(Value::as_array);
        let entry = entries.map_or(Some(&har), |entries| entries.iter().rfind(is_unsafe));
        let request = entry.and_then(|entry| entry.get("request"));
        let request = request.ok_or_else(|| {
            wrong("expected an entry of a HAR file, or a file with a POST or another unsafe request")
        })?;
        let text = |pointer: &str| request.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let mut given = Self { method: text("/method").to_owned(), ..Self::default() };
        given.url(text("/url")).ok_or_else(|| wrong("the request has no URL with a host"))?;
        for header in request.get("headers").and_then(Value::as_array).into_iter().flatten() {
            let part = |name| header.get(name).and_then(Value::as_str).unwrap_or_default();
            // Browsers list the pseudo headers of HTTP/2 too.
            if !part("name").starts_with(':') {
                given.headers.push((part("name").to_ascii_lowercase(), part("value").to_owned()));
            }
        }
        given.body = text("/postData/text").as_bytes().to_vec();
        Ok(given)
    }

    pub fn header(&mut self, line: &str) -> Option<()> {
        let (name, value) = line.split_once(':').filter(|(name, _)| !name.is_empty())?;
        self.headers.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
        Some(())
    }

    fn url(&mut self, url: &str) -> Option<()> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        self.scheme = scheme.to_ascii_lowercase();
        let rest = rest.split('#').next()?;
        let end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at_checked(end)?;
        authority.clone_into(&mut self.authority);
        self.path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        (!authority.is_empty()).then_some(())
    }
}

/// Splits `-XPOST` into `-X POST`. curl has no `--request=POST` form, and `-sS` takes no value.
fn split_option(word: String) -> Vec<String> {
    let takes_value = ["-X", "-H", "-d", "-u", "-b", "-A", "-o", "-m", "-w", "-x"];
    match word.split_at_checked(2) {
        Some((option, value)) if takes_value.contains(&option) && !value.is_empty() => {
            vec![option.to_owned(), value.to_owned()]
        }
        Some(_) | None => vec![word],
    }
}

/// Reads the file for `@FILE`. Like curl, `-d` strips its line endings.
fn content(value: &str, is_text: bool) -> Result<Vec<u8>, Failure> {
    let Some(file) = value.strip_prefix('@') else { return Ok(value.as_bytes().to_vec()) };
    let mut bytes = File::read(Path::new(file))?.bytes;
    if is_text {
        bytes.retain(|byte| !matches!(byte, b'\r' | b'\n'));
    }
    Ok(bytes)
}
