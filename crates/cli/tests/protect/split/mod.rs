//! The private copy of an output, from which `run` starts an Envoy that it can reload.

mod changes;
mod on_envoy;

use std::path::Path;

use idempotency_protect::split::{Change, Split, Swap};

use super::Folder;

const ENVOY: &str = "envoy.yaml";
const SETTINGS: &str = "idempotency.yaml";

/// A cluster, as an item of `clusters`.
pub(super) fn cluster(name: &str, port: u16) -> String {
    let address = format!("{{ socket_address: {{ address: 127.0.0.1, port_value: {port} }} }}");
    let endpoints = format!("[{{ lb_endpoints: [{{ endpoint: {{ address: {address} }} }}] }}]");

    format!(
        "  - {{ name: {name}, load_assignment: {{ cluster_name: {name}, endpoints: {endpoints} }} }}\n"
    )
}

/// Runs `protect` as for the first time, so that it refuses no change.
fn fresh_output(folder: &Folder) -> Vec<u8> {
    folder.0.put("protected.yaml", "");
    let ended = folder.run("protect --offline --allow not-compared");
    ended.expect(0, "wrote protected.yaml");

    folder.text("protected.yaml").into_bytes()
}

fn split(folder: &Folder, private: &Path) -> Split {
    Split::new(&fresh_output(folder), private, &[]).unwrap()
}

#[track_caller]
fn swap_to(running: &Split, output: &[u8]) -> Swap {
    match running.change_to(output) {
        Change::Swap(swap) => swap,
        Change::None => panic!("nothing has changed"),
        Change::Restart(why) => panic!("{why}"),
    }
}
