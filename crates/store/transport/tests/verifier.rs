//! A pinned certificate, which is self-signed and trusted as it is, still needs the right name,
//! dates and purpose.

#![allow(clippy::unwrap_used, missing_docs)]

use std::process::Command;
use std::time::Duration;

use idempotency_transport::tls::{Verification, Verifier, read_certificates};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};

const DAY: i64 = 24 * 60 * 60;

/// Makes a certificate for `subject.test` that lasts two days. By default, OpenSSL marks it as a
/// CA.
fn self_signed(extensions: &[&str]) -> CertificateDer<'static> {
    let folder = tempfile::tempdir().unwrap();
    let options =
        "req -x509 -newkey ed25519 -nodes -keyout key -out cert -days 2 -subj /CN=subject.test";

    let output = Command::new("openssl")
        .args(options.split(' '))
        .args(
            extensions
                .iter()
                .flat_map(|extension| ["-addext", extension]),
        )
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    read_certificates(&folder.path().join("cert"))
        .unwrap()
        .remove(0)
}

/// Whether a client that trusts only `trusted` accepts `shown` for `host`, so many `days` from now.
fn accepts(
    trusted: &CertificateDer<'static>,
    shown: &CertificateDer<'_>,
    host: &str,
    days: i64,
) -> bool {
    let seconds = UnixTime::now().as_secs().saturating_add_signed(days * DAY);
    let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));

    Verifier::new(Verification::Name, vec![trusted.clone()])
        .verify_server_cert(shown, &[], &host.try_into().unwrap(), &[], time)
        .is_ok()
}

#[test]
fn a_pinned_certificate_needs_its_name_and_its_dates() {
    let own = self_signed(&["subjectAltName=IP:127.0.0.1"]);

    assert!(accepts(&own, &own, "127.0.0.1", 0));
    assert!(!accepts(&own, &own, "127.0.0.2", 0));
    // The common name doesn't count beside an alternative name.
    assert!(!accepts(&own, &own, "subject.test", 0));
    // It has expired in three days, and wasn't valid yesterday.
    assert!(!accepts(&own, &own, "127.0.0.1", 3));
    assert!(!accepts(&own, &own, "127.0.0.1", -1));
}

#[test]
fn the_common_name_counts_if_a_pinned_certificate_has_no_alternative_names() {
    let own = self_signed(&[]);

    assert!(accepts(&own, &own, "subject.test", 0));
    assert!(!accepts(&own, &own, "other.test", 0));
}

#[test]
fn a_lookalike_and_the_certificate_of_a_client_are_refused() {
    let own = self_signed(&[]);
    // It has the same name, and another key.
    let lookalike = self_signed(&[]);
    let of_client = self_signed(&["extendedKeyUsage=clientAuth"]);

    assert!(!accepts(&own, &lookalike, "subject.test", 0));
    assert!(!accepts(&of_client, &of_client, "subject.test", 0));
}
