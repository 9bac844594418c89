//! Accepts a connection, however long that takes.

use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// The pause after a failed `accept`.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => return socket,
            // The usual cause, a lack of file descriptors, lasts for a while.
            Err(error) => {
                log::warn!("can't accept a connection: {error}");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
