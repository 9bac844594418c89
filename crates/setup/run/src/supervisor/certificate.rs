//! Gives the running Envoy each new certificate for clients.

use std::time::Duration;

use envoy_templates::run;

use super::{Interruption, Supervisor};
use crate::Error;
use crate::event::Event;
use crate::watch::{Content, Watch};

/// Envoy reads the certificate again when a file is moved into this part of the private folder.
pub const RENEWALS: &str = "renewals";
const STATS: &str =
    r"^listener\..*\.ssl_context_update_by_sds$|^sds\.certificate\.key_rotation_failed$";
const NO_ANSWER: &str = "Envoy did not answer";

pub struct Certificate {
    files: run::Certificate,
    watch: Watch,
    served: Content,
}

/// How many certificates Envoy has taken, and how many it has not.
#[derive(PartialEq, Eq)]
struct Loads {
    loaded: u64,
    rejected: u64,
}

impl Certificate {
    pub fn watch(files: run::Certificate) -> Self {
        let watch = Watch::together(vec![files.chain.clone(), files.key.clone()]);

        Self {
            files,
            served: watch.content().clone(),
            watch,
        }
    }
}

impl Supervisor<'_> {
    /// Applies a change of the certificate, if there is one.
    pub(super) fn renew_certificate(&mut self) -> Result<(), Interruption> {
        let Some(certificate) = &mut self.certificate else {
            return Ok(());
        };
        let Some(content) = certificate.watch.poll() else {
            return Ok(());
        };
        let files = certificate.files.clone();

        // Envoy would not read what it serves already.
        if content != certificate.served
            && let Err(why) = self.offer_certificate(&files)?
        {
            self.warn(&format!("the previous certificate stays in use: {why}"));
            return Ok(());
        }
        if let Some(certificate) = &mut self.certificate {
            certificate.served = content;
        }
        self.reporter.event(Event::Renewed);
        Ok(())
    }

    /// Gives Envoy the certificate, and waits until it has taken or refused it.
    fn offer_certificate(
        &mut self,
        files: &run::Certificate,
    ) -> Result<Result<(), Error>, Interruption> {
        if let Err(error) = idempotency_settings::check_pair(files) {
            return Ok(Err(Error::usage(error.why)));
        }

        // Without a limit, since nothing would offer this certificate again.
        let before = self.wait(Duration::MAX, Self::certificate_loads)?;
        let Some((before, folder)) = before.zip(self.folder) else {
            return Ok(Err(Error::usage(NO_ANSWER)));
        };
        if let Err(error) = folder.write(&format!("{RENEWALS}/latest"), "") {
            return Ok(Err(error));
        }

        match self.wait_for_envoy(|this| this.certificate_loads().filter(|now| *now != before)) {
            Ok(after) if after.rejected == before.rejected => Ok(Ok(())),
            Ok(_) => Ok(Err(Error::usage(
                "Envoy has refused the new one: check each certificate of the chain, and the key",
            ))),
            Err(Interruption::EnvoyHangs(_)) => Ok(Err(Error::usage(NO_ANSWER))),
            Err(interruption) => Err(interruption),
        }
    }

    fn certificate_loads(&self) -> Option<Loads> {
        let stats = self.admin.as_ref()?.stats(STATS)?;
        Some(Loads {
            loaded: stats.sum("by_sds"),
            rejected: stats.sum("failed"),
        })
    }
}
