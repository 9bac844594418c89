//! The workers of this VM, and which of them may finish their exchanges after Envoy has replaced
//! their configuration.
//!
//! A root that returns `false` from `proxy_on_done` keeps its callouts until it calls `proxy_done`.
//! In two cases Envoy destroys such a root without any callback, and its claims would look
//! abandoned: when the VM loses its last active root, and when a second root with the same plugin
//! key waits too (proxy-wasm-cpp-host `src/wasm.cc`, `startShutdown`). No worker drains into either
//! case.
//!
//! A root is proxy-wasm's context for one plugin configuration, and has one worker. It drains while
//! it finishes its exchanges after being replaced.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::rc::Rc;

use super::envoy::Envoy;
use crate::worker::Worker;

pub type SharedWorker = Rc<RefCell<Worker<Envoy>>>;

struct Root {
    id: u32,
    /// Equal for roots with the same plugin key.
    key: u64,
    worker: SharedWorker,
    is_draining: bool,
}

thread_local! {
    /// The roots whose workers have not ended.
    static ROOTS: RefCell<Vec<Root>> = const { RefCell::new(Vec::new()) };
}

/// Registers the worker of a root, and ends an earlier worker with the same id.
pub fn add(id: u32, name: &str, configuration: &[u8], worker: SharedWorker) {
    let mut key = DefaultHasher::new();
    (name, configuration).hash(&mut key);
    let root = Root {
        id,
        key: key.finish(),
        worker,
        is_draining: false,
    };

    end(id);
    ROOTS.with_borrow_mut(|roots| roots.push(root));
}

/// Lets the worker of a replaced root finish its exchanges. Returns `false` if it has none, or must
/// end at once.
pub fn try_start_draining(id: u32) -> bool {
    ROOTS.with_borrow_mut(|roots| {
        let Some(key) = roots.iter().find(|root| root.id == id).map(|root| root.key) else {
            return false;
        };
        let is_vm_kept = has_other_active_root(roots, id);
        let is_key_free = !roots.iter().any(|root| root.is_draining && root.key == key);

        let Some(root) = roots.iter_mut().find(|root| root.id == id) else {
            return false;
        };
        root.is_draining = is_vm_kept && is_key_free && root.worker.borrow().exchanges() > 0;
        root.is_draining
    })
}

fn has_other_active_root(roots: &[Root], id: u32) -> bool {
    roots.iter().any(|root| root.id != id && !root.is_draining)
}

pub fn has_ended(id: u32) -> bool {
    ROOTS.with_borrow(|roots| roots.iter().all(|root| root.id != id))
}

/// Ends the worker of this root, in a callback of that root. If no active root remains, the
/// draining ones end too.
pub fn end(id: u32) {
    let ended: Vec<Root> = ROOTS.with_borrow_mut(|roots| {
        let is_vm_kept = has_other_active_root(roots, id);
        roots
            .extract_if(.., |root| root.id == id || !is_vm_kept)
            .collect()
    });

    for root in ended {
        let worker = &mut *root.worker.borrow_mut();
        worker.host().enter_root();
        worker.on_end();
    }
}
