//! Parses a curl command line. Errors quote no value, since any may be a credential.

mod given;
mod words;

use std::path::Path;

use base64::prelude::{BASE64_STANDARD as STANDARD, Engine as _};
use url::form_urlencoded::byte_serialize;

pub use self::given::Given;
use crate::manifest::File;

/// A parsed command.
#[derive(Debug, Default)]
pub struct Curl {
    pub request: Given,
    pub transfer: Transfer,
    /// The parts that were left out, though curl may send something else because of them.
    pub not_understood: Vec<String>,
}

/// How the request reaches the server.
#[derive(Debug, Default, Clone)]
pub struct Transfer {
    pub is_insecure: bool,
    pub is_compressed: bool,
    pub protocol: Protocol,
    pub ca_file: Option<String>,
    pub certificate_file: Option<String>,
    pub key_file: Option<String>,
    /// Entries of the form `HOST:PORT:ADDRESS`.
    pub resolve: Vec<String>,
    pub proxy: Option<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2 if TLS offers it.
    #[default]
    Negotiated,
    Http1,
    Http2,
}

/// Options that affect only curl's output, its patience, or what it does after a response.
const IRRELEVANT: &str = "-s --silent -S --show-error -v --verbose -i --include --show-headers -f --fail \
    --fail-with-body -L --location -g --globoff -N --no-buffer -# --progress-bar --no-progress-meter -O \
    --remote-name -q --disable --retry-all-errors --retry-connrefused --basic --http2";
const IRRELEVANT_WITH_VALUE: &str = "-m --max-time --connect-timeout --retry --retry-delay --retry-max-time \
    -o --output -w --write-out -c --cookie-jar -D --dump-header --max-redirs";
/// Their value must not be taken for the URL.
const UNSUPPORTED_WITH_VALUE: &str = "--connect-to --unix-socket -K --config -U --proxy-user --aws-sigv4";

fn is_among(options: &str, option: &str) -> bool {
    options.split(' ').any(|known| known == option)
}

/// A command whose options are being read.
#[derive(Default)]
struct Parser {
    curl: Curl,
    url: Option<String>,
    method: Option<String>,
    data: Option<Vec<u8>>,
    queries: Vec<String>,
    cookies: Vec<String>,
    is_json: bool,
    is_query: bool,
}

impl Curl {
    /// Parses a shell command line, with or without the leading `curl`.
    pub fn parse(line: &str) -> Result<Self, String> {
        let line = line.replace("\\\r\n", " ").replace("\\\n", " ");
        let words = shlex::split(line.trim()).ok_or("a quote is not closed")?;
        let (mut words, mut parser) =
            (words.into_iter().skip_while(|word| word == "curl"), Parser::default());
        if words::needs_shell(&line) {
            parser.leave_out("what only a shell expands ($NAME, $(…), $'…')");
        }
        while let Some(word) = words.next() {
            let (options, mut attached) = words::options_in(&word);
            for option in options {
                parser.read(&option, || {
                    attached.take().or_else(|| words.next()).ok_or_else(|| format!("{option} has no value"))
                })?;
            }
        }
        parser.finish()
    }
}

impl Parser {
    fn leave_out(&mut self, what: &str) {
        self.curl.not_understood.push(what.to_owned());
    }

