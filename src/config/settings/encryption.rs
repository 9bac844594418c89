//! The `protect` setting and its keys.

use std::cmp::Ordering;

use crate::config::reader::field::{Field, Object};
use crate::config::reader::json::Json;
use crate::config::reader::problem::Problems;
use crate::config::reader::table::{Group, read_group, refuse_absent};
use crate::config::reader::text::Text;
use crate::config::reader::value::{Items, Members, Setting, Value, ValueKind, description, list};

const SEAL_KEYS: Items<SealKey> = list(
    (),
    1,
    "a list of keys such as [{\"id\": \"2026-12\", \"env\": \"IDEM_KEY_2026_12\"}]",
);

settings! {
    /// Encrypts the responses in the store, and computes fingerprints with a secret key, see
    /// [Encrypt records](reference/security.md#encrypt-records). Each key is 64 hexadecimal digits in an environment
    /// variable of the VM (`vm_config.environment_variables`).
    ProtectSettings: Any "an object with keys and hash_key_env, such as {\"keys\": [{\"id\": \"2026-12\", \"env\": \"IDEM_KEY_2026_12\"}], \
         \"seal_with\": \"2026-12\", \"hash_key_env\": \"IDEM_HASH_KEY\"}" {
        /// The keys that decrypt responses. A key is needed as long as there are records that were
        /// encrypted with it.
        keys: Vec<SealKey> [SEAL_KEYS] = required;
        /// The `id` of the key that encrypts new responses. Without it, new records are not
        /// protected, and protected ones can be read.
        seal_with: String [Text::Name];
        /// The environment variable that holds the key for fingerprints. If it changes, retries of
        /// earlier requests get 422 until their records expire.
        hash_key_env: String [Text::Name] = required;
    }
}

settings! {
    /// A key that decrypts responses.
    SealKeySettings => SealKey: Any "an object such as {\"id\": \"2026-12\", \"env\": \"IDEM_KEY_2026_12\"}" {
        /// The key's name in records.
        id: String [Text::Name] = required;
        /// The environment variable that holds the key.
        env: String [Text::Name] = required;
    }
}

impl Value for SealKey {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        SealKeySettings::read(json, &(), path, problems)?.checked()
    }

    fn expected((): &()) -> String {
        SealKeySettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        SealKeySettings::kind(&())
    }
}

/// Keys are ordered by id alone, so that a list refuses two with the same id.
impl Ord for SealKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id)
    }
}

impl PartialOrd for SealKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
