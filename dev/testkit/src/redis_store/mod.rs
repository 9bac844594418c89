//! Tests of the Redis store on a real Redis, for any client that can carry its commands.
//!
//! A test binary declares them with its own [`Call`], and the scripts of a form:
//!
//! ```text
//! testkit::redis_contract_tests!(RedisServer::call, SCRIPTS);
//! testkit::redis_fault_tests!(RedisServer::call, SCRIPTS);
//! ```

/// Lists the cases of a module, and exports the macro `$tests`, which declares a test for each of
/// them.
///
/// The cases are private, so the compiler reports one that the list lacks.
macro_rules! cases {
    ($tests:ident in $module:ident: $($case:ident,)*) => {
        #[doc(hidden)]
        pub mod cases {
            $(pub fn $case(call: super::Call, scripts: &super::Scripts) { super::$case(call, scripts) })*
        }

        #[doc = concat!("Declares the tests of `redis_store::", stringify!($module), "` for a client.")]
        #[macro_export]
        macro_rules! $tests {
            ($call:path, $scripts:path) => {
                mod $module {
                    use super::*;
                    $(
                        #[test]
                        fn $case() {
                            $crate::redis_store::$module::cases::$case($call, &$scripts);
                        }
                    )*
                }
            };
        }
    };
}

pub mod compact;
pub mod contract;
pub mod faults;
pub mod fixture;

use crate::redis::RedisServer;

/// Sends encoded commands to a server and returns its encoded replies.
pub type Call = fn(&RedisServer, &[u8]) -> Vec<u8>;

/// Lua that, placed before a script, makes it read the time from the key `clock`.
pub const VIRTUAL_TIME: &str = include_str!("virtual_time.lua");
