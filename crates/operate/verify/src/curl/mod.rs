//! Parses a curl command line. Errors quote no value, since any may be a credential.

mod request;
mod shell;
mod url;
mod words;

use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD as STANDARD, Engine as _};
use envoy_yaml::{File, InputError, decode_lossy, limits};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

pub use self::request::ClientRequest;
use self::shell::Word;

/// Far more than a server takes, and fewer than the HTTP client can hold.
const MAX_HEADERS: usize = 10_000;

/// A parsed command.
#[derive(Debug, Default)]
pub struct Curl {
    pub request: ClientRequest,
    pub transfer: Transfer,
    /// An option that changes how the request is sent, and that `transfer` can't express.
    pub unread_transfer: Option<String>,
    /// The headers whose value only a shell knows, each with a sentence that says so.
    pub unexpanded: Vec<(String, String)>,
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
    --fail-with-body -L --location -N --no-buffer -# --progress-bar --no-progress-meter -O \
    --remote-name -q --disable --retry-all-errors --retry-connrefused --basic --http2 -J --remote-header-name -R \
    --remote-time --remote-name-all --create-dirs --no-clobber --remove-on-error --fail-early --styled-output --no-styled-output \
    --no-progress-bar --suppress-connect-headers -Z --parallel";
const IRRELEVANT_WITH_VALUE: &str = "-m --max-time --connect-timeout --retry --retry-delay --retry-max-time \
    -o --output -w --write-out -c --cookie-jar -D --dump-header --max-redirs --output-dir --max-filesize -Y \
    --speed-limit -y --speed-time --etag-save --libcurl";
/// Options that change how the request is sent, but not the request itself.
const TRANSFER_OPTIONS: &str = "-0 --http1.0 --http3 --http3-only -1 --tlsv1 --tlsv1.0 --tlsv1.1 --tlsv1.2 --tlsv1.3 -4 \
    --ipv4 -6 --ipv6 -p --proxytunnel --proxy-insecure --location-trusted --post301 --post302 --post303 --no-keepalive \
    --tcp-nodelay --no-alpn --ssl-no-revoke --raw --trace-time --ssl-revoke-best-effort --ca-native --cert-status --no-sessionid \
    --tcp-fastopen --http0.9 --ignore-content-length --haproxy-protocol";
const TRANSFER_OPTIONS_WITH_VALUE: &str = "--connect-to --unix-socket --abstract-unix-socket -U --proxy-user --noproxy \
    --socks5 --socks5-hostname --interface --capath --cert-type --key-type --pass --ciphers --tls-max --pinnedpubkey \
    --limit-rate --keepalive-time --expect100-timeout --trace --trace-ascii --stderr --tls13-ciphers --curves \
    --crlfile --proxy-cacert --proxy-cert --proxy-key --proxy-header --preproxy --socks4 --socks4a --dns-servers --doh-url \
    --local-port --proto --proto-redir";
/// What `--data-urlencode` escapes. It writes a space as `+`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b' ');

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
    /// The size of the header lines and of `queries`.
    other_bytes: usize,
    cookies: Vec<String>,
    is_json: bool,
    sends_data_as_query: bool,
    /// The headers of options such as `-A`. One of `-H` wins over them.
    option_headers: BTreeMap<&'static str, String>,
    /// The names of the headers of `-H 'name;'`.
    empty_headers: Vec<String>,
    /// The token of `--oauth2-bearer`, which wins over a user and a password.
    bearer: Option<String>,
    has_no_globs: bool,
    keeps_path: bool,
}

impl Curl {
    /// Parses a shell command line, with or without the leading `curl`.
    pub fn parse(line: &str) -> Result<Self, InputError> {
        let curl = Self::parse_with_variables(line)?;

        match curl.unexpanded.first() {
            Some((_, why)) => Err(InputError(why.clone())),
            None => Ok(curl),
        }
    }

    /// Parses a command line like `parse`, but allows a shell variable in a header's value. The
    /// variable stays as it is written, and the header is listed in `unexpanded`.
    pub fn parse_with_variables(line: &str) -> Result<Self, InputError> {
        Self::read_words(line).map_err(InputError)
    }

