//! The console and the settler, which work on the records beside Envoy.

mod console;
mod settle;

use envoy_admin::Admin;
use envoy_yaml::Loaded;
use idempotency_protect::key_prefix;
use idempotency_records::store::Store;
use idempotency_settings::{InvalidOption, Proxy};

use self::console::{Console, ReservedConsole};
use self::settle::{PreparedSettle, Settle};
use crate::Error;
use crate::event::Reporter;
use crate::probes::Probes;

/// Each drop joins a thread, which may still write an audit line.
#[derive(Default)]
pub struct Operators {
    reserved_console: Option<ReservedConsole>,
    prepared_settle: Option<PreparedSettle>,
    console: Option<Console>,
    settle: Option<Settle>,
    warnings: Vec<String>,
}

impl Operators {
    /// Checks the options, and takes the console's port. `store` is `None` if the records are in
    /// Envoy's memory.
    pub fn prepare(proxy: &Proxy, store: Option<&Store>) -> Result<Self, Error> {
        let store_for = |option| {
            let store = store.cloned();
            store.ok_or_else(|| InvalidOption::needs_store(option).on_command_line())
        };

        let mut operators = Self::default();
        if let Some(endpoint) = &proxy.settle {
            operators.prepared_settle = Some(PreparedSettle::new(endpoint, store_for("settle")?)?);
        }
        if let Some(address) = proxy.console {
            operators.reserved_console =
                Some(ReservedConsole::bind(address, store_for("console")?)?);
        }
        Ok(operators)
    }

    /// The service is protected without them too, so a failure is only a warning.
    pub fn start(
        &mut self,
        settings: &Loaded,
        admin: &Admin,
        probes: Option<&Probes>,
        reporter: &dyn Reporter,
    ) {
        if let Some(reserved) = self.reserved_console.take() {
            let prefix = key_prefix(&settings.config).unwrap_or_default();
            match reserved.start(&settings.json, prefix, admin.clone(), reporter.audit()) {
                Ok(console) => self.console = Some(console),
                Err(error) => self
                    .warnings
                    .push(format!("the console can't start: {error}")),
            }
        }

        if let Some(prepared) = self.prepared_settle.take() {
            match prepared.start(&settings.json, reporter.audit()) {
                Ok(settle) => self.settle = Some(settle),
                Err(why) => self
                    .warnings
                    .push(format!("--settle: no record is settled: {why}")),
            }
        }
        if let Some((probes, settle)) = probes.zip(self.settle.as_ref()) {
            probes.add_metrics(&settle.metrics);
        }
    }

    pub fn console_url(&self) -> Option<&str> {
        Some(&self.console.as_ref()?.url)
    }

    /// Gives them the filter's settings that Envoy has taken.
    pub fn follow(&self, json: &str) {
        if let Some(console) = &self.console {
            console.set_config(json);
        }
        if let Some(settle) = &self.settle {
            settle.settler.follow(json);
        }
    }

    pub fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.warnings);
        warnings.extend(
            self.settle
                .iter()
                .flat_map(|settle| settle.warnings.try_iter()),
        );
        warnings
    }

    /// Lets them begin no new work.
    pub fn close(&mut self) {
        if let Some(console) = &mut self.console {
            console.close();
        }
        if let Some(settle) = &self.settle {
            settle.settler.close();
        }
    }

    pub fn have_ended(&self) -> bool {
        self.console.as_ref().is_none_or(Console::has_ended)
            && self
                .settle
                .as_ref()
                .is_none_or(|settle| settle.settler.has_ended())
    }
}
