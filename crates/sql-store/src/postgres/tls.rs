//! TLS to the server, with what each `sslmode` verifies.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use idempotency_transport::tls::{provider, read_certificates, read_private_key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, InconsistentKeys, RootCertStore, SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::certificate::Certificate;
use crate::error::Error;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    pub verification: Verification,
    /// `None` for the CAs of the machine.
    pub ca_file: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// What the server's certificate must have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verification {
    None,
    Ca,
    /// The host's name as well.
    #[default]
    Name,
}

#[derive(Debug)]
struct Verifier {
    verification: Verification,
    roots: RootCertStore,
    /// The certificates of `sslrootcert`.
    ca_file_certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Tls {
    /// Reads the certificate files, and builds the driver's TLS connector.
    pub fn connector(&self) -> Result<MakeRustlsConnect, Error> {
        let provider = provider();
        let verifier = self.verifier(provider.signature_verification_algorithms)?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let config = if let Some(chain) = &self.certificate
            && let Some(key) = &self.key
        {
            let certified = client_certificate(chain, key, &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
        } else {
            builder.with_no_client_auth()
        };
        Ok(MakeRustlsConnect::new(config))
    }

    /// Builds the verifier of the server's certificate. It trusts the CAs in `ca_file`, or else
    /// those of the machine.
    fn verifier(&self, algorithms: WebPkiSupportedAlgorithms) -> Result<Verifier, Error> {
        let mut roots = RootCertStore::empty();
        let mut ca_file_certificates = Vec::new();

        if let Some(file) = &self.ca_file {
            ca_file_certificates = read_certificates(file).map_err(Error::invalid)?;
            roots.add_parsable_certificates(ca_file_certificates.clone());
        } else if self.verification != Verification::None {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }

        Ok(Verifier {
            verification: self.verification,
            roots,
            ca_file_certificates,
            algorithms,
        })
    }
}

/// Reads the client's certificate chain and private key, and fails if they are known not to match.
fn client_certificate(
    chain: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let key = read_private_key(key).map_err(Error::invalid)?;
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(tls_error)?;
    let chain = read_certificates(chain).map_err(Error::invalid)?;
    let certified = CertifiedKey::new(chain, key);

    // rustls can't compare a key with a certificate of version 1, which the server may well accept.
    match certified.keys_match() {
        Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(tls_error(error))
        }
        _ => Ok(certified),
    }
}

fn tls_error(error: rustls::Error) -> Error {
    Error::invalid(format!("TLS: {error}"))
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

        let parsed = Certificate::parse(end_entity);
        match &parsed {
            // A self-signed certificate that `sslrootcert` lists is trusted as it is, with no chain
            // to verify.
            Ok(parsed)
                if parsed.is_self_issued() && self.ca_file_certificates.contains(end_entity) =>
            {
                parsed.check_time(now)?
            }
            _ => {
                let end_entity = ParsedCertificate::try_from(end_entity)?;
                verify_server_cert_signed_by_trust_anchor(
                    &end_entity,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            }
        }

        // A matching common name is enough, as in libpq. Otherwise an alternative name must match.
        if self.verification == Verification::Name
            && !parsed.is_ok_and(|parsed| parsed.has_common_name(name))
        {
            let end_entity = ParsedCertificate::try_from(end_entity)
                .map_err(|_| rustls::CertificateError::NotValidForName)?;
            verify_server_name(&end_entity, name)?;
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