    fn read_words(line: &str) -> Result<Self, String> {
        let is_program =
            |word: &Word| matches!(word.text.as_str(), "curl" | "curl.exe" | "/usr/bin/curl");
        // `"$(cat FILE)"` keeps the file's byte order mark.
        let words = shell::split(decode_lossy(line.as_bytes()).trim())?;
        let mut words = words.into_iter().skip_while(is_program);
        let mut parser = Parser::default();
        let mut unexpanded = Vec::new();

        while let Some(word) = words.next() {
            // A shell expansion is tolerated only in an option's value, not in its name or in a
            // URL.
            let (options, attached) = words::options_in(&word.text);
            let mut attached = match (attached, word.unexpanded) {
                (None, Some(why)) => return Err(why),
                (attached, unexpanded) => attached.map(|text| Word { text, unexpanded }),
            };

            for option in options {
                parser.apply_option(&option, || {
                    let value = attached
                        .take()
                        .or_else(|| words.next())
                        .ok_or_else(|| format!("{option} has no value"))?;
                    if let Some(why) = value.unexpanded {
                        let header = header_of(&option, &value.text).ok_or_else(|| why.clone())?;
                        unexpanded.push((header, why));
                    }
                    Ok(value.text)
                })?;
            }
            parser.check_size()?;
        }

        Ok(Self {
            unexpanded,
            ..parser.finish()?
        })
    }
}

/// The header that an option with this value sets, if its name is plain.
fn header_of(option: &str, value: &str) -> Option<String> {
    let name = match option {
        "-H" | "--header" => value.split_once(':')?.0.trim(),
        "-A" | "--user-agent" => "user-agent",
        "-e" | "--referer" => "referer",
        "-u" | "--user" | "--oauth2-bearer" => "authorization",
        "-b" | "--cookie" => "cookie",
        _ => return None,
    };

    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        .then(|| name.to_ascii_lowercase())
}

impl Parser {
    /// Applies one option, or a URL. Each call of `value` consumes the option's value from the
    /// command line. A value `@FILE` is read from disk.
    fn apply_option(
        &mut self,
        option: &str,
        mut value: impl FnMut() -> Result<String, String>,
    ) -> Result<(), String> {
        let mut set_header = |name, value| drop(self.option_headers.insert(name, value));

        match option {
            "-X" | "--request" => self.method = Some(value()?),
            "-I" | "--head" => self.method = Some("HEAD".to_owned()),
            "-H" | "--header" => self.add_headers(&literal_or_file(&value()?)?)?,
            "-A" | "--user-agent" => set_header("user-agent", value()?),
            "-e" | "--referer" => {
                set_header("referer", value()?.trim_end_matches(";auto").to_owned())
            }
            "--oauth2-bearer" => self.bearer = Some(value()?),
            "-u" | "--user" => {
                let user = value()?;
                if !user.contains(':') {
                    return Err(not_understood("-u without a colon and a password"));
                }
                set_header("authorization", basic_authorization(user.as_bytes()));
            }
            "-b" | "--cookie" => {
                let cookie = value()?;
                if !cookie.contains('=') {
                    return Err(not_understood("-b with a file"));
                }
                self.cookies.push(cookie);
            }
            "-d" | "--data" | "--data-ascii" => {
                let value = value()?;
                let mut bytes = literal_or_file(&value)?;
                // Like curl, which strips the line endings of a file.
                if value.starts_with('@') {
                    bytes.retain(|byte| !matches!(byte, b'\r' | b'\n'));
                }
                self.add_data(&bytes);
            }
            "--data-binary" => self.add_data(&literal_or_file(&value()?)?),
            "--data-raw" => self.add_data(value()?.as_bytes()),
            "--data-urlencode" => self.add_data(url_encoded(&value()?)?.as_bytes()),
            "--json" => {
                self.data
                    .get_or_insert_default()
                    .extend(literal_or_file(&value()?)?);
                self.is_json = true;
            }
            "--url-query" => {
                let value = value()?;
                let query = match value.strip_prefix('+') {
                    Some(raw) => raw.to_owned(),
                    None => url_encoded(&value)?,
                };
                self.other_bytes += query.len();
                self.queries.push(query);
            }
            "-G" | "--get" => self.sends_data_as_query = true,
            "-F" | "--form" | "--form-string" | "-T" | "--upload-file" => {
                return Err(format!(
                    "{option} is not read: give the body with --data-binary @FILE (or --body FILE of `explain`), and its \
                     content-type with -H"
                ));
            }
            "-g" | "--globoff" => self.has_no_globs = true,
            "--path-as-is" => {
                self.keeps_path = true;
                self.curl.unread_transfer = Some(option.to_owned());
            }
            "--url" => self.set_url(value()?)?,
            _ if option.starts_with('-') => self.apply_transfer_option(option, value)?,
            _ => self.set_url(option.to_owned())?,
        }

        Ok(())
    }

