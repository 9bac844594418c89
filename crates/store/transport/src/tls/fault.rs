//! The failures of TLS for which a client has advice.

use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError, OtherError};

/// Why TLS has failed. Each client words its own advice, because it names its own options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFault {
    /// No trusted CA has signed the server's certificate.
    Untrusted,
    /// The server's certificate is for another name.
    WrongName,
    /// The name constraints of a CA don't permit a name of the server's certificate.
    NameNotPermitted,
    /// The server's certificate is that of a CA.
    CaAsServer,
    /// A certificate is older than X.509 version 3.
    UnsupportedVersion,
    /// A signature uses a key or a hash that the provider lacks.
    UnsupportedSignature,
    /// The server has ended the handshake without saying why.
    HandshakeFailure,
    /// The server asks for a client's certificate.
    CertificateRequired,
}

impl TlsFault {
    /// Classifies the error of rustls among the causes of `error`.
    pub fn from_error(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut causes = std::iter::successors(Some(error), |cause| next_cause(*cause));
        let of_tls = causes.find_map(|cause| cause.downcast_ref::<rustls::Error>());

        match of_tls {
            Some(rustls::Error::InvalidCertificate(error)) => Self::from_certificate_error(error),
            Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
                Some(Self::HandshakeFailure)
            }
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
                Some(Self::CertificateRequired)
            }
            Some(_) => None,
            None => Self::from_late_alert(error),
        }
    }

    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "rustls may add kinds of errors"
    )]
    fn from_certificate_error(error: &CertificateError) -> Option<Self> {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                Some(Self::Untrusted)
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Some(Self::WrongName)
            }
            #[allow(deprecated, reason = "rustls can still return the first")]
            CertificateError::UnsupportedSignatureAlgorithm
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                Some(Self::UnsupportedSignature)
            }
            CertificateError::Other(OtherError(cause)) => match cause.downcast_ref() {
                Some(webpki::Error::CaUsedAsEndEntity) => Some(Self::CaAsServer),
                Some(webpki::Error::NameConstraintViolation) => Some(Self::NameNotPermitted),
                Some(webpki::Error::UnsupportedCertVersion) => Some(Self::UnsupportedVersion),
                _ => None,
            },
            _ => None,
        }
    }

    /// Recognizes an alert by its text. In TLS 1.3 one can follow the client's handshake, and the
    /// `h2` crate keeps only the text of a failed read.
    fn from_late_alert(error: &(dyn Error + 'static)) -> Option<Self> {
        let said = crate::innermost_cause(error);
        let names = |alert| said.contains(&rustls::Error::AlertReceived(alert).to_string());

        if names(AlertDescription::HandshakeFailure) {
            Some(Self::HandshakeFailure)
        } else if names(AlertDescription::CertificateRequired) {
            Some(Self::CertificateRequired)
        } else {
            None
        }
    }
}

/// Like `source`, but doesn't skip the error that an `io::Error` wraps.
fn next_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(io_error) => Some(io_error.get_ref()?),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn convert_webpki_error(error: webpki::Error) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(error)))
    }

    #[test]
    fn a_refused_certificate_is_classified_inside_nested_io_errors() {
        let unsupported = CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: Vec::new(),
            supported_algorithms: Vec::new(),
        };

        for (cause, fault) in [
            (CertificateError::UnknownIssuer, TlsFault::Untrusted),
            (CertificateError::BadSignature, TlsFault::Untrusted),
            (CertificateError::NotValidForName, TlsFault::WrongName),
            (unsupported, TlsFault::UnsupportedSignature),
            (
                convert_webpki_error(webpki::Error::CaUsedAsEndEntity),
                TlsFault::CaAsServer,
            ),
            (
                convert_webpki_error(webpki::Error::UnsupportedCertVersion),
                TlsFault::UnsupportedVersion,
            ),
        ] {
            let error = io::Error::other(io::Error::other(rustls::Error::from(cause)));

            assert_eq!(TlsFault::from_error(&error), Some(fault));
        }
    }

    #[test]
    fn an_alert_is_classified_even_if_only_its_text_is_left() {
        for (alert, fault) in [
            (
                AlertDescription::HandshakeFailure,
                TlsFault::HandshakeFailure,
            ),
            (
                AlertDescription::CertificateRequired,
                TlsFault::CertificateRequired,
            ),
        ] {
            let error = rustls::Error::AlertReceived(alert);
            let as_text = io::Error::other(error.to_string());

            assert_eq!(TlsFault::from_error(&error), Some(fault));
            assert_eq!(TlsFault::from_error(&as_text), Some(fault));
        }
    }

    #[test]
    fn a_file_name_in_an_error_is_not_taken_for_a_tls_fault() {
        let error = io::Error::other("UnknownIssuer/HandshakeFailure.pem: not found");

        assert_eq!(TlsFault::from_error(&error), None);
    }
}
