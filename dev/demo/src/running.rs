//! What keeps running after a story, for the user to try.

use std::pin::Pin;
use std::time::Duration;

use testkit::Envoy;

use crate::command::Started;
use crate::proxy::Proxy;

pub struct Running {
    pub envoys: Envoys,
    /// What the user can try.
    pub invitation: String,
    /// What the demo does until it is stopped.
    pub meanwhile: Pin<Box<dyn Future<Output = ()>>>,
    _others: Box<dyn std::any::Any>,
}

impl Running {
    pub fn new(envoys: Envoys, invitation: String, others: impl std::any::Any) -> Self {
        Self {
            envoys,
            invitation,
            meanwhile: Box::pin(std::future::pending()),
            _others: Box::new(others),
        }
    }
}

pub enum Envoys {
    OfTheCommand(Box<Started>),
    /// Started by the demo, for the console or for the native module, which the command doesn't
    /// contain.
    Own(Vec<Envoy>),
}

impl Envoys {
    pub fn proxies(&self) -> Vec<Proxy> {
        match self {
            Self::OfTheCommand(started) => vec![started.proxy.clone()],
            Self::Own(envoys) => envoys.iter().map(Proxy::from).collect(),
        }
    }

    fn are_running(&mut self) -> bool {
        match self {
            Self::OfTheCommand(started) => started.is_running(),
            Self::Own(envoys) => envoys.iter_mut().all(Envoy::is_running),
        }
    }
}

/// Waits until an Envoy exits.
pub async fn ended(envoys: &mut Envoys) {
    while envoys.are_running() {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
