//! The sections of `make bench`.

mod body;
mod callgrind;
mod capacity;
mod commands;
mod console;
mod cpu;
mod detached;
mod grid;
mod growth;
mod grpc;
mod memory;
mod mesh;
mod paths;
mod peers;
mod redis;
mod run;
mod scale;
mod shards;
mod training;
mod verdicts;

use serde_json::Value;

use crate::{Bench, Fallible};

type Measure = fn(&Bench) -> Fallible<Value>;

/// These sections run only if `SECTIONS` names them.
pub const ON_REQUEST: &[(&str, Measure)] = &[
    ("capacity", capacity::measure),
    ("instructions", run::instructions::measure),
    ("marks", run::marks::measure),
    ("training", training::measure),
];

/// The sections in execution order.
pub const ALL: &[(&str, Measure)] = &[
    ("cpu", cpu::measure),
    ("redis", redis::measure),
    ("detached", detached::measure),
    ("run", run::measure),
    ("builds", run::builds::measure),
    ("release", run::release::measure),
    ("scale", scale::measure),
    ("console", console::measure),
    ("failure", console::failure::measure),
    ("mesh", mesh::measure),
    ("grpc", grpc::measure),
    ("body", body::measure),
    ("grid", grid::measure),
    ("shards", shards::measure),
    ("peers", peers::measure),
    ("verdicts", verdicts::measure),
    ("commands", commands::measure),
    ("growth", growth::measure),
    ("paths", paths::measure),
    ("memory", memory::measure),
    ("callgrind", callgrind::measure),
];
