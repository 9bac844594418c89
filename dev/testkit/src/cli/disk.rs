//! A folder for a store, whose disk and clock a test controls through `disk.c`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use rusqlite::Connection;

use crate::scratch::Scratch;
use crate::{PATIENCE, eventually};

/// The value of a knob that makes the call wait. A positive one is its errno.
pub const STALL: i32 = -1;
pub const DAY: i32 = 86_400;

/// The fields of `struct knobs`, in their order.
#[derive(Clone, Copy)]
pub enum Knob {
    Write,
    Flush,
    /// What is added to the time of day.
    Seconds,
    IsStalled,
}

pub struct Disk {
    knobs: File,
    scratch: Scratch,
}

impl Disk {
    pub fn new() -> Self {
        let scratch = Scratch::new();
        let source = scratch.put("disk.c", include_str!("disk.c"));
        crate::process::run(
            Command::new("cc")
                .current_dir(scratch.path())
                .args(["-shared", "-fPIC", "-o", "disk.so", &source]),
        );
        let knobs = File::options()
            .read(true)
            .write(true)
            .open(scratch.put("knobs", &"\0".repeat(32)))
            .unwrap();
        Self { knobs, scratch }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn file(&self) -> PathBuf {
        self.path("records.db")
    }

    /// The variables that put a command on it.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        [("LD_PRELOAD", "disk.so"), ("DISK_KNOBS", "knobs")]
            .map(|(variable, name)| (variable, self.path(name).display().to_string()))
            .into()
    }

    pub fn set(&self, knob: Knob, value: i32) {
        self.knobs
            .write_all_at(&i64::from(value).to_ne_bytes(), knob as u64 * 8)
            .unwrap();
    }

    pub fn stall(&self, knob: Knob) {
        self.set(Knob::IsStalled, 0);
        self.set(knob, STALL);
    }

    pub async fn wait_stalled(&self) {
        let mut value = [0; 8];
        eventually("a call stalls", async || {
            self.knobs
                .read_exact_at(&mut value, Knob::IsStalled as u64 * 8)
                .unwrap();
            value != [0; 8]
        })
        .await;
    }

    /// Opens the store as another program does.
    pub fn connect(&self) -> Connection {
        let connection = Connection::open(self.file()).unwrap();
        connection.busy_timeout(PATIENCE).unwrap();
        connection
    }

    /// Holds the lock for writing until the result is dropped.
    pub fn lock(&self) -> Connection {
        let connection = self.connect();
        connection.execute_batch("BEGIN IMMEDIATE").unwrap();
        connection
    }
}
