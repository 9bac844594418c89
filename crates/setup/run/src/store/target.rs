//! Decides which store to serve, where and to whom: by the flags, or by the last output of `protect`.

use std::net::SocketAddr;
use std::path::PathBuf;

use envoy_yaml::Loaded;
use idempotency::config::DEFAULT_KEY_PREFIX;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::running::store_service::store_digest;
use idempotency_settings::{Client, Given, SERVICE_TOKEN as TOKEN, Settings, StoreArgs};
use idempotency_store_service::{self as service, Token};

use crate::Error;

const SECOND_TOKEN: &str = "IDEMPOTENCY_STORE_SECOND_TOKEN";

/// What the command line says.
#[derive(Clone, Copy)]
pub struct Flags<'a> {
    pub listen: Option<SocketAddr>,
    pub key_prefix: Option<&'a str>,
    pub store: &'a StoreArgs,
}

pub struct Target {
    pub settings: Settings,
    pub listen: SocketAddr,
    key_prefix: String,
    /// The name of the output, if its filter sends no token.
    tokenless_output: Option<String>,
    /// The content of `store_token_file`.
    token: Option<String>,
    /// The file of settings, unless the command line names the store.
    pub source: Option<PathBuf>,
}

impl Target {
    pub fn from_flags(flags: Flags<'_>, listen: SocketAddr) -> Result<Self, Error> {
        Ok(Self {
            settings: Settings::resolve(&Given::from(flags.store), None, Client::Service)?,
            listen,
            key_prefix: flags.key_prefix.unwrap_or(DEFAULT_KEY_PREFIX).to_owned(),
            tokenless_output: None,
            token: None,
            source: None,
        })
    }

    pub fn from_output(flags: Flags<'_>, last: &LastOutput) -> Result<Self, Error> {
        let name = last.path.display();
        let config = Loaded::deployed(&last.file.file, &last.file.plugin)?.config;

        let Some((redis, service)) = config
            .redis()
            .and_then(|redis| Some((redis, redis.service.as_ref()?)))
        else {
            return Err(Error::usage(format!(
                "the Envoy of {name} calls no store service, so it needs no `serve-store`"
            )));
        };
        let Some((store, listen)) = last.store().and_then(|store| Some((store, store.service?)))
        else {
            return Err(Error::usage(format!(
                "{name} doesn't name the store: run `idempotency protect`, or give --listen, --store and --key-prefix {}",
                shlex::try_quote(&redis.key_prefix).unwrap_or_default()
            )));
        };

        let settings =
            Settings::for_envoy_store(flags.store, store, &last.folder, Client::Service)?;
        let applied = store.store(&last.folder)?;
        if !settings.store.has_address_of(&applied) {
            return Err(Error::refused(format!(
                "{} names another store than {name}, where retries of earlier requests would run again: leave it out, or change \
                 envoy.store and run `idempotency protect`",
                settings.store.named_by().unwrap_or("--store")
            )));
        }

        Ok(Self {
            settings,
            listen: flags.listen.unwrap_or(listen),
            key_prefix: flags.key_prefix.unwrap_or(&redis.key_prefix).to_owned(),
            tokenless_output: service.token_env.is_none().then(|| name.to_string()),
            token: last.token_from_file()?,
            source: last.source(),
        })
    }

    /// The settings of a service that keeps each connection, and stops at once.
    pub fn service_settings(&self, needs_no_token: bool) -> Result<service::Settings, Error> {
        Ok(service::Settings {
            key_prefix: self.key_prefix.clone(),
            store_digest: store_digest(&self.settings.store),
            tokens: self.tokens(needs_no_token)?,
            ..service::Settings::default()
        })
    }

    /// Collects the accepted tokens. Fails if there is none for an address that other machines
    /// reach, unless the user says that it `needs_none`.
    fn tokens(&self, needs_none: bool) -> Result<Vec<Token>, Error> {
        let from_file = self.token.as_ref().filter(|_| !needs_none);
        let mut tokens = Vec::from_iter(from_file.and_then(|token| Token::parse(token.as_bytes())));
        for name in [TOKEN, SECOND_TOKEN] {
            let Some(text) = std::env::var_os(name).filter(|text| !text.is_empty()) else {
                continue;
            };
            if needs_none {
                return Err(Error::usage(format!(
                    "--no-token: {name} is set; leave out one of the two"
                )));
            }
            let Some(token) = Token::parse(text.as_encoded_bytes()) else {
                return Err(Error::usage(format!(
                    "{name}: expected visible ASCII characters, without a space or a final newline"
                )));
            };
            tokens.push(token);
        }

        if tokens.is_empty() && !needs_none && !self.listen.ip().to_canonical().is_loopback() {
            return Err(Error::usage(format!(
                "--listen {} is no loopback address: set {TOKEN}, or give --no-token if a mesh's mTLS and policy protect it",
                self.listen
            )));
        }
        if let Some(output) = &self.tokenless_output
            && !tokens.is_empty()
        {
            return Err(Error::usage(format!(
                "{TOKEN} is set, but the Envoy of {output} sends no token, so each covered request would get 503: unset it, or add \
                 `service: {{ token_env: {TOKEN} }}` under store.redis, and run `idempotency protect`"
            )));
        }
        Ok(tokens)
    }
}
