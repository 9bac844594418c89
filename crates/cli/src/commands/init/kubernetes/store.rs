//! The store of `init --kubernetes`, as the chart's `postgres` or `redis`.

use std::path::PathBuf;

use envoy_templates::defaults::{RATE, RECORD_TTL};
use envoy_templates::quotas::Quotas;
use envoy_templates::starter::RunSetting;
use reqwest::Url;
use serde_json::{Value, json};

use super::SECRET;
use crate::commands::init::Args;
use crate::commands::init::envoy::store::{Demand, quotas, redis_urls};
use crate::exit::Failure;

const CA_OPTION: &str = "sslrootcert";

pub struct Database {
    is_redis: bool,
    /// Without a password, and without a file of this machine.
    url: String,
    pub password_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
}

impl Database {
    /// No error repeats the address, because it may have a password.
    pub fn from_args(args: &Args) -> Result<Self, Failure> {
        let options = &args.store.options;
        let texts = Vec::from_iter(
            options
                .store
                .iter()
                .cloned()
                .chain(redis_urls(&options.redis)),
        );
        let mut urls = Vec::from_iter(
            texts
                .iter()
                .flat_map(|text| text.split(','))
                .map(Url::parse),
        );
        let schemes = Vec::from_iter(urls.iter().map(|url| url.as_ref().map_or("", Url::scheme)));

        let is_redis = match schemes[..] {
            ["postgres" | "postgresql"] => false,
            [_, ..]
                if schemes
                    .iter()
                    .all(|scheme| ["redis", "rediss"].contains(scheme)) =>
            {
                true
            }
            _ => {
                return Err(Failure::usage(
                    "--kubernetes needs --store with postgres://USER@HOST/DATABASE or redis://HOST:PORT, because all pods \
                     must share the records",
                ));
            }
        };
        if options.redis_client_cert.is_some() {
            return Err(Failure::usage(
                "--redis-client-cert: leave it out, and add `clientSecret` to `redis` in the values",
            ));
        }

        let mut ca_file = options.redis_ca.clone();
        for url in urls.iter_mut().flatten() {
            let mut query = Vec::from_iter(url.query_pairs().into_owned());
            if url.password().is_some() || query.iter().any(|(name, _)| name == "password") {
                return Err(Failure::usage(
                    "--store: remove the password from the URL. It goes into a Secret",
                ));
            }

            if let Some(at) = query
                .iter()
                .position(|(name, file)| name == CA_OPTION && file != "system")
            {
                ca_file = Some(query.remove(at).1.into());
                url.set_query(None);
                for (name, value) in query {
                    url.query_pairs_mut().append_pair(&name, &value);
                }
            }
        }

        Ok(Self {
            is_redis,
            url: Vec::from_iter(urls.iter().flatten().map(Url::as_str)).join(","),
            password_file: options
                .store_password_file
                .clone()
                .or(options.redis_password_file.clone()),
            ca_file,
        })
    }

    pub fn setting(&self, args: &Args) -> Result<RunSetting, Failure> {
        let options = &args.store.options;
        if self.is_redis && options.store_limit.is_some() {
            return Err(Failure::usage(
                "--store-limit is only for PostgreSQL. For Redis, pass --rate",
            ));
        }
        let sized = args
            .rate
            .filter(|_| !self.is_redis)
            .map(|_| quotas(demand(args)))
            .transpose()?;
        let limit = options
            .store_limit
            .clone()
            .or(sized.map(|quotas| format!("{}MiB", quotas.database_mebibytes())));

        let members = [
            ("url", Some(json!(self.url))),
            ("passwordSecret", Some(json!({"name": SECRET}))),
            ("caSecret", self.ca_file.as_ref().map(|_| json!(SECRET))),
            ("sizeLimit", limit.map(Value::from)),
            ("user", options.redis_user.clone().map(Value::from)),
            ("cluster", options.cluster.then_some(json!(true))),
            ("sentinel", options.sentinel.clone().map(Value::from)),
        ];
        let value = Value::from_iter(
            members
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?))),
        );

        let name = if self.is_redis { "redis" } else { "postgres" };
        Ok(RunSetting::new(
            name,
            value,
            "The store for the records. For a private CA, `caSecret` names a Secret with ca.crt.",
        ))
    }

    pub fn quotas(&self, args: &Args) -> Result<Option<Quotas>, Failure> {
        self.is_redis.then(|| quotas(demand(args))).transpose()
    }
}

fn demand(args: &Args) -> Demand {
    let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);

    Demand {
        rate: args.rate.unwrap_or(RATE),
        span: record_ttl,
        record_ttl,
    }
}
