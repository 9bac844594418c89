//! The options in a URL. Each means what it does to libpq, or is refused by its name.

use std::error::Error as _;
use std::path::Path;

use idempotency_transport::tls::Verification;
use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

use super::tls::Tls;
use crate::error::Error;

pub const EXPECTED: &str = "expected postgres://USER@HOST:PORT/DATABASE, with options such as ?sslmode=verify-full&sslrootcert=FILE";

/// Options that the driver lacks, each with the values that ask for no more than it does anyway. An
/// empty list accepts any value.
const IGNORABLE: [(&str, &[&str]); 11] = [
    ("gssencmode", &["disable", "prefer"]),
    ("gssdelegation", &["0"]),
    ("gsslib", &[]),
    ("krbsrvname", &[]),
    ("sslcompression", &[]),
    ("sslsni", &["1"]),
    ("sslcertmode", &["allow"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("client_encoding", &[]),
    ("fallback_application_name", &[]),
];

#[derive(Default)]
pub struct Options {
    tls: Tls,
    mode: Option<String>,
    /// `ssl=true` or `requiressl=1`.
    demands_tls: bool,
    has_system_roots: bool,
    /// The pairs for the driver, in its spelling.
    for_driver: Vec<String>,
}

impl Options {
    /// Parses the query of a URL. Files are relative to `folder`.
    pub fn parse(query: &str, folder: &Path) -> Result<Self, Error> {
        let mut options = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decode_str(value).decode_utf8_lossy();
            options.add_option(name, &value, pair, folder)?;
        }

        if options.tls.certificate.is_some() != options.tls.key.is_some() {
            return Err(Error::invalid("sslcert and sslkey need each other"));
        }
        Ok(options)
    }

    /// Takes in one option: checks it, keeps it as a TLS setting, or passes it on to the driver.
    /// `value` is decoded, and `pair` is `name=value` as the URL has it.
    fn add_option(
        &mut self,
        name: &str,
        value: &str,
        pair: &str,
        folder: &Path,
    ) -> Result<(), Error> {
        if let Some((_, values)) = IGNORABLE.iter().find(|(known, _)| *known == name) {
            if values.is_empty() || values.contains(&value) {
                return Ok(());
            }
            return Err(Error::invalid(format!(
                "{name}: only {} is supported",
                values.join(" or ")
            )));
        }

        match (name, value) {
            ("sslmode", _) => self.mode = Some(value.to_owned()),
            ("ssl", "true") | ("requiressl", "1") => self.demands_tls = true,
            ("requiressl", "0") => {}
            ("sslrootcert", "system") => {
                self.has_system_roots = true;
                self.tls.ca_file = None;
            }
            ("sslrootcert", _) => {
                self.has_system_roots = false;
                self.tls.ca_file = Some(folder.join(value));
            }
            ("sslcert", _) => self.tls.certificate = Some(folder.join(value)),
            ("sslkey", _) => self.tls.key = Some(folder.join(value)),
            ("sslnegotiation", _) => {
                self.tls.is_direct = value == "direct";
                self.for_driver.push(pair.to_owned());
            }
            // A primary that is read-only would refuse each claim.
            ("target_session_attrs", "primary") => {
                self.for_driver.push(format!("{name}=read-write"))
            }
            ("keepalives_count", _) => {
                self.for_driver
                    .push(pair.replacen(name, "keepalives_retries", 1))
            }
            // The driver reads seconds, and libpq milliseconds.
            ("tcp_user_timeout", _) if let Ok(millis) = value.parse::<u64>() => {
                self.for_driver
                    .push(format!("{name}={}", millis.div_ceil(1000)));
            }
            _ => self.for_driver.push(pair.to_owned()),
        }

        Ok(())
    }

    /// Builds the driver's settings from `base`, the URL without its query, and the options for the
    /// driver. Fails if an option names another host or port than `base`.
    pub fn config(&self, base: &str) -> Result<Config, Error> {
        let parse = |query: &str| format!("{base}?{query}").parse::<Config>();
        let without_options = parse("").map_err(|_| Error::invalid(EXPECTED))?;
        let with_options = parse(&self.for_driver.join("&"))
            .map_err(|_| Error::invalid(self.describe_refused_option()))?;

        // libpq takes the option in place of the address, and the driver would try the address
        // first.
        let given_twice = |name| {
            Error::invalid(format!(
                "{name} is in the address and among the options: leave out one"
            ))
        };
        if !without_options.get_hosts().is_empty() {
            if without_options.get_hosts() != with_options.get_hosts() {
                return Err(given_twice("host"));
            }
            if with_options
                .get_ports()
                .iter()
                .any(|port| !without_options.get_ports().contains(port))
            {
                return Err(given_twice("port"));
            }
        }

        Ok(with_options)
    }

    /// The variables that libpq would read, because the URL lacks their options.
    pub fn variables_of_libpq(&self) -> Vec<&'static str> {
        let mut variables = Vec::new();
        if self.mode.is_none() {
            variables.push("PGSSLMODE");
        }
        if self.tls.ca_file.is_none() && !self.has_system_roots {
            variables.push("PGSSLROOTCERT");
        }
        if self.tls.certificate.is_none() {
            variables.extend(["PGSSLCERT", "PGSSLKEY"]);
        }

        variables
    }

    /// Decides whether to use TLS, and what to verify. Without `sslmode` or `ssl`, that is
    /// `verify-full`, except for a server on this machine with no TLS option, which gets `prefer`.
    pub fn tls(self, is_local: bool) -> Result<(SslMode, Tls), Error> {
        let is_local_without_tls_options =
            is_local && self.tls == Tls::default() && !self.has_system_roots;
        let default_mode = if self.demands_tls {
            "require"
        } else if is_local_without_tls_options {
            "prefer"
        } else {
            "verify-full"
        };
        let ca_if_given = if self.tls.ca_file.is_some() {
            Verification::Ca
        } else {
            Verification::None
        };

        let (mode, verification) = match self.mode.as_deref().unwrap_or(default_mode) {
            "disable" | "allow" | "prefer" if self.demands_tls || self.has_system_roots => {
                return Err(Error::invalid(
                    "sslmode: it allows what `ssl` or sslrootcert=system forbids: use verify-full",
                ));
            }
            "disable" => (SslMode::Disable, Verification::None),
            "allow" | "prefer" => (SslMode::Prefer, ca_if_given),
            // Anybody gets a certificate for some name from the machine's CAs.
            "require" if self.has_system_roots => (SslMode::Require, Verification::CommonName),
            "verify-ca" if self.tls.ca_file.is_none() => {
                (SslMode::Require, Verification::CommonName)
            }
            "require" => (SslMode::Require, ca_if_given),
            "verify-ca" => (SslMode::Require, Verification::Ca),
            "verify-full" => (SslMode::Require, Verification::CommonName),
            _ => {
                return Err(Error::invalid(
                    "sslmode: expected verify-full, verify-ca, require, prefer or disable",
                ));
            }
        };

        Ok((
            mode,
            Tls {
                verification,
                ..self.tls
            },
        ))
    }

    /// Words the error for the first option that the driver refuses, without its value, which the
    /// driver's own message could show. It names nothing after a password, because that may be the
    /// rest of a password with `&` in it.
    fn describe_refused_option(&self) -> String {
        for pair in &self.for_driver {
            let Some((name, _)) = pair.split_once('=') else {
                continue;
            };
            if name == "password" || !is_word(name) {
                break;
            }

            let Err(error) = format!("postgres://?{pair}").parse::<Config>() else {
                continue;
            };
            let is_unknown = error
                .source()
                .is_some_and(|why| why.to_string().starts_with("unknown option"));
            return if is_unknown {
                format!("unknown option `{name}`: {EXPECTED}")
            } else {
                format!("{name}: this value is not supported")
            };
        }

        EXPECTED.to_owned()
    }
}

fn is_word(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
