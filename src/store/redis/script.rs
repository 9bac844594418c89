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
    /// The script's text, for EVAL.
    pub source: &'static str,
    /// SHA-1 of the text in hexadecimal, for EVALSHA. A wrong one costs an EVAL each time, and
    /// nothing else.
    pub sha1: &'static str,
}

/// How a command tells Redis which script to run.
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
    /// Changes a mark.
    pub mark: Script,
    /// Describes the record that a mark names.
    pub look_up: Script,
}

/// Assembles a script from the shared parts and its own file. A shortcut answers the usual case
/// before Lua defines the functions for both record forms, which takes longer than the commands.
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

// `tests/redis_store` asks a real Redis for the digests and prints the right ones when a script was
// changed.
macro_rules! hash_scripts {
    ($join:ident) => {
        Scripts {
            claim: script!(
                $join,
                false,
                "claim.lua",
                "bf6470ca2cde9adb48c7dc1714263c22879b6303",
                "hash_claim.lua"
            ),
            renew: script!(
                $join,
                false,
                "renew.lua",
                "cebe656e3023d9d18784082e0346108893c5fad8"
            ),
            complete: script!(
                $join,
                false,
                "complete.lua",
                "c08bd2a5e1d3d6476d5895532fea93d2582f14a9"
            ),
            fail: script!(
                $join,
                false,
                "fail.lua",
                "451f07097851b0c3fb7a3589ce4c5306bfea701e"
            ),
            release: script!(
                $join,
                false,
                "release.lua",
                "fe315e916d231be18a185d06742fb9e5c0b112b8"
            ),
            upload: script!(
                $join,
                false,
                "upload.lua",
                "c084570d327f42fae43f0dff579c10e193ff5172"
            ),
            download: script!(
                $join,
                false,
                "download.lua",
                "3baee8326702f990fd3e594ba756d6df25bf7701"
            ),
            mark: Script {
                source: $join!(
                    include_str!("scripts/now.lua"),
                    include_str!("scripts/deadline.lua"),
                    include_str!("scripts/mark.lua")
                ),
                sha1: "81e6fa010f4e9ee982e113d5f1aff95718a7b97d",
            },
            look_up: script!(
                $join,
                false,
                "look_up.lua",
                "63c0eb788fa6dc63af32b6c4711c7ae60570ecb9"
            ),
        }
    };
}

// The other scripts write no record.
macro_rules! compact_scripts {
    ($join:ident, $hash:expr) => {
        Scripts {
            claim: script!(
                $join,
                true,
                "claim.lua",
                "24df302e4df682805de6e22570b1c0f2394ac695",
                "compact_claim.lua"
            ),
            renew: script!(
                $join,
                true,
                "renew.lua",
                "d2e0b9b83eba8856ec7e72434954b09e27553973"
            ),
            complete: script!(
                $join,
                true,
                "complete.lua",
                "12536583cee715d4afb96480b6f7385c5338adbf",
                "compact_complete.lua"
            ),
            fail: script!(
                $join,
                true,
                "fail.lua",
                "252fb55456ad6e6efbe40cfd9c6998a54675a567"
            ),
            release: script!(
                $join,
                true,
                "release.lua",
                "4fd4d3dda5eee0175ddd235f4618255f0267a8c1"
            ),
            upload: script!(
                $join,
                true,
                "upload.lua",
                "f1a75dcb478468f4da6f3b5845a56fac3f0bbd47"
            ),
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
    /// Returns [`SCRIPTS`] or [`COMPACT_SCRIPTS`]. They are joined on first use, so that a module
    /// holds their shared parts only once.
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