    /// Applies an option that leaves the request as it is, and refuses an unknown one.
    fn apply_transfer_option(
        &mut self,
        option: &str,
        mut value: impl FnMut() -> Result<String, String>,
    ) -> Result<(), String> {
        let transfer = &mut self.curl.transfer;

        match option {
            "-k" | "--insecure" => transfer.is_insecure = true,
            "--compressed" => transfer.is_compressed = true,
            "--http1.1" => transfer.protocol = Protocol::Http1,
            "--http2-prior-knowledge" => transfer.protocol = Protocol::Http2,
            "--cacert" => transfer.ca_file = Some(value()?),
            "-E" | "--cert" => transfer.certificate_file = Some(value()?),
            "--key" => transfer.key_file = Some(value()?),
            "--resolve" => transfer.resolve.push(value()?),
            "-x" | "--proxy" => transfer.proxy = Some(value()?).filter(|proxy| !proxy.is_empty()),
            _ if is_among(IRRELEVANT, option) => {}
            _ if is_among(IRRELEVANT_WITH_VALUE, option) => drop(value()?),
            _ if is_among(TRANSFER_OPTIONS, option) => {
                self.curl.unread_transfer = Some(option.to_owned())
            }
            _ if is_among(TRANSFER_OPTIONS_WITH_VALUE, option) => {
                value()?;
                self.curl.unread_transfer = Some(option.to_owned());
            }
            _ => {
                let name = option.split(['=', ' ']).next().unwrap_or_default();
                return Err(not_understood(name));
            }
        }

        Ok(())
    }

    /// Fails if the request is too large. Many options may each add a file.
    fn check_size(&self) -> Result<(), String> {
        let body_bytes = self.data.as_ref().map_or(0, Vec::len);
        limits::check_size(body_bytes + self.other_bytes)
            .map_err(|limit| format!("the request is {limit}"))
    }

    /// Adds the header of each line. As in curl, `name;` stands for a header with an empty value.
    fn add_headers(&mut self, lines: &[u8]) -> Result<(), String> {
        self.other_bytes += lines.len();
        let lines = String::from_utf8_lossy(lines);

        for line in lines.lines().filter(|line| !line.is_empty()) {
            check_room_for_header(self.curl.request.headers.len() + self.empty_headers.len())?;

            if let Some(name) = line.trim().strip_suffix(';')
                && !name.is_empty()
                && !name.contains([':', ';', ' '])
            {
                self.empty_headers.push(name.to_ascii_lowercase());
            } else {
                self.curl
                    .request
                    .add_header_line(line)
                    .ok_or("-H: expected 'name: value'")?;
            }
        }

        Ok(())
    }

    fn set_url(&mut self, url: String) -> Result<(), String> {
        match self.url.replace(url) {
            Some(_) => Err(not_understood(
                "a second URL, or another word without an option",
            )),
            None => Ok(()),
        }
    }

    /// Appends to the body, with a `&` between the parts as in curl.
    fn add_data(&mut self, bytes: &[u8]) {
        let data = self.data.get_or_insert_default();
        if !data.is_empty() {
            data.push(b'&');
        }
        data.extend(bytes);
    }

    /// Builds the request from the options that were read, with curl's defaults.
    fn finish(mut self) -> Result<Curl, String> {
        self.apply_url()?;
        self.apply_option_headers();
        self.apply_queries();
        self.apply_default_headers();

        let request = &mut self.curl.request;
        let default_method = if self.data.is_some() { "POST" } else { "GET" };
        request.method = self.method.unwrap_or_else(|| default_method.to_owned());
        request.body = self.data.unwrap_or_default();

        Ok(self.curl)
    }

