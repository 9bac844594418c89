//! The pages behind `idempotency console`, on which an operator finds and resolves records.
//!
//! Each page connects to the store as a command would, and uses the command's code. So the console
//! can do nothing that the command can't.

#![forbid(unsafe_code)]

mod access;
mod console;
mod decisions;
mod fence;
mod listener;
mod outcome;
mod pages;
mod receipts;
mod survey;
mod traffic;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::middleware::from_fn_with_state;

pub use self::access::{Access, Token, WeakToken};
use self::console::Console;
pub use self::console::{LoadConfig, Options, TRACE_ID};
pub use self::listener::{Listener, reachable};
pub use self::traffic::{ReadStats, Stats};

/// The most pages that wait for the store at the same time.
const MAX_PAGES: usize = 16;

/// Serves the console on this thread until `stop` completes. Dropping the runtime then waits for
/// the running changes, so that each gets its audit line.
pub fn serve(
    listener: TcpListener,
    access: Access,
    options: Options,
    stop: impl Future,
) -> io::Result<()> {
    let console = Arc::new(Console::start(options, access.csrf_token().to_owned()));
    let routes = pages::routes(console).layer(from_fn_with_state(Arc::new(access), access::guard));

    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(MAX_PAGES)
        .enable_all()
        .build()?;
    listener.set_nonblocking(true)?;

    runtime.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tokio::spawn(axum::serve(listener, routes).into_future());
        stop.await;
        Ok(())
    })
}
