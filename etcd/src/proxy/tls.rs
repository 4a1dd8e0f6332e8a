//! TLS towards etcd. The certificates are read for each new connection, so that they can be replaced.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::prelude::{X509Certificate, X509Version, parse_x509_certificate};

/// Stands for a file in errors.
const SYSTEM: &str = "the system's certificates";
const NO_ROOTS: &str = "there are none: install them, or name the CA of the members";

const VERSION_1: &str = "X.509 version 1 is not supported: issue the certificate again with an extension, such as subjectAltName";

/// The files with the certificates for connections to etcd, as PEM.
///
/// ```
/// use kvwatch_etcd::proxy::{EtcdProxy, UpstreamTls};
///
/// // For an etcd that demands certificates of its clients.
/// let tls = UpstreamTls::new("etcd-ca.pem").identity("proxy.pem", "proxy.key");
/// let proxy = EtcdProxy::to(["https://10.0.0.1:2379"]).tls(tls);
/// # let _ = proxy;
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct UpstreamTls {
    /// `None` for the certificates of the system.
    ca: Option<PathBuf>,
    /// A certificate chain and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

/// Certificates that cannot be used.
///
/// ```
/// use kvwatch_etcd::proxy::{EtcdProxy, InvalidTls, ProxyError, UpstreamTls};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let tls = UpstreamTls::new("missing.pem");
/// let refused = EtcdProxy::to(["https://10.0.0.1:2379"]).tls(tls).connect().await;
/// assert!(matches!(refused, Err(ProxyError::Tls(InvalidTls::Unreadable { .. }))));
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTls {
    /// A file cannot be read, or has no certificates, or the key does not belong to them.
    #[error("cannot use {file}: {reason}")]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The proxy's certificate has a common name. etcd takes that for a user, so every client without a
    /// token would have this user's permissions. Use a certificate without one.
    #[error(
        "the certificate in {file} has a common name, which etcd takes for a user: clients without a token \
         would have its permissions. Use a certificate without one"
    )]
    CommonName {
        /// The file.
        file: PathBuf,
    },
}

fn unreadable(file: &Path) -> impl Fn(&dyn fmt::Display) -> InvalidTls + '_ {
    |error| InvalidTls::Unreadable {
        file: file.to_owned(),
        reason: error.to_string(),
    }
}

/// Decodes leniently, because the comments between the sections may have any encoding.
fn read_pem(file: &Path) -> io::Result<String> {
    let bytes = fs::read(file)?;
    // `cat` leaves the byte order mark of each file that it joins, which would hide the section after it.
    Ok(encoding_rs::UTF_8.decode(&bytes).0.replace('\u{feff}', ""))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, InvalidTls> {
    let pem = read_pem(file).map_err(|error| unreadable(file)(&error))?;
    let read: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let certificates: Vec<_> = read.map_err(|error| unreadable(file)(&error))?;
    if certificates.is_empty() {
        return Err(unreadable(file)(&"it has no certificate"));
    }
    Ok(certificates)
}

impl UpstreamTls {
    /// Trusts the members whose certificates this CA has signed.
    pub fn new(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: Some(ca.into()),
            identity: None,
        }
    }

    /// Trusts the CAs of the operating system, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if one is set.
    ///
    /// ```
    /// use kvwatch_etcd::proxy::{EtcdProxy, UpstreamTls};
    ///
    /// let proxy = EtcdProxy::to(["https://etcd.example:2379"]).tls(UpstreamTls::system());
    /// # let _ = proxy;
    /// ```
    pub fn system() -> Self {
        Self {
            ca: None,
            identity: None,
        }
    }

    /// The certificate chain that the proxy shows, and its key. It must have no common name: see
    /// [`InvalidTls::CommonName`].
    ///
    /// ```sh
    /// # A certificate without a common name, from the CA that etcd trusts for its clients:
    /// openssl req -x509 -CA ca.pem -CAkey ca.key -extensions usr_cert -newkey rsa:2048 -nodes \
    ///     -subj /O=kvwatch -days 365 -keyout proxy.key -out proxy.pem
    /// ```
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    /// For a connection of the source.
    pub(super) fn for_source(&self) -> io::Result<ClientTlsConfig> {
        let config = match &self.ca {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read_pem(ca)?)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        Ok(match &self.identity {
            Some((chain, key)) => {
                config.identity(Identity::from_pem(read_pem(chain)?, read_pem(key)?))
            }
            None => config,
        })
    }

    fn roots(&self) -> Result<RootCertStore, InvalidTls> {
        let mut roots = RootCertStore::empty();
        let Some(ca) = &self.ca else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            let found = Some(roots).filter(|roots| !roots.is_empty());
            return found.ok_or_else(|| unreadable(Path::new(SYSTEM))(&NO_ROOTS));
        };
        for root in certificates(ca)? {
            roots.add(root).map_err(|error| unreadable(ca)(&error))?;
        }
        Ok(roots)
    }

    /// For a connection of clients' calls.
    pub(super) fn connector(&self) -> Result<TlsConnector, InvalidTls> {
        let (roots, ca) = (self.roots()?, self.ca.as_deref());
        #[allow(
            deprecated,
            reason = "since 0.23.48, for its lack of post-quantum algorithms"
        )]
        let provider = Arc::new(ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| unreadable(ca.unwrap_or(Path::new(SYSTEM)))(&error))?
            .with_root_certificates(roots);
        let mut config = match &self.identity {
            None => config.with_no_client_auth(),
            Some((file, key_file)) => {
                let chain = certificates(file)?;
                let (_, certificate) =
                    parse_x509_certificate(&chain[0]).map_err(|error| unreadable(file)(&error))?;
                if certificate.version == X509Version::V1 {
                    return Err(unreadable(file)(&VERSION_1));
                }
                // The parser silently cuts a name at a part that it cannot read, and etcd may find a user behind it.
                if Any::from_der(certificate.subject.as_raw()).is_err() {
                    return Err(unreadable(file)(
                        &"its subject is malformed: issue it again",
                    ));
                }
                if has_common_name(&certificate) {
                    let file = file.clone();
                    return Err(InvalidTls::CommonName { file });
                }
                let pem = read_pem(key_file).map_err(|error| unreadable(key_file)(&error))?;
                let key = PrivateKeyDer::from_pem_slice(pem.as_bytes());
                let key = key.map_err(|error| unreadable(key_file)(&error))?;
                let config = config.with_client_auth_cert(chain, key);
                config.map_err(|error| unreadable(file)(&error))?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// Whether the subject of a certificate has a common name that is not empty.
fn has_common_name(certificate: &X509Certificate<'_>) -> bool {
    let mut names = certificate.subject.iter_common_name();
    names.any(|name| !name.as_slice().is_empty())
}
