//! Which store a running store service serves.

use std::net::SocketAddr;
use std::time::Duration;

use envoy_admin::http;
use idempotency_settings::Store;
use idempotency_store_service::{STORE_DIGEST_HEADER, STORE_PATH};
use reqwest::redirect;
use sha2::{Digest as _, Sha256};

use crate::admin::on_this_machine;

const TIMEOUT: Duration = Duration::from_secs(2);

/// What a store service says about its store in place of the URL.
pub fn store_digest(store: &Store) -> String {
    hex::encode(Sha256::digest(store.identity()))
}

/// Returns the digest of the store that the service at `listen` serves. The error is a clause that
/// says why that is unknown.
pub(super) fn ask_for_digest(listen: SocketAddr) -> Result<String, String> {
    let address = on_this_machine(listen);
    let no_answer = |error| {
        format!(
            "no store service answers at {address} ({})",
            http::describe(error)
        )
    };

    let client = http::client()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .http2_prior_knowledge()
        .timeout(TIMEOUT)
        .build()
        .map_err(no_answer)?;
    let response = client
        .get(format!("http://{address}{STORE_PATH}"))
        .send()
        .map_err(no_answer)?;

    match response.headers().get(STORE_DIGEST_HEADER) {
        Some(digest) => Ok(String::from_utf8_lossy(digest.as_bytes()).into_owned()),
        None => Err(format!(
            "the store service at {address} doesn't say which store it serves"
        )),
    }
}
