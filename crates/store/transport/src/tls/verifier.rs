//! Checks a server's certificate. Unlike rustls alone, it can trust a self-signed one of any kind.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::certificate::Certificate;
use super::{constraints, provider};

/// What the server's certificate must have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verification {
    None,
    /// A trusted CA, with any name that the CA may certify.
    Ca,
    /// A trusted CA and the host's name, which may be its common name, as in libpq.
    CommonName,
    /// A trusted CA and the host's name. The common name counts only in a pinned certificate.
    #[default]
    Name,
}

/// A certificate is pinned if it is self-signed and itself among the trusted ones. It then needs no
/// chain, but its dates and its name are checked like those of any other.
#[derive(Debug)]
pub struct Verifier {
    verification: Verification,
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Skips any of the `trusted` certificates that can't be read.
    pub fn new(verification: Verification, trusted: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());

        Self {
            verification,
            trusted,
            roots,
            algorithms: provider().signature_verification_algorithms,
        }
    }

    /// The number of trusted certificates that can't be read.
    pub fn skipped(&self) -> usize {
        self.trusted.len() - self.roots.len()
    }

    pub fn trusts_none(&self) -> bool {
        self.roots.is_empty()
    }

    /// Parses the server's certificate if it is pinned.
    fn pinned(&self, end_entity: &CertificateDer<'_>) -> Option<Certificate> {
        if !self.trusted.contains(end_entity) {
            return None;
        }
        Certificate::parse(end_entity)
            .ok()
            .filter(Certificate::is_self_issued)
    }

    /// Returns the host that a certificate has only as its common name, if `verification` accepts
    /// such a certificate.
    fn host_to_constrain(
        &self,
        end_entity: &CertificateDer<'_>,
        name: &ServerName<'_>,
    ) -> Option<String> {
        let certificate = Certificate::parse(end_entity).ok()?;

        match self.verification {
            Verification::None | Verification::Name => None,
            Verification::Ca => certificate.host_in_common_name().map(str::to_owned),
            Verification::CommonName => certificate
                .has_common_name(name)
                .then(|| name.to_str().into_owned()),
        }
    }

    /// Fails unless a chain leads to a trusted CA, and its name constraints permit the common name.
    fn check_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;

        let Some(host) = self.host_to_constrain(end_entity, name) else {
            return Ok(());
        };

        // rustls doesn't return the chain that it has found, so webpki searches again.
        let to_rustls = |error: webpki::Error| CertificateError::Other(OtherError(Arc::new(error)));
        let permits_host = |chain: &VerifiedPath<'_>| constraints::check_chain(chain, &host);
        let end_entity = EndEntityCert::try_from(end_entity).map_err(to_rustls)?;
        end_entity
            .verify_for_usage(
                self.algorithms.all,
                &self.roots.roots,
                intermediates,
                now,
                KeyUsage::server_auth(),
                None,
                Some(&permits_host),
            )
            .map_err(to_rustls)?;
        Ok(())
    }
}

/// Fails unless the certificate is for `name`.
fn check_name(
    end_entity: &CertificateDer<'_>,
    name: &ServerName<'_>,
    accepts_common_name: bool,
) -> Result<(), rustls::Error> {
    if accepts_common_name
        && Certificate::parse(end_entity).is_ok_and(|parsed| parsed.has_common_name(name))
    {
        return Ok(());
    }

    let end_entity =
        ParsedCertificate::try_from(end_entity).map_err(|_| CertificateError::NotValidForName)?;
    verify_server_name(&end_entity, name)
}

impl ServerCertVerifier for Verifier {
    /// Checks the chain and then the name, as far as `verification` demands.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verification == Verification::None {
            return Ok(ServerCertVerified::assertion());
        }

        let pinned = self.pinned(end_entity);
        match &pinned {
            Some(certificate) => certificate.check_time(now)?,
            None => self.check_chain(end_entity, intermediates, name, now)?,
        }

        match self.verification {
            Verification::None | Verification::Ca => {}
            Verification::CommonName => check_name(end_entity, name, true)?,
            Verification::Name => {
                if let Some(certificate) = &pinned {
                    certificate.check_purpose()?;
                }
                check_name(end_entity, name, pinned.is_some())?;
            }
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
