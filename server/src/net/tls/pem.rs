//! Files with certificates and keys.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvwatch_http::text_file;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::auth::Certificate;

/// A file, and what it had when it was last read.
pub(super) struct PemFile {
    path: PathBuf,
    content: Result<Vec<u8>, String>,
}

impl PemFile {
    pub(super) fn read(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            content: fs::read(path).map_err(|error| error.to_string()),
        }
    }

    /// Returns whether the content has changed. The modification time does not tell: `cp -p`, rsync and
    /// reproducible builds preserve it.
    pub(super) fn read_again(&mut self) -> bool {
        let before = std::mem::replace(self, Self::read(&self.path));
        before.content != self.content
    }

    pub(super) fn content(&self) -> Result<&[u8], String> {
        let content = self.content.as_deref();
        content.map_err(|error| self.unreadable(error))
    }

    /// Every PEM section of one kind.
    pub(super) fn sections<T: PemObject>(&self) -> Result<Vec<T>, String> {
        let text = text_file::decode_lossy(self.content()?);
        let sections: Result<_, _> = T::pem_slice_iter(text.as_bytes()).collect();
        sections.map_err(|error| self.unreadable(&error))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let certificates = self.sections()?;
        if certificates.is_empty() {
            return Err(format!("{} has no certificate", self.path.display()));
        }
        Ok(certificates)
    }

    /// The certificates of trusted CAs.
    pub(super) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let authorities = self.certificates()?;
        for der in &authorities {
            let added = RootCertStore::empty().add(der.clone());
            added.map_err(|error| self.unreadable(&error))?;
            if let Some(reason) = Certificate::parse(der).and_then(|ca| ca.unsupported_key()) {
                let file = self.path.display();
                tracing::warn!("the clients of a CA in {file} are refused: it {reason}");
            }
        }
        Ok(authorities)
    }

    pub(super) fn unreadable(&self, error: &dyn Display) -> String {
        format!("cannot read {}: {error}", self.path.display())
    }
}

/// The server's certificate chain with its key.
pub(super) fn identity(
    cert: &PemFile,
    key: &PemFile,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, String> {
    let (cert_path, key_path) = (cert.path.display(), key.path.display());
    let chain = cert.certificates()?;
    let text = text_file::decode_lossy(key.content()?);
    let private = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => {
            format!(
                "{key_path} has no private key, or an encrypted one: it must be a plain one, PEM"
            )
        }
        error => key.unreadable(&error),
    })?;
    let unsupported = Certificate::parse(&chain[0]).and_then(|own| own.unsupported());
    let identity = CertifiedKey::from_der(chain, private, provider);
    identity.map(Arc::new).map_err(|error| match unsupported {
        Some(reason) => format!("the certificate in {cert_path} {reason}"),
        None => format!("cannot use {cert_path} with the key in {key_path}: {error}"),
    })
}
