//! Clients pay through two Envoys on Redis while an operator edits, restarts, rolls back and
//! upgrades.
//!
//! `TRANSITIONS_SEED` chooses the order, and `TRANSITIONS_MINUTES` adds rounds for that long. The
//! run begins with a file of 0.12.0, which loads today's module unless `TRANSITIONS_OLD_MODULE`
//! names another.
//!
//! Each step delivers a configuration to both Envoys. At the end, `audit.rs` judges all that the
//! clients and the services have seen. The other test files here are about draining and updating an
//! Envoy.

mod audit;
mod clients;
mod design;
mod drain;
mod drain_admin;
mod drain_checks;
mod drain_load;
mod drain_shop;
mod drain_verdicts;
mod link;
mod listener_update;
mod manual;
mod plan;
mod planted;
mod proxy;
mod recording;
mod workplace;

use std::time::Duration;

use testkit::Rng;
use testkit::provided::variable;

use self::audit::Version;
use self::clients::Clients;
use self::design::Design;
use self::plan::Step;
use self::proxy::{Proxy, Resources};
use self::recording::Recording;
use self::workplace::{Prepared, Workplace};

struct Simulation {
    clients: Clients,
    /// It has a static file, and restarts for each change.
    static_proxy: Proxy,
    /// It gets its listeners and clusters by LDS and CDS.
    dynamic_proxy: Proxy,
    workplace: Workplace,
    recording: Recording,
    design: Design,
    previous_design: Design,
    /// The files that the Envoys have had, in their order.
    files: Vec<Prepared>,
}

impl Simulation {
    async fn open(rng: &mut Rng) -> Self {
        let recording = Recording::start();
        let workplace = Workplace::start(&recording).await;
        let file = workplace.install_released();

        let (static_proxy, dynamic_proxy) = tokio::join!(
            Proxy::start(workplace.path(), &file.text, Resources::Static),
            Proxy::start(workplace.path(), &file.text, Resources::Dynamic),
        );
        recording.add_version(Version {
            label: "the file of 0.12.0".to_owned(),
            design: Design::default(),
            messages: String::new(),
            delivery: Duration::ZERO..=recording.now(),
        });

        Self {
            clients: Clients::start([static_proxy.addr(), dynamic_proxy.addr()], &recording, rng),
            static_proxy,
            dynamic_proxy,
            workplace,
            recording,
            design: Design::default(),
            previous_design: Design::default(),
            files: vec![file],
        }
    }

    /// Takes a step, and then retries payments from just before it.
    async fn take(&mut self, step: Step) {
        let design = step.operation.apply(self.design, self.previous_design);
        let file = self.workplace.prepare(step.operation, design, &self.files);
        let earlier = self.clients.sample().await;

        let began = self.recording.now();
        println!("step {} at {began:.1?}: {step:?}", self.files.len());
        tokio::join!(
            self.static_proxy.deliver(&file.text, step.to_static),
            self.dynamic_proxy.deliver(&file.text, step.to_dynamic),
        );
        self.recording.add_version(Version {
            label: format!("{step:?}"),
            design,
            messages: file.messages.clone(),
            delivery: began..=self.recording.now(),
        });

        // A change that is expected to do harm must run a payment again, or this test could not see
        // any harm.
        let repeated = self.clients.retry(&earlier).await;
        let is_harmful = design.harm_after(self.design).is_some();
        assert!(
            repeated > 0 || !is_harmful,
            "the harmful change has done no harm"
        );

        self.previous_design = std::mem::replace(&mut self.design, design);
        self.files.push(file);
    }
}

mod under_load {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_operation_harms_a_payment_without_a_warning() {
        let seed = variable("TRANSITIONS_SEED").unwrap_or(1);
        let duration = Duration::from_secs(60 * variable("TRANSITIONS_MINUTES").unwrap_or(0));
        println!("seed {seed}");

        let mut rng = Rng::new(seed);
        let mut simulation = Simulation::open(&mut rng).await;
        for step in plan::first_round(workplace::old_module().is_some(), &mut rng) {
            simulation.take(step).await;
        }
        while simulation.recording.now() < duration {
            for step in plan::further_round(&mut rng) {
                simulation.take(step).await;
            }
        }

        // Both Envoys still serve after the last step.
        simulation.clients.sample().await;
        simulation.clients.stop().await;

        let history = simulation.recording.finish();
        println!(
            "{} answers, {} runs",
            history.answers.len(),
            history.runs.len()
        );
        let faults = history.audit();
        assert!(faults.kinds().is_empty(), "with seed {seed}:\n{faults}");
    }
}
