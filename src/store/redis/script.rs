//! The transitions of a record as Lua, and the two ways to call them.

/// Sets `now` to the time of Redis. The command's own scripts begin with it.
pub const NOW_LUA: &str = include_str!("scripts/now.lua");
/// Reads the record under `KEYS[1]`.
pub const RECORD_LUA: &str = include_str!("scripts/record.lua");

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

macro_rules! script {
    ($file:literal, $sha1:literal) => {
        Script {
            source: concat!(
                "local function operation(now)\n",
                include_str!("scripts/record.lua"),
                include_str!(concat!("scripts/", $file)),
                "end\n",
                include_str!("scripts/now.lua"),
                include_str!("scripts/frame.lua")
            ),
            sha1: $sha1,
        }
    };
}

/// The scripts of this version.
///
/// `tests/redis_store` asks a real Redis for the digests and prints the right ones when a script was changed.
pub const SCRIPTS: Scripts = Scripts {
    claim: script!("claim.lua", "e621ce3434659b17970040d5cbc8e3c68b715452"),
    renew: script!("renew.lua", "84e9d30ce95fd13c1192e04404e0c8a5dd44851e"),
    complete: script!("complete.lua", "bf2c2b9c6c3a589ebaa47cf6770211f77a3a13dc"),
    fail: script!("fail.lua", "be174dda20aba2f412893dd5f396b1d573661304"),
    release: script!("release.lua", "afe0c8461ee157816516396963b7ecb861f8689f"),
    upload: script!("upload.lua", "cb0407d9baf800b31684627ae1317d0bda3b654b"),
    download: script!("download.lua", "ebb05685ae11c1fcd9140ff695cb94cf82f73f7f"),
};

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
