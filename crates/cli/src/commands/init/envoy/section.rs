//! The settings under `envoy` that follow from the user's bootstrap.

use std::path::Path;

use envoy_templates::starter::RunSetting;
use idempotency_add_filter::{Admin, Survey};
use idempotency_protect::folder::ownership::unused_output_name;
use serde_json::json;

use super::private;
use crate::commands::init::Args;

/// What `protect` reads and writes.
pub fn files(args: &Args, bootstrap: &Path) -> Vec<RunSetting> {
    let mut settings = vec![
        RunSetting::new(
            "file",
            json!(args.path_for_file(bootstrap).to_string_lossy()),
            "Your own Envoy configuration. `protect` reads this file, and never changes it.",
        ),
        RunSetting::new(
            "output",
            json!(unused_output_name(&args.file, bootstrap)),
            "`protect` writes a copy of your configuration with the filter to this file. `idempotency run` starts Envoy with it.",
        ),
    ];
    if !args.listener.is_empty() {
        settings.push(RunSetting::new("listeners", json!(args.listener), ""));
    }
    settings
}

/// The admin interface and its runtime layer, where the bootstrap lacks them.
pub fn admin(args: &Args, survey: &Survey) -> Vec<RunSetting> {
    let mut settings = Vec::new();

    if survey.admin == Admin::Absent {
        settings.push(private::admin_setting(&args.file));
    }
    if survey.admin != Admin::Exposed && !survey.has_admin_layer {
        settings.push(RunSetting::new(
            "admin_layer",
            json!(true),
            "Lets the admin interface change Envoy's runtime settings. You need this to pause payments while your\n\
             service restarts. See docs/operate/restart.md.",
        ));
    }

    settings
}

/// Says why `admin` has left out the runtime layer, if the user could miss it.
pub fn pause_warning(survey: &Survey) -> Option<&'static str> {
    (survey.admin == Admin::Exposed && !survey.has_admin_layer).then_some(
        "you can't pause payments for a deploy, because other machines may reach your Envoy's admin interface, and \
         could then change its settings\n  -> put that interface on 127.0.0.1 or behind a firewall. In a container, \
         publish its port only on 127.0.0.1. Then add `admin_layer: true` to the section `envoy`",
    )
}

/// An address on loopback, with the first port from `usual` on that the bootstrap doesn't name.
pub fn unused_address(survey: &Survey, usual: u16) -> String {
    let port = (usual..=u16::MAX).find(|port| !survey.ports.contains(port));
    format!("127.0.0.1:{}", port.unwrap_or(usual))
}
