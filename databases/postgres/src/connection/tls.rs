//! TLS with the checks that each `sslmode` promises.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, OtherError,
    RootCertStore, SignatureScheme,
};

use super::certificate::{public_key, take_outdated};
use super::config::{Config, Server, SslMode};
use crate::error::Error;

#[derive(Debug, thiserror::Error)]
#[error(
    "the root certificate of its authority has expired, or is not valid yet: name a current one with sslrootcert"
)]
struct OutdatedRoot;

/// Runs the handshake. It reads the files anew, so that renewed certificates take effect.
pub(super) async fn handshake(
    config: &Config,
    server: &Server,
    socket: TcpStream,
) -> Result<TlsStream<TcpStream>, Error> {
    let name = match ServerName::try_from(server.host.clone()) {
        Ok(name) => name,
        Err(_) if config.ssl == SslMode::VerifyFull => {
            return Err(server.unsuitable(
                "no certificate can have this host name: set host to one of the certificate's alternative names",
            ));
        }
        Err(_) => socket
            .peer_addr()
            .map_err(|it| server.unreachable(it))?
            .ip()
            .into(),
    };
    let connector = TlsConnector::from(Arc::new(client_config(config)?));
    connector
        .connect(name, socket)
        .await
        .map_err(|error| match explain(server, error) {
            Error::Unsuitable { reason, .. } if config.ssl == SslMode::Prefer => server.unsuitable(
                format!("{reason}. To connect without encryption, use sslmode=disable"),
            ),
            other => other,
        })
}

/// With TLS 1.3, the server's verdict on the client's certificate arrives only during the login.
pub(super) fn explain_login(server: &Server, error: Error) -> Error {
    match error {
        Error::Connection { source, .. } => explain(server, source),
        other => other,
    }
}

fn explain(server: &Server, error: io::Error) -> Error {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRevoked, UnknownCA};
    use CertificateError::{NotValidForName, NotValidForNameContext};
    let remedy = match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            NotValidForName | NotValidForNameContext { .. },
        )) => "connect to one of the certificate's alternative names, or use sslmode=verify-ca",
        Some(rustls::Error::InvalidCertificate(_)) => {
            "name the authority that signed it with sslrootcert, or renew it as an X.509 version 3 certificate"
        }
        Some(rustls::Error::Other(OtherError(cause))) if cause.is::<OutdatedRoot>() => {
            return server.unsuitable(cause.to_string());
        }
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            "check the server's TLS settings. Its key must be RSA, Ed25519, P-256 or P-384, and not P-521"
        }
        Some(rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRevoked | UnknownCA,
        )) => {
            "the server refuses the client's certificate, so check sslcert and the server's ssl_ca_file"
        }
        Some(_) => "check the server's TLS settings",
        None => return server.unreachable(error),
    };
    server.unsuitable(format!("the handshake failed ({error}): {remedy}"))
}

fn unreadable(parameter: &str, path: &Path, error: impl Display) -> Error {
    let path = path.display();
    Error::invalid(format!(
        "cannot use {path} as {parameter} ({error}): name an unencrypted PEM file"
    ))
}

fn certificates(parameter: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(all) if all.is_empty() => Err(unreadable(parameter, path, "it has no certificate")),
        all => all.map_err(|error| unreadable(parameter, path, error)),
    }
}

fn client_config(config: &Config) -> Result<ClientConfig, Error> {
    #[allow(
        deprecated,
        reason = "since 0.23.48, for its lack of post-quantum algorithms"
    )]
    let provider = Arc::new(crypto::ring::default_provider());
    let mut trusted = match &config.roots {
        _ if config.ssl < SslMode::VerifyCa => Vec::new(),
        Some(path) => certificates("sslrootcert", path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    // webpki ignores the dates of roots, and OpenSSL does not.
    let outdated = take_outdated(&mut trusted);
    let verifier = Verifier {
        mode: config.ssl,
        trusted,
        outdated,
        algorithms: provider.signature_verification_algorithms,
    };
    let versions: &[_] = if config.needs_tls13 {
        &[&rustls::version::TLS13]
    } else {
        rustls::DEFAULT_VERSIONS
    };
    let builder =
        ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
    let builder = builder
        .expect("ring supports the default versions")
        .dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    let Some((chain, path)) = &config.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = SingleCertAndKey::from(identity(chain, path, &provider)?);
    Ok(builder.with_client_cert_resolver(Arc::new(identity)))
}

/// Reads the client's certificate and key. rustls would refuse to compare them for X.509 version 1.
fn identity(
    chain_path: &Path,
    path: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    // The parser's errors may quote the file.
    let key = std::fs::read(path).map_err(|error| unreadable("sslkey", path, error))?;
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| unreadable("sslkey", path, "it has no key"))?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        Error::invalid(format!(
            "cannot use {} as sslkey: create a key for RSA with 2048 to 4096 bits, Ed25519, P-256 or P-384",
            path.display()
        ))
    })?;
    let chain = certificates("sslcert", chain_path)?;
    let certified = public_key(&chain[0])
        .ok_or_else(|| unreadable("sslcert", chain_path, "it is malformed"))?;
    if key.public_key().is_some_and(|own| *own != *certified) {
        return Err(Error::invalid(format!(
            "sslkey {} does not belong to sslcert {}: name the certificate's own key",
            path.display(),
            chain_path.display()
        )));
    }
    Ok(CertifiedKey::new(chain, key))
}

#[derive(Debug)]
struct Verifier {
    mode: SslMode,
    trusted: Vec<CertificateDer<'static>>,
    /// Roots that only explain a refusal.
    outdated: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.mode >= SslMode::VerifyCa {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let verify = |authorities: &[CertificateDer<'_>]| {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(authorities.iter().cloned());
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )
            };
            match verify(&self.trusted) {
                // OpenSSL marks a self-signed certificate as an authority, which webpki refuses after checking the dates.
                Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                    if self.trusted.contains(certificate) => {}
                Err(_) if verify(&self.outdated).is_ok() => {
                    return Err(OtherError(Arc::new(OutdatedRoot)).into());
                }
                verified => verified?,
            }
            if self.mode == SslMode::VerifyFull {
                verify_server_name(&parsed, name)?;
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
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // Where webpki can parse the certificate, the key must be the one that it verified.
        let key = match ParsedCertificate::try_from(certificate) {
            Ok(parsed) => parsed.subject_public_key_info(),
            Err(error) => public_key(certificate).ok_or(error)?.into(),
        };
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
