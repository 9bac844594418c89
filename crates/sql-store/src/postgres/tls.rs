//! TLS to the server, with what each `sslmode` verifies.

use std::path::PathBuf;
use std::sync::Arc;

use idempotency_transport::tls::{provider, read_certificates, read_private_key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::certificate::Certificate;
use crate::error::Error;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    pub verification: Verification,
    /// `None` for those of the machine.
    pub authorities: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// What the server's certificate must have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verification {
    None,
    Authority,
    /// The host's name as well.
    #[default]
    Name,
}

#[derive(Debug)]
struct Verifier {
    verification: Verification,
    roots: RootCertStore,
    /// Those of `sslrootcert`.
    named: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Tls {
    pub fn connector(&self) -> Result<MakeRustlsConnect, Error> {
        let (provider, mut roots) = (provider(), RootCertStore::empty());
        let named = self
            .authorities
            .as_deref()
            .map(read_certificates)
            .transpose()
            .map_err(Error::invalid)?;
        match &named {
            Some(named) => roots.add_parsable_certificates(named.clone()),
            None if self.verification == Verification::None => (0, 0),
            None => roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
        };
        let verifier = Verifier {
            verification: self.verification,
            roots,
            named: named.unwrap_or_default(),
            algorithms: provider.signature_verification_algorithms,
        };
        let wrong = |error: rustls::Error| Error::invalid(format!("TLS: {error}"));
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(wrong)?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(MakeRustlsConnect::new(
            match self.certificate.as_deref().zip(self.key.as_deref()) {
                Some((chain, key)) => {
                    let key = read_private_key(key).map_err(Error::invalid)?;
                    let key = provider.key_provider.load_private_key(key).map_err(wrong)?;
                    let own =
                        CertifiedKey::new(read_certificates(chain).map_err(Error::invalid)?, key);
                    // rustls can't compare a key with a certificate of version 1, which the server may well accept.
                    if let Err(
                        error @ rustls::Error::InconsistentKeys(
                            rustls::InconsistentKeys::KeyMismatch,
                        ),
                    ) = own.keys_match()
                    {
                        return Err(wrong(error));
                    }
                    builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
                }
                None => builder.with_no_client_auth(),
            },
        ))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verification == Verification::None {
            return Ok(ServerCertVerified::assertion());
        }
        let read = Certificate::parse(own);
        match &read {
            // There is no chain to verify.
            Ok(read) if read.is_own_issuer() && self.named.contains(own) => read.check_time(now)?,
            _ => {
                let own = ParsedCertificate::try_from(own)?;
                verify_server_cert_signed_by_trust_anchor(
                    &own,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            }
        }
        if self.verification == Verification::Name
            && !read.is_ok_and(|read| read.has_common_name(name))
        {
            let own = ParsedCertificate::try_from(own)
                .map_err(|_| rustls::CertificateError::NotValidForName)?;
            verify_server_name(&own, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        }
        Certificate::parse(certificate)?.verify_tls12_signature(
            message,
            signature,
            &self.algorithms,
        )?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls13_signature(message, certificate, signature, &self.algorithms);
        }
        let key = Certificate::parse(certificate)?.public_key()?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
