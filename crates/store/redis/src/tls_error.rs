//! Keeps the causes of a failure of TLS, and finds them again in an error of the `redis` crate.

use std::error::Error;
use std::io;
use std::sync::Arc;

use idempotency_transport::tls::{TlsFault, advice};
use redis::RedisError;

/// The handshake has failed under each name that the server's certificate may have.
#[derive(Debug, thiserror::Error)]
#[error("TLS failed: {causes}{}", advice(faults))]
pub struct HandshakeError {
    causes: String,
    faults: Vec<TlsFault>,
}

impl HandshakeError {
    pub fn new(errors: &[io::Error]) -> Self {
        let mut causes: Vec<String> = errors.iter().map(ToString::to_string).collect();
        causes.dedup();

        Self {
            causes: causes.join("; "),
            faults: errors
                .iter()
                .filter_map(|error| TlsFault::from_error(error))
                .collect(),
        }
    }
}

/// Returns the faults of TLS behind `error`: at most one for each name that was tried.
pub fn tls_faults(error: &RedisError) -> Vec<TlsFault> {
    let Some(cause) = io_cause(error).and_then(io::Error::get_ref) else {
        return Vec::new();
    };

    match cause.downcast_ref::<HandshakeError>() {
        Some(handshake) => handshake.faults.clone(),
        None => TlsFault::from_error(cause).into_iter().collect(),
    }
}

fn io_cause(error: &RedisError) -> Option<&io::Error> {
    // The crate's `source` is the `Arc` around the cause, not the cause itself.
    let shared: &Arc<dyn Error + Send + Sync> = error.source()?.downcast_ref()?;
    shared.downcast_ref()
}

#[cfg(test)]
mod tests {
    use rustls::{AlertDescription, CertificateError};

    use super::*;

    #[test]
    fn the_fault_of_each_name_survives_in_an_error_of_redis() {
        let errors = [
            rustls::Error::from(CertificateError::NotValidForName),
            rustls::Error::AlertReceived(AlertDescription::HandshakeFailure),
        ];
        let handshake = HandshakeError::new(&errors.map(io::Error::other));
        let error = RedisError::from(io::Error::other(handshake));

        assert_eq!(
            tls_faults(&error),
            [TlsFault::WrongName, TlsFault::HandshakeFailure]
        );
    }
}
