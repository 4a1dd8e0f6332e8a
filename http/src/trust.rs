//! The check of a server's certificate. Unlike that of rustls, it can trust a self-signed one, as curl does.

use std::sync::Arc;
use std::{env, fs};

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    self, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::text_file;

#[derive(Debug)]
pub struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Verifier {
    /// Trusts the certificates of this PEM text, or else those of the system, `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn new(pem: Option<&[u8]>) -> Result<Self, String> {
        let (trusted, none) = match pem {
            Some(pem) => (parse(pem)?, "no CA certificate in PEM format was found"),
            None => (
                system_certificates(),
                "no CA certificate was found: install ca-certificates, or set SSL_CERT_FILE",
            ),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build();
        Ok(Self {
            chains: chains.map_err(|_| none)?,
            trusted,
        })
    }

    #[must_use]
    pub fn into_config(self) -> Arc<ClientConfig> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        Arc::new(config.with_no_client_auth())
    }
}

#[allow(
    deprecated,
    reason = "since 0.23.48, for its lack of post-quantum algorithms"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn parse(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = text_file::decode_lossy(pem);
    let certificates: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    certificates.map_err(|error| error.to_string())
}

fn system_certificates() -> Vec<CertificateDer<'static>> {
    let mut found = rustls_native_certs::load_native_certs().certs;
    // That search overlooks UTF-16, and each certificate after a byte order mark.
    let named = env::var_os("SSL_CERT_FILE").and_then(|path| fs::read(path).ok());
    found.extend(named.and_then(|pem| parse(&pem).ok()).unwrap_or_default());
    found
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // `openssl req -x509` marks its certificate as an authority, and webpki refuses that for a server.
        if self.trusted.contains(certificate) {
            check_trusted(certificate, name, now)?;
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self
            .chains
            .verify_server_cert(certificate, intermediates, name, ocsp, now);
        if verified.is_err() && is_self_signed(certificate) {
            // webpki's own error says nothing about trust.
            return Err(CertificateError::UnknownIssuer.into());
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn is_self_signed(der: &CertificateDer<'_>) -> bool {
    x509_parser::parse_x509_certificate(der)
        .is_ok_and(|(_, certificate)| certificate.subject == certificate.issuer)
}

/// Checks the dates, the purpose and the name of a certificate that needs no issuer.
fn check_trusted(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let parsed = ParsedCertificate::try_from(der)?;
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let purposes = certificate.extended_key_usage();
    let purposes = purposes.map_err(|_| CertificateError::BadEncoding)?;
    if purposes.is_some_and(|purposes| !purposes.value.server_auth) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    if host_in_subject(&certificate).is_some_and(|host| host.eq_ignore_ascii_case(&name.to_str())) {
        return Ok(());
    }
    verify_server_name(&parsed, name)
}

/// Returns the common name, unless alternative names replace it. `openssl req -x509` adds none by default.
fn host_in_subject<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let is_host = |name: &GeneralName<'_>| {
        matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
    };
    let alternatives = certificate.subject_alternative_name().ok()?;
    if alternatives.is_some_and(|names| names.value.general_names.iter().any(is_host)) {
        return None;
    }
    certificate.subject.iter_common_name().last()?.as_str().ok()
}
