//! Envoy's shared data as the embedded store's [`Cas`].

use proxy_wasm::hostcalls::{get_shared_data, set_shared_data};
use proxy_wasm::types::Status;

use crate::cas::{Cas, CasError, Seen, Slot};

/// Envoy's shared data, which all VMs with this `vm_id` see.
#[derive(Debug, Clone, Copy)]
pub struct HostCas;

/// The host ignores the version of an absent key. An implausible version therefore makes an atomic
/// create-if-absent: a second writer gets a mismatch.
const CREATE: u32 = u32::MAX;

impl Cas for HostCas {
    fn load(&self, name: &str) -> Result<Slot, CasError> {
        match get_shared_data(name) {
            Ok((None, None)) => Ok(Slot::Absent),
            Ok((None, Some(cas))) => Ok(Slot::Emptied { cas }),
            Ok((Some(bytes), Some(cas))) if bytes.is_empty() => Ok(Slot::Emptied { cas }),
            Ok((Some(bytes), Some(cas))) => Ok(Slot::Present { bytes, cas }),
            Ok((Some(_), None)) | Err(_) => Err(CasError::Host),
        }
    }

    fn swap(&self, name: &str, seen: Seen, value: &[u8]) -> Result<(), CasError> {
        let cas = match seen {
            Seen::Absent => CREATE,
            // The host takes zero as "overwrite whatever is there".
            Seen::Version(0) => return Err(CasError::Host),
            Seen::Version(cas) => cas,
        };

        match set_shared_data(name, Some(value), Some(cas)) {
            Ok(()) => Ok(()),
            Err(Status::CasMismatch) => Err(CasError::Conflict),
            Err(_) => Err(CasError::Host),
        }
    }
}
