//! `--count`: the service's own number of executions.

use std::time::Duration;

use reqwest::{Client, Url};
use serde_json::Value;
use tokio::time::sleep;

use crate::client::{client, describe, parse_http_url};
use crate::curl::{Protocol, Transfer};
use crate::exchange::receive;
use crate::options::Options;

/// How often the counter waits for an execution to show, and then for the number to stop rising.
const MAX_ROUNDS: u32 = 4;
const NOISY: &str = "it changes while no request is sent";

pub struct Counter {
    client: Client,
    url: Url,
    pointer: String,
    wait: Duration,
    last: u64,
}

impl Counter {
    /// Creates a counter that reads `url`. It takes the trusted certificates and the network path
    /// from `transfer`, but not the client certificate.
    pub fn new(url: &str, options: &Options, transfer: &Transfer) -> Result<Self, String> {
        let url = parse_http_url(url)?;
        let pointer = options.count_pointer.clone().unwrap_or_default();
        let transfer = Transfer {
            certificate_file: None,
            protocol: Protocol::Negotiated,
            ..transfer.clone()
        };

        Ok(Self {
            client: client(&transfer, &url, options.timeout)?,
            url,
            pointer,
            wait: options.count_wait,
            last: 0,
        })
    }

    /// Fetches the service's current number of executions.
    async fn read(&self) -> Result<u64, String> {
        let request = self.client.get(self.url.clone());
        let head = request.send().await.map_err(describe)?;
        let response = receive(head).await?;
        if !response.status.is_success() {
            return Err(format!("it responds with {}", response.status));
        }

        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let number = json.pointer(&self.pointer).and_then(whole_number);
        number.ok_or_else(|| {
            "expected a whole number, or JSON with one at --count-pointer".to_owned()
        })
    }

    /// Takes the first reading, which later ones are compared with.
    pub async fn take_first_reading(&mut self) -> Result<(), String> {
        self.last = self.read().await?;
        Ok(())
    }

    /// Waits once, and fails if the number changes although no request was sent.
    pub async fn check_is_steady(&mut self) -> Result<(), String> {
        if self.wait_and_read_rise().await? == 0 {
            Ok(())
        } else {
            Err(NOISY.to_owned())
        }
    }

    /// Waits once, and returns by how much the number has risen since the last reading.
    async fn wait_and_read_rise(&mut self) -> Result<u64, String> {
        sleep(self.wait).await;
        let now = self.read().await?;
        let before = std::mem::replace(&mut self.last, now);
        now.checked_sub(before)
            .ok_or_else(|| "it went down".to_owned())
    }

    /// Returns the executions since the last reading, and waits longer for the `expected` ones. If
    /// they show late, all later waits are longer too.
    pub async fn wait_for_rise(&mut self, expected: u64) -> Result<u64, String> {
        let mut rise = self.wait_and_read_rise().await?;
        let mut rounds = 1;
        while rise < expected {
            if rounds == MAX_ROUNDS {
                return Err("it did not count an execution in time (see --count-wait)".to_owned());
            }
            rise = rise.saturating_add(self.wait_and_read_rise().await?);
            rounds += 1;
        }

        if rounds > 1 {
            self.wait *= rounds + 1;
        } else if rise == expected {
            return Ok(rise);
        }

        // The number was late or is too high, so wait until it comes to rest.
        for _ in 0..MAX_ROUNDS {
            match self.wait_and_read_rise().await? {
                0 => return Ok(rise),
                more => rise = rise.saturating_add(more),
            }
        }
        Err(NOISY.to_owned())
    }
}

/// A whole number, which may be written as a string or with `.0`.
fn whole_number(value: &Value) -> Option<u64> {
    let text = match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };
    text.trim_end_matches(".0").parse().ok()
}
