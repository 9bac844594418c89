//! The five transitions of a record as Lua, and the two ways to call them.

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
    claim: script!("claim.lua", "991cb9f35125fc5427247fddc3ee9bdf109ac7ca"),
    renew: script!("renew.lua", "c8b9403452c7c2dc3dd2027eadac81ef61ebe9e8"),
    complete: script!("complete.lua", "ca12b8b8233e008a5d4a348442794df1093fbf4d"),
    fail: script!("fail.lua", "30780304691cd334ba5bcf9cafa855a58fe29761"),
    release: script!("release.lua", "bef246e303cbfd033d3d28ec6c0f6ea7c8a64bed"),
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
