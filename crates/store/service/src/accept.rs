//! Waits without a time limit until a connection is accepted.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

/// The pause after a failed `accept`.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it yields a connection, with a warning and a pause after each failure.
pub async fn accept<T, F: Future<Output = io::Result<T>>>(attempt: impl Fn() -> F) -> T {
    loop {
        match attempt().await {
            Ok(accepted) => return accepted,
            // The usual cause, a lack of file descriptors, lasts for a while.
            Err(error) => {
                log::warn!("can't accept a connection: {error}");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