    /// Sets the request's scheme, host and path as curl would send them. A user in the URL becomes
    /// Basic authentication, and a default port is dropped.
    fn apply_url(&mut self) -> Result<(), String> {
        let request = &mut self.curl.request;

        let url = self.url.take().ok_or("there is no URL in it")?;
        let url = if self.has_no_globs {
            url
        } else {
            url::without_globs(&url)?
        };
        request.set_url(&url).ok_or("expected a URL with a host")?;
        if !self.keeps_path {
            request.path = url::without_dot_segments(&request.path);
        }

        if let Some((user, host)) = request.authority.rsplit_once('@') {
            let mut user: Vec<u8> = percent_decode_str(user).collect();
            if !user.contains(&b':') {
                user.push(b':');
            }
            self.option_headers
                .entry("authorization")
                .or_insert_with(|| basic_authorization(&user));
            request.authority = host.to_owned();
        }

        let default_port = if request.scheme == "https" {
            ":443"
        } else {
            ":80"
        };
        request.authority = request.authority.trim_end_matches(default_port).to_owned();

        Ok(())
    }

    /// Adds the headers of options such as `-A`, `-u` and `-b` unless `-H` gave them, and the empty
    /// ones.
    fn apply_option_headers(&mut self) {
        if let Some(token) = &self.bearer {
            self.option_headers
                .insert("authorization", format!("Bearer {token}"));
        }
        if !self.cookies.is_empty() {
            self.option_headers
                .insert("cookie", self.cookies.join("; "));
        }

        let request = &mut self.curl.request;
        for name in &self.empty_headers {
            request.headers.push((name.clone(), String::new()));
        }
        for (name, value) in &self.option_headers {
            request.add_header_if_absent(name, value);
        }
    }

    /// Appends `--url-query` to the path, or with `-G` the data.
    fn apply_queries(&mut self) {
        if self.sends_data_as_query
            && let Some(data) = self.data.take()
        {
            // Curl then leaves out `--url-query`.
            self.queries = vec![String::from_utf8_lossy(&data).into_owned()];
        }

        for query in &self.queries {
            self.curl.request.append_query(query);
        }
    }

    fn apply_default_headers(&mut self) {
        let request = &mut self.curl.request;

        if self.is_json {
            request.add_header_if_absent("content-type", "application/json");
            request.add_header_if_absent("accept", "application/json");
        } else if self.data.is_some() {
            request.add_header_if_absent("content-type", "application/x-www-form-urlencoded");
        }
        request.add_header_if_absent("accept", "*/*");

        // `-H 'name:'` only keeps curl from sending a header of its own.
        request
            .headers
            .retain(|(name, value)| !value.is_empty() || self.empty_headers.contains(name));
    }
}

pub fn not_understood(part: &str) -> String {
    format!("not understood, and it may change the request: {part}")
}

/// Fails if a request that has `count` headers can't take another.
pub(crate) fn check_room_for_header(count: usize) -> Result<(), String> {
    if count >= MAX_HEADERS {
        return Err(format!("more than the limit of {MAX_HEADERS} headers"));
    }
    Ok(())
}

fn basic_authorization(user: &[u8]) -> String {
    format!("Basic {}", STANDARD.encode(user))
}

/// The value itself, or the content of the file for `@FILE`.
fn literal_or_file(value: &str) -> Result<Vec<u8>, String> {
    let Some(file) = value.strip_prefix('@') else {
        return Ok(value.as_bytes().to_vec());
    };
    File::read(Path::new(file))
        .map(|file| file.bytes)
        .map_err(|error| error.0)
}

/// Like [`literal_or_file`], as text.
pub(crate) fn literal_or_text(value: &str) -> Result<String, String> {
    let Some(file) = value.strip_prefix('@') else {
        return Ok(value.to_owned());
    };
    File::read(Path::new(file))
        .and_then(|file| Ok(file.text()?.into_owned()))
        .map_err(|error| error.0)
}

/// Encodes `TEXT`, `NAME=TEXT` or `NAME@FILE` as `--data-urlencode` does.
fn url_encoded(value: &str) -> Result<String, String> {
    let (name, bytes) = if let Some((name, text)) = value.split_once('=') {
        (name, text.as_bytes().to_vec())
    } else if let Some((name, file)) = value.split_once('@') {
        (name, literal_or_file(&format!("@{file}"))?)
    } else {
        ("", value.as_bytes().to_vec())
    };

    let encoded = percent_encode(&bytes, ESCAPED)
        .to_string()
        .replace(' ', "+");
    Ok(if name.is_empty() {
        encoded
    } else {
        format!("{name}={encoded}")
    })
}
