//! The options in a URL. Each means what it does to libpq, or is refused by its name.

use std::error::Error as _;
use std::path::Path;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

use super::tls::{Tls, Verification};
use crate::error::Error;

pub const EXPECTED: &str = "expected postgres://USER@HOST:PORT/DATABASE, with options such as ?sslmode=verify-full&sslrootcert=FILE";

/// Options that the driver lacks, each with the values that ask for no more than it does anyway. None stands for any.
const MET: [(&str, &[&str]); 11] = [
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
    others: Vec<String>,
}

impl Options {
    /// Files are relative to `folder`.
    pub fn parse(query: &str, folder: &Path) -> Result<Self, Error> {
        let mut options = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            options.read(
                name,
                &percent_decode_str(value).decode_utf8_lossy(),
                pair,
                folder,
            )?;
        }
        if options.tls.certificate.is_some() != options.tls.key.is_some() {
            return Err(Error::invalid("sslcert and sslkey need each other"));
        }
        Ok(options)
    }

    fn read(&mut self, name: &str, value: &str, pair: &str, folder: &Path) -> Result<(), Error> {
        if let Some((_, values)) = MET.iter().find(|(known, _)| *known == name) {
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
                (self.has_system_roots, self.tls.authorities) = (true, None)
            }
            ("sslrootcert", _) => {
                (self.has_system_roots, self.tls.authorities) = (false, Some(folder.join(value)))
            }
            ("sslcert", _) => self.tls.certificate = Some(folder.join(value)),
            ("sslkey", _) => self.tls.key = Some(folder.join(value)),
            // A primary that is read-only would refuse each claim.
            ("target_session_attrs", "primary") => self.others.push(format!("{name}=read-write")),
            ("keepalives_count", _) => {
                self.others
                    .push(pair.replacen(name, "keepalives_retries", 1))
            }
            // The driver reads seconds, and libpq milliseconds.
            ("tcp_user_timeout", _) if let Ok(millis) = value.parse::<u64>() => {
                self.others
                    .push(format!("{name}={}", millis.div_ceil(1000)));
            }
            _ => self.others.push(pair.to_owned()),
        }
        Ok(())
    }

    /// The driver's settings for the URL without its query.
    pub fn config(&self, base: &str) -> Result<Config, Error> {
        let parse = |query: &str| format!("{base}?{query}").parse::<Config>();
        let own = parse("").map_err(|_| Error::invalid(EXPECTED))?;
        let all = parse(&self.others.join("&")).map_err(|_| Error::invalid(self.refusal()))?;
        // libpq takes the option in place of the address, and the driver would try the address first.
        let has_two = |name| {
            Error::invalid(format!(
                "{name} is in the address and among the options: leave out one"
            ))
        };
        match (own.get_hosts(), all.get_hosts()) {
            ([], _) => Ok(all),
            (hosts, with_options) if hosts != with_options => Err(has_two("host")),
            _ if all
                .get_ports()
                .iter()
                .any(|port| !own.get_ports().contains(port)) =>
            {
                Err(has_two("port"))
            }
            _ => Ok(all),
        }
    }

    /// Only a server on this machine may do without TLS, unless the URL says so.
    pub fn tls(self, is_local: bool) -> Result<(SslMode, Tls), Error> {
        let is_plain = is_local && self.tls == Tls::default() && !self.has_system_roots;
        let usual = match () {
            () if self.demands_tls => "require",
            () if is_plain => "prefer",
            () => "verify-full",
        };
        let of_file = if self.tls.authorities.is_some() {
            Verification::Authority
        } else {
            Verification::None
        };
        let (mode, verification) = match self.mode.as_deref().unwrap_or(usual) {
            "disable" | "allow" | "prefer" if self.demands_tls || self.has_system_roots => {
                return Err(Error::invalid(
                    "sslmode: it allows what `ssl` or sslrootcert=system forbids: use verify-full",
                ));
            }
            "disable" => (SslMode::Disable, Verification::None),
            "allow" | "prefer" => (SslMode::Prefer, of_file),
            // Anybody gets a certificate for some name from those authorities.
            "require" | "verify-ca" if self.has_system_roots => {
                (SslMode::Require, Verification::Name)
            }
            "require" => (SslMode::Require, of_file),
            "verify-ca" => (SslMode::Require, Verification::Authority),
            "verify-full" => (SslMode::Require, Verification::Name),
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

    /// Names the first option that the driver refuses. Its own message could have a value, and so could what follows a password with `&`.
    fn refusal(&self) -> String {
        let is_word = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        };
        let pairs = self
            .others
            .iter()
            .filter_map(|pair| Some((pair.split_once('=')?.0, pair)));
        let refused = pairs
            .take_while(|(name, _)| *name != "password" && is_word(name))
            .find_map(|(name, pair)| {
                let error = format!("postgres://?{pair}").parse::<Config>().err()?;
                Some(
                    if error
                        .source()
                        .is_some_and(|why| why.to_string().starts_with("unknown option"))
                    {
                        format!("unknown option `{name}`: {EXPECTED}")
                    } else {
                        format!("{name}: this value is not supported")
                    },
                )
            });
        refused.unwrap_or_else(|| EXPECTED.to_owned())
    }
}
