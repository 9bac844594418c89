//! The transitions of a record as Lua, and the two ways to call them.

use std::sync::LazyLock;

use crate::config::RecordFormat;

/// Sets `now` to the time of Redis. The command's own scripts begin with it.
pub const NOW_LUA: &str = include_str!("scripts/now.lua");
/// Reads the record under `KEYS[1]`, in either form, and defines `store` to change it.
pub const RECORD_LUA: &str = concat!(
    include_str!("scripts/layout.lua"),
    "local writes_compact = false\n",
    include_str!("scripts/form.lua"),
    include_str!("scripts/hash.lua"),
    include_str!("scripts/compact.lua"),
    include_str!("scripts/record.lua")
);

/// A script's source and digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Script {
    /// Its text, for EVAL.
    pub source: &'static str,
    /// SHA-1 of the text in hexadecimal, for EVALSHA. A wrong one costs an EVAL each time, and nothing else.
    pub sha1: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// EVALSHA, with the digest.
    Name,
    /// EVAL, for a script that Redis has not cached.
    Text,
}

/// One script for each operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scripts {
    pub claim: Script,
    /// Extends a lease.
    pub renew: Script,
    /// Stores a response.
    pub complete: Script,
    /// Stores a failure.
    pub fail: Script,
    /// Releases a claim.
    pub release: Script,
    /// Stores a response in parts.
    pub upload: Script,
    /// Reads a part of a response.
    pub download: Script,
}

/// A shortcut answers the usual case before Lua makes the functions of the forms, which takes longer than the commands.
macro_rules! script {
    ($join:ident, $writes_compact:literal, $file:literal, $sha1:literal $(, $shortcut:literal)?) => {
        Script {
            source: $join!(
                include_str!("scripts/now.lua"),
                include_str!("scripts/deadline.lua"),
                include_str!("scripts/layout.lua"),
                $(include_str!(concat!("scripts/shortcuts/", $shortcut)),)?
                "local function operation(ARGV)\n",
                concat!("local writes_compact = ", $writes_compact, "\n"),
                include_str!("scripts/form.lua"),
                include_str!("scripts/hash.lua"),
                include_str!("scripts/compact.lua"),
                include_str!("scripts/record.lua"),
                include_str!(concat!("scripts/", $file)),
                "end\n",
                include_str!("scripts/frame.lua")
            ),
            sha1: $sha1,
        }
    };
}

// `tests/redis_store` asks a real Redis for the digests and prints the right ones when a script was changed.
macro_rules! hash_scripts {
    ($join:ident) => {
        Scripts {
            claim: script!(
                $join,
                false,
                "claim.lua",
                "f09982581f7d0e7d4a78519bb2a4e4a630f659aa",
                "hash_claim.lua"
            ),
            renew: script!($join, false, "renew.lua", "7e18ae5baef5c943f84870cbf5528d7ab18f50a6"),
            complete: script!($join, false, "complete.lua", "ee755a0e6425028d87086ee4809b49f80b6819e5"),
            fail: script!($join, false, "fail.lua", "2dc9c73e33be28ff8b26c3b11870c1e84a42a2ad"),
            release: script!($join, false, "release.lua", "2b8b50112896266db4f21564b4b90a52f505c8d3"),
            upload: script!($join, false, "upload.lua", "8c5558c8b7c5e0a9f602f4b10a510562a1fdc786"),
            download: script!($join, false, "download.lua", "1496d507a5c45c9ca3f674bc0a7f092037f2283e"),
        }
    };
}

// `download` writes no record.
macro_rules! compact_scripts {
    ($join:ident, $hash:expr) => {
        Scripts {
            claim: script!(
                $join,
                true,
                "claim.lua",
                "a4df8788b0fe341c260cc2ef487e858071630835",
                "compact_claim.lua"
            ),
            renew: script!($join, true, "renew.lua", "81f61eb161a9cda3f8996db5f6d97843c26c75cd"),
            complete: script!(
                $join,
                true,
                "complete.lua",
                "40c038d3e3c8d719fc274817317a6ba131cb7b8a",
                "compact_complete.lua"
            ),
            fail: script!($join, true, "fail.lua", "4b390ea623d5c7896df160ba06d7980b5d39f987"),
            release: script!($join, true, "release.lua", "4daab4e08de4b02deee4644eb9658773de75d487"),
            upload: script!($join, true, "upload.lua", "5b4d8de2614912760a54f8178c7394dde6ec6737"),
            ..$hash
        }
    };
}

/// `concat!` at run time.
macro_rules! join {
    ($($part:expr),*) => { [$($part),*].concat().leak() };
}

/// The scripts of this version that create hashes. They read and change both forms.
pub const SCRIPTS: Scripts = hash_scripts!(concat);
/// The scripts that create compact records.
pub const COMPACT_SCRIPTS: Scripts = compact_scripts!(concat, SCRIPTS);

impl Scripts {
    /// Returns [`SCRIPTS`] or [`COMPACT_SCRIPTS`]. They are joined on first use, so that a module holds their shared parts only once.
    #[must_use]
    pub fn writing(format: RecordFormat) -> Self {
        static HASH: LazyLock<Scripts> = LazyLock::new(|| hash_scripts!(join));
        static COMPACT: LazyLock<Scripts> = LazyLock::new(|| compact_scripts!(join, *HASH));
        match format {
            RecordFormat::Hash => *HASH,
            RecordFormat::Compact => *COMPACT,
        }
    }
}

impl Script {
    /// Returns the command and its script argument.
    #[must_use]
    pub const fn called(&self, call: Call) -> (&'static str, &'static str) {
        match call {
            Call::Name => ("EVALSHA", self.sha1),
            Call::Text => ("EVAL", self.source),
        }
    }
}
