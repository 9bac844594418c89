//! Reads the certificates that OpenSSL accepts and webpki doesn't: X.509 version 1, a self-signed
//! CA, a name in the subject alone.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};

pub struct Certificate(x509_cert::TbsCertificate);

impl Certificate {
    pub fn parse(der: &CertificateDer<'_>) -> Result<Self, Error> {
        let parsed =
            x509_cert::Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        Ok(Self(parsed.tbs_certificate().clone()))
    }

    pub fn is_self_issued(&self) -> bool {
        self.0.issuer() == self.0.subject()
    }

    pub fn check_time(&self, now: UnixTime) -> Result<(), Error> {
        let now = now.as_secs();
        let validity = self.0.validity();

        if now < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        Ok(())
    }

    /// Fails if the certificate lists its purposes, and that of a server is not among them.
    pub fn check_purpose(&self) -> Result<(), Error> {
        match self.0.get_extension::<ExtendedKeyUsage>() {
            Ok(None) => Ok(()),
            Ok(Some((_, purposes))) if purposes.0.contains(&ID_KP_SERVER_AUTH) => Ok(()),
            Ok(Some(_)) | Err(_) => Err(CertificateError::InvalidPurpose.into()),
        }
    }

    /// Returns the subject's common name. As in curl, it counts only without alternative names.
    fn common_name(&self) -> Option<&[u8]> {
        if !matches!(self.0.get_extension::<SubjectAltName>(), Ok(None)) {
            return None;
        }

        let mut attributes = self.0.subject().iter();
        let attribute = attributes.find(|attribute| attribute.oid == COMMON_NAME)?;
        Some(attribute.value.value())
    }

    /// Returns the common name if OpenSSL takes it for a host: a valid name with a dot.
    pub fn host_in_common_name(&self) -> Option<&str> {
        let name = str::from_utf8(self.common_name()?).ok()?;
        (name.contains('.') && ServerName::try_from(name).is_ok()).then_some(name)
    }

    /// Returns whether the common name matches the server's `name`. A `*` stands for one label.
    pub fn has_common_name(&self, name: &ServerName<'_>) -> bool {
        let Some(common_name) = self.common_name() else {
            return false;
        };

        let name = name.to_str();
        if common_name.eq_ignore_ascii_case(name.as_bytes()) {
            return true;
        }
        name.split_once('.').is_some_and(|(_, parent)| {
            common_name.eq_ignore_ascii_case(format!("*.{parent}").as_bytes())
        })
    }

    pub fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
        Ok(self
            .0
            .subject_public_key_info()
            .to_der()
            .map_err(|_| CertificateError::BadEncoding)?
            .into())
    }

    /// Verifies a TLS 1.2 handshake signature with this certificate's public key. rustls can do
    /// that for a bare key only under TLS 1.3. Under 1.2, a scheme may stand for several curves, so
    /// each is tried.
    pub fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let key = self.public_key()?;
        let key = webpki::RawPublicKeyEntity::try_from(&key)
            .map_err(|_| CertificateError::BadEncoding)?;

        let (_, candidates) = algorithms
            .mapping
            .iter()
            .find(|(scheme, _)| *scheme == signed.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;

        let is_valid = candidates.iter().any(|algorithm| {
            key.verify_signature(*algorithm, message, signed.signature())
                .is_ok()
        });
        if is_valid {
            Ok(())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }
}
