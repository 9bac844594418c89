//! The counters whose effect the user has accepted.

use std::collections::BTreeSet;

use super::counters::{CAPACITY, CRASHES_OF_NATIVE, OBJECTIONS};
use super::metrics::{flat, is_vm_reload};
use crate::error::Error;

pub struct Accepted {
    flat_names: BTreeSet<String>,
}

impl Accepted {
    /// Takes names as a report has them, or with `_` for each `.`.
    pub fn parse(names: &[String]) -> Result<Self, Error> {
        let mut known: Vec<&str> = OBJECTIONS.iter().map(|counter| counter.name).collect();
        known.push(CAPACITY.name);
        known.push(CRASHES_OF_NATIVE);
        let mut flat_names = BTreeSet::new();

        for name in names {
            let flat_name = flat(name);
            let is_known = known.iter().any(|known| flat(known) == flat_name);
            if !is_known && !is_vm_reload(&flat_name) {
                return Err(Error::usage(format!(
                    "--accept: got {name:?}, expected one of these counters: {}, or \
                     wasm_PLUGIN_vm_reload_RESULT",
                    known.join(", ")
                )));
            }
            flat_names.insert(flat_name);
        }

        Ok(Self { flat_names })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.flat_names.contains(&flat(name))
    }
}
