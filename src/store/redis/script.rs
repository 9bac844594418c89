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
                "97a76e6b206960a266ecf83e8562a2def570877f",
                "hash_claim.lua"
            ),
            renew: script!($join, false, "renew.lua", "ac9061f17554383b63b45070f92ec47ff26c9123"),
            complete: script!($join, false, "complete.lua", "475fb82c9473149332ea06d45ddb319ff662eb6b"),
            fail: script!($join, false, "fail.lua", "0f52b9437bfe667ae532a7a19c6d033d8f031d06"),
            release: script!($join, false, "release.lua", "dc8944cf4622c23b2093b54c0e4635651064ceee"),
            upload: script!($join, false, "upload.lua", "7a6392bfd6645aa8d308e8e30488407eeb97c673"),
            download: script!($join, false, "download.lua", "c3dce9c3bdf250b5d101f6f59126e339fe9990ac"),
        }
    };
}

// `release` and `download` create no record.
macro_rules! compact_scripts {
    ($join:ident, $hash:expr) => {
        Scripts {
            claim: script!(
                $join,
                true,
                "claim.lua",
                "eecc39e5218bdd355cceb5a0ba04619c3dd25655",
                "compact_claim.lua"
            ),
            renew: script!($join, true, "renew.lua", "1779ab436c2912118812a1c14c8d6f121a7357d1"),
            complete: script!(
                $join,
                true,
                "complete.lua",
                "ea91ecc63713901f704c430f0aa905523268d10c",
                "compact_complete.lua"
            ),
            fail: script!($join, true, "fail.lua", "9d98859769a6905b7a694d6954c70c2a77e709b7"),
            upload: script!($join, true, "upload.lua", "0007d387342832553d22e8439c3156de1a25632b"),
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
