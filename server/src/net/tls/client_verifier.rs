//! Which certificates of clients are accepted.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use super::revocation::Revocations;
use crate::auth::Certificate;

/// Accepts what `inner` accepts, and the trusted certificates themselves, unless they are revoked.
///
/// A self-signed certificate is its own CA, as `openssl req -x509` makes it, and webpki refuses a CA as a client.
/// Its owner could sign another certificate for the client, so nothing is won by that.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) revocations: Option<Revocations>,
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        client: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let presented = || [client].into_iter().chain(chain);
        let refuse = |reason: String| Error::Other(OtherError(Arc::new(io::Error::other(reason))));
        match self.inner.verify_client_cert(client, chain, now) {
            Ok(_) => {}
            // The dates were found valid before.
            Err(error) if is_for_ca(&error) && self.trusted.contains(client) => {}
            Err(error) => {
                let unsupported =
                    presented().find_map(|der| Certificate::parse(der)?.unsupported());
                let explain = |reason| refuse(format!("the client's certificate {reason}"));
                return Err(unsupported.map_or(error, explain));
            }
        }
        if let Some(revocations) = &self.revocations {
            if presented().any(|der| revocations.contain(der)) {
                return Err(CertificateError::Revoked.into());
            }
            if !revocations.cover(client, chain.iter().chain(&self.trusted)) {
                let reason = "--client-crl-file has no list that the CA of the client's certificate has signed, \
                              or only a partial one such as a delta list";
                return Err(refuse(reason.to_owned()));
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        client: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, client, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        client: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, client, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Whether a certificate was refused because it is one of a CA.
fn is_for_ca(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::CaUsedAsEndEntity)
    )
}