    fn read(
        &mut self,
        option: &str,
        mut value: impl FnMut() -> Result<String, String>,
    ) -> Result<(), String> {
        let Curl { request, transfer, .. } = &mut self.curl;
        let mut header = |name: &str, value: String| request.headers.push((name.to_owned(), value));
        match option {
            "-X" | "--request" => self.method = Some(value()?),
            "-I" | "--head" => self.method = Some("HEAD".to_owned()),
            "-H" | "--header" => {
                for line in
                    String::from_utf8_lossy(&content(&value()?)?).lines().filter(|line| !line.is_empty())
                {
                    request.header(line).ok_or("-H: expected 'name: value'")?;
                }
            }
            "-A" | "--user-agent" => header("user-agent", value()?),
            "-e" | "--referer" => header("referer", value()?),
            "--oauth2-bearer" => header("authorization", format!("Bearer {}", value()?)),
            "-u" | "--user" => {
                let user = value()?;
                header("authorization", format!("Basic {}", STANDARD.encode(&user)));
                if !user.contains(':') {
                    self.leave_out("-u without a colon and a password");
                }
            }
            "-b" | "--cookie" => {
                let cookie = value()?;
                if !cookie.contains('=') {
                    self.leave_out("-b with a file");
                }
                self.cookies.push(cookie);
            }
            "-d" | "--data" | "--data-ascii" => {
                let value = value()?;
                let mut bytes = content(&value)?;
                // Like curl, which strips the line endings of a file.
                bytes.retain(|byte| !value.starts_with('@') || !matches!(byte, b'\r' | b'\n'));
                self.add_data(&bytes);
            }
            "--data-binary" => self.add_data(&content(&value()?)?),
            "--data-raw" => self.add_data(value()?.as_bytes()),
            "--data-urlencode" => self.add_data(url_encoded(&value()?)?.as_bytes()),
            "--json" => {
                self.data.get_or_insert_default().extend(content(&value()?)?);
                self.is_json = true;
            }
            "--url-query" => {
                let value = value()?;
                self.queries.push(
                    value.strip_prefix('+').map_or_else(|| url_encoded(&value), |raw| Ok(raw.to_owned()))?,
                );
            }
            "-G" | "--get" => self.is_query = true,
            "-F" | "--form" | "--form-string" | "-T" | "--upload-file" => {
                return Err(format!(
                    "{option} is not read: give the body with --data-binary @FILE (or --body FILE of `explain`), and its \
                     content-type with -H"
                ));
            }
            "-k" | "--insecure" => transfer.is_insecure = true,
            "--compressed" => transfer.is_compressed = true,
            "--http1.1" => transfer.protocol = Protocol::Http1,
            "--http2-prior-knowledge" => transfer.protocol = Protocol::Http2,
            "--cacert" => transfer.ca_file = Some(value()?),
            "-E" | "--cert" => transfer.certificate_file = Some(value()?),
            "--key" => transfer.key_file = Some(value()?),
            "--resolve" => transfer.resolve.push(value()?),
            "-x" | "--proxy" => transfer.proxy = Some(value()?).filter(|proxy| !proxy.is_empty()),
            "--url" => self.set_url(value()?),
            _ if is_among(IRRELEVANT, option) => {}
            _ if is_among(IRRELEVANT_WITH_VALUE, option) => drop(value()?),
            _ if option.starts_with('-') => {
                if is_among(UNSUPPORTED_WITH_VALUE, option) {
                    value()?;
                }
                self.leave_out(option.split(['=', ' ']).next().unwrap_or_default());
            }
            _ => self.set_url(option.to_owned()),
        }
        Ok(())
    }

    fn set_url(&mut self, url: String) {
        if self.url.replace(url).is_some() {
            self.leave_out("a second URL, or another word without an option");
        }
    }

    fn add_data(&mut self, bytes: &[u8]) {
        let data = self.data.get_or_insert_default();
        if !data.is_empty() {
            data.push(b'&');
        }
        data.extend(bytes);
    }

    fn finish(mut self) -> Result<Curl, String> {
        let request = &mut self.curl.request;
        request.url(&self.url.ok_or("there is no URL in it")?).ok_or("expected a URL with a host")?;
        if !self.cookies.is_empty() {
            request.headers.push(("cookie".to_owned(), self.cookies.join("; ")));
        }
        if let Some(data) = self.data.take_if(|_| self.is_query) {
            request.append_query(&String::from_utf8_lossy(&data));
        }
        for query in &self.queries {
            request.append_query(query);
        }
        if self.is_json {
            request.default_header("content-type", "application/json");
            request.default_header("accept", "application/json");
        } else if self.data.is_some() {
            request.default_header("content-type", "application/x-www-form-urlencoded");
        }
        request.method =
            self.method.unwrap_or_else(|| if self.data.is_some() { "POST" } else { "GET" }.to_owned());
        request.body = self.data.unwrap_or_default();
        Ok(self.curl)
    }
}

/// The value itself, or the content of the file for `@FILE`.
pub fn content(value: &str) -> Result<Vec<u8>, String> {
    let Some(file) = value.strip_prefix('@') else { return Ok(value.as_bytes().to_vec()) };
    File::read(Path::new(file)).map(|file| file.bytes).map_err(|failure| failure.message)
}

/// Encodes `TEXT`, `NAME=TEXT` or `NAME@FILE` as `--data-urlencode` does.
fn url_encoded(value: &str) -> Result<String, String> {
    let (name, bytes) = match (value.split_once('='), value.split_once('@')) {
        (Some((name, text)), _) => (name, text.as_bytes().to_vec()),
        (None, Some((name, file))) => (name, content(&format!("@{file}"))?),
        (None, None) => ("", value.as_bytes().to_vec()),
    };
    let encoded: String = byte_serialize(&bytes).collect();
    Ok(if name.is_empty() { encoded } else { format!("{name}={encoded}") })
}
