//! Reads the certificates that libpq accepts and webpki doesn't: X.509 version 1, a self-signed authority, a name in the subject alone.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;

pub struct Certificate(x509_cert::TbsCertificate);

impl Certificate {
    pub fn parse(der: &CertificateDer<'_>) -> Result<Self, Error> {
        let parsed =
            x509_cert::Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        Ok(Self(parsed.tbs_certificate))
    }

    pub fn is_own_issuer(&self) -> bool {
        self.0.issuer == self.0.subject
    }

    pub fn check_time(&self, now: UnixTime) -> Result<(), Error> {
        let validity = self.0.validity;
        match now.as_secs() {
            now if now < validity.not_before.to_unix_duration().as_secs() => {
                Err(CertificateError::NotValidYet.into())
            }
            now if now > validity.not_after.to_unix_duration().as_secs() => {
                Err(CertificateError::Expired.into())
            }
            _ => Ok(()),
        }
    }

    /// As in libpq, the common name counts only without alternative names, and `*` stands for one label.
    pub fn has_common_name(&self, name: &ServerName<'_>) -> bool {
        let attributes = self.0.subject.0.iter().flat_map(|part| part.0.iter());
        let common = attributes
            .filter(|it| it.oid == COMMON_NAME)
            .map(|it| it.value.value())
            .next();
        let name = name.to_str();
        let wildcard = name
            .split_once('.')
            .map(|(_, parent)| format!("*.{parent}"));
        let is_it =
            |name: &str| common.is_some_and(|common| common.eq_ignore_ascii_case(name.as_bytes()));
        matches!(self.0.get::<SubjectAltName>(), Ok(None))
            && (is_it(&name) || wildcard.is_some_and(|it| is_it(&it)))
    }

    pub fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
        Ok(self
            .0
            .subject_public_key_info
            .to_der()
            .map_err(|_| CertificateError::BadEncoding)?
            .into())
    }

    /// rustls has this for a bare key only under TLS 1.3. Under 1.2, a scheme may stand for several curves.
    pub fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let key = self.public_key()?;
        let key = webpki::RawPublicKeyEntity::try_from(&key)
            .map_err(|_| CertificateError::BadEncoding)?;
        let (_, candidates) = (algorithms
            .mapping
            .iter()
            .find(|(scheme, _)| *scheme == signed.scheme))
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let is_valid = candidates.iter().any(|it| {
            key.verify_signature(*it, message, signed.signature())
                .is_ok()
        });
        if is_valid {
            Ok(())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }
}
