//! A fake of Envoy's shared data for any number of workers, with hooks to inject races and faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use idempotency::cas::{Cas, CasError, Seen, Slot};

/// What a worker is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Load,
    Swap,
}

type Hook = Box<dyn FnMut(Step, &str)>;

/// A handle on the one map; a clone is another worker's handle on the same map.
#[derive(Clone, Default)]
pub struct FakeCas {
    map: Rc<Map>,
    fault: Rc<Fault>,
}

#[derive(Default)]
struct Map {
    values: RefCell<BTreeMap<String, (Vec<u8>, u32)>>,
    last_cas: Cell<u32>,
    bytes: Cell<u64>,
    peak: Cell<u64>,
    forgets_versions: Cell<bool>,
}

/// The faults injected into one handle.
#[derive(Default)]
struct Fault {
    before: RefCell<Option<Hook>>,
    steps: Cell<usize>,
    values: Cell<usize>,
    lost: RefCell<BTreeSet<usize>>,
    dies_at: Cell<Option<usize>>,
}

impl fmt::Debug for FakeCas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FakeCas({} keys)", self.keys())
    }
}

impl FakeCas {
    /// Another worker: the same map, without this handle's faults.
    pub fn another_worker(&self) -> Self {
        Self {
            map: Rc::clone(&self.map),
            fault: Rc::default(),
        }
    }

    /// Runs `other` once, after so many more steps.
    pub fn after_steps(&self, steps: usize, mut other: impl FnMut() + 'static) {
        let mut numbers = 0..;
        self.before_each_step(move |_, _| {
            if numbers.next() == Some(steps) {
                other();
            }
        });
    }

    /// Runs `hook` before each step of this handle, except steps within the hook.
    pub fn before_each_step(&self, hook: impl FnMut(Step, &str) + 'static) {
        *self.fault.before.borrow_mut() = Some(Box::new(hook));
    }

    /// Clears the step count and the faults.
    pub fn reset(&self) {
        *self.fault.before.borrow_mut() = None;
        self.fault.steps.set(0);
        self.fault.lost.borrow_mut().clear();
        self.fault.dies_at.set(None);
    }

    /// Steps since the last reset.
    pub fn steps(&self) -> usize {
        self.fault.steps.get()
    }

    /// How many steps returned a value.
    pub fn values(&self) -> usize {
        self.fault.values.get()
    }

    /// Makes a swap at `step` fail, as if another worker had written the same value.
    pub fn lose_at(&self, step: usize) {
        self.fault.lost.borrow_mut().insert(step);
    }

    /// Simulates a VM trap: no step from `step` on takes effect.
    pub fn die_at(&self, step: usize) {
        self.fault.dies_at.set(Some(step));
    }

    /// Makes swaps unconditional, like the host's "no version".
    pub fn forget_versions(&self) {
        self.map.forgets_versions.set(true);
    }

    pub fn keys(&self) -> usize {
        self.map.values.borrow().len()
    }

    /// The sum of all values' sizes.
    pub fn bytes(&self) -> u64 {
        self.map.bytes.get()
    }

    /// The peak total size.
    pub fn peak_bytes(&self) -> u64 {
        self.map.peak.get()
    }

    pub fn names(&self) -> Vec<String> {
        self.map.values.borrow().keys().cloned().collect()
    }

    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.map
            .values
            .borrow()
            .get(name)
            .map(|(value, _)| value.clone())
    }

    /// Writes a value, bypassing the table.
    pub fn overwrite(&self, name: &str, value: &[u8]) {
        self.map.insert(name, value);
    }

    /// Starts a step and returns whether it must lose its race.
    fn begin(&self, step: Step, name: &str) -> Result<bool, CasError> {
        let number = self.fault.steps.get();
        self.fault.steps.set(number + 1);
        if self
            .fault
            .dies_at
            .get()
            .is_some_and(|dies_at| number >= dies_at)
        {
            return Err(CasError::Host);
        }
        let hook = self.fault.before.borrow_mut().take();
        if let Some(mut hook) = hook {
            hook(step, name);
            *self.fault.before.borrow_mut() = Some(hook);
        }
        Ok(self.fault.lost.borrow().contains(&number))
    }
}

impl Map {
    fn insert(&self, name: &str, value: &[u8]) {
        self.last_cas.set(self.last_cas.get() + 1);
        let old = self
            .values
            .borrow_mut()
            .insert(name.to_owned(), (value.to_vec(), self.last_cas.get()));
        let bytes =
            self.bytes.get() + value.len() as u64 - old.map_or(0, |(old, _)| old.len() as u64);
        self.bytes.set(bytes);
        self.peak.set(self.peak.get().max(bytes));
    }
}

impl Cas for FakeCas {
    fn load(&self, name: &str) -> Result<Slot, CasError> {
        self.begin(Step::Load, name)?;
        Ok(match self.map.values.borrow().get(name) {
            None => Slot::Absent,
            Some((value, cas)) if value.is_empty() => Slot::Emptied { cas: *cas },
            Some((value, cas)) => {
                self.fault.values.set(self.fault.values.get() + 1);
                Slot::Present {
                    bytes: value.clone(),
                    cas: *cas,
                }
            }
        })
    }

    fn swap(&self, name: &str, seen: Seen, value: &[u8]) -> Result<(), CasError> {
        if self.begin(Step::Swap, name)? {
            if let Some(value) = self.get(name) {
                self.map.insert(name, &value);
            }
            return Err(CasError::Conflict);
        }
        // Mirrors the host binding. An absent name is inserted regardless of the CAS value.
        let cas = match seen {
            Seen::Absent => u32::MAX,
            Seen::Version(cas) => cas,
        };
        let is_other = self
            .map
            .values
            .borrow()
            .get(name)
            .is_some_and(|(_, current)| *current != cas);
        if is_other && !self.map.forgets_versions.get() {
            return Err(CasError::Conflict);
        }
        self.map.insert(name, value);
        Ok(())
    }
}
