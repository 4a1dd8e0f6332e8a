//! TLS, as the command line configures it. Certificates are read again when their files change, because
//! many are valid for days only.

mod client_verifier;
pub(crate) mod own_certificate;
mod pem;
pub(crate) mod remedy;
mod revocation;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::LogPause;
use kvwatch_etcd::ClientInfo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    Error, RootCertStore, ServerConfig, ServerConnection, SupportedCipherSuite,
};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::TcpConnectInfo;

use self::client_verifier::ClientVerifier;
use self::pem::PemFile;
use self::revocation::Revocations;
use crate::auth::common_name;
use crate::config::ServerOptions;
use crate::error::AnyError;

/// The shortest time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The server's certificates.
pub(crate) struct Tls {
    loaded: Mutex<Loaded>,
    names_clients: bool,
}

struct Loaded {
    sources: Sources,
    /// While the revocation list is unreadable, the reason why no client is accepted.
    config: Result<ServerConfig, String>,
    checked: Instant,
    log_pause: LogPause,
}

/// The files, and the certificates that they last had in a usable form.
struct Sources {
    cert: PemFile,
    key: PemFile,
    client_ca: Option<PemFile>,
    client_crl: Option<PemFile>,
    provider: Arc<CryptoProvider>,
    identity: Arc<CertifiedKey>,
    trusted: Option<Vec<CertificateDer<'static>>>,
}

impl Tls {
    /// `None` if there is no certificate.
    pub(crate) fn configured(options: &ServerOptions) -> Result<Option<Self>, AnyError> {
        let client_crl = &options.login.client_crl_file;
        // The parser checks the same, but programs set the fields themselves.
        if client_crl.is_some() && options.client_ca.is_none() {
            return Err("--client-crl-file needs --client-ca".into());
        }
        let (cert, key) = match (&options.cert, &options.key, &options.client_ca) {
            (Some(cert), Some(key), _) => (PemFile::read(cert), PemFile::read(key)),
            (None, None, None) => return Ok(None),
            _ => return Err("TLS needs both --cert and --key".into()),
        };
        // Named, since a program that embeds this library may have another provider in its tree.
        #[allow(
            deprecated,
            reason = "since 0.23.48, for its lack of post-quantum algorithms"
        )]
        let mut provider = ring::default_provider();
        keep_named(&mut provider.cipher_suites, &options.http.cipher_suites)?;
        let client_ca = options.client_ca.as_deref().map(PemFile::read);
        let sources = Sources {
            identity: pem::identity(&cert, &key, &provider)?,
            trusted: client_ca.as_ref().map(PemFile::authorities).transpose()?,
            cert,
            key,
            client_ca,
            client_crl: client_crl.as_deref().map(PemFile::read),
            provider: Arc::new(provider),
        };
        let loaded = Mutex::new(Loaded {
            config: Ok(sources.config()?),
            sources,
            checked: Instant::now(),
            log_pause: LogPause::default(),
        });
        // A proxy has no users: etcd would take the name for a token.
        let names_clients = options.data.is_some() && !options.ignores_certificate_names;
        Ok(Some(Self {
            loaded,
            names_clients,
        }))
    }

    /// Completes the TLS handshake with a client, which chooses among `protocols` if it uses ALPN.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        protocols: &[&str],
    ) -> io::Result<TlsStream<S>> {
        let refuse = |reason: String| io::Error::new(ErrorKind::InvalidData, reason);
        let mut config = self.loaded.lock().current().map_err(refuse)?;
        config.alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
        let accepted = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        accepted.map_err(|error| {
            match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(Error::NoCertificatesPresented) => refuse(
                    "it sent no certificate: it has none, or one with an unsupported key such as P-521".to_owned(),
                ),
                _ => error,
            }
        })
    }

    /// Whether an unusable revocation file refuses every new connection.
    pub(crate) fn refuses_all(&self) -> bool {
        self.loaded.lock().current().is_err()
    }

    /// A client with the name in its certificate, which was verified.
    pub(super) fn client(
        &self,
        address: TcpConnectInfo,
        connection: &ServerConnection,
    ) -> ClientInfo {
        let client = ClientInfo::new(address);
        let certificates = connection.peer_certificates().unwrap_or_default();
        let certificate = certificates.first().filter(|_| self.names_clients);
        match certificate.and_then(|certificate| common_name(certificate)) {
            Some(name) => client.with_certificate_name(&name),
            None => client,
        }
    }
}

impl Loaded {
    /// The configuration for the next connection.
    fn current(&mut self) -> Result<ServerConfig, String> {
        if self.checked.elapsed() >= CHECK_INTERVAL {
            if self.sources.read_again() {
                let updated = self.sources.update();
                self.config = self.sources.config().map_err(|error| error.to_string());
                match updated {
                    Ok(()) if self.config.is_ok() => tracing::info!("new certificates"),
                    Ok(()) => {}
                    // They may be half written. They are loaded when they change again.
                    Err(error) => tracing::warn!(%error, "the old certificates are still used"),
                }
            }
            self.checked = Instant::now();
        }
        if let Err(error) = &self.config
            && self.log_pause.is_over()
        {
            tracing::error!(%error, "every new TLS connection is refused");
        }
        self.config.clone()
    }
}

impl Sources {
    /// Returns whether any file has changed.
    fn read_again(&mut self) -> bool {
        let files = [&mut self.cert, &mut self.key].into_iter();
        let files = files.chain(&mut self.client_ca).chain(&mut self.client_crl);
        files
            .map(PemFile::read_again)
            .filter(|&is_new| is_new)
            .count()
            > 0
    }

    /// Takes over the server's certificate and the CAs, each if its files are usable.
    fn update(&mut self) -> Result<(), String> {
        let identity = pem::identity(&self.cert, &self.key, &self.provider);
        let identity = identity.map(|identity| self.identity = identity);
        let trusted = self.client_ca.as_ref().map(PemFile::authorities);
        self.trusted = trusted.transpose()?;
        identity
    }

    /// Fails if the revocation list is unreadable. An older list would accept clients that were revoked since.
    fn config(&self) -> Result<ServerConfig, AnyError> {
        let config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()?;
        let identity = Arc::new(SingleCertAndKey::from(Arc::clone(&self.identity)));
        let Some(trusted) = &self.trusted else {
            return Ok(config.with_no_client_auth().with_cert_resolver(identity));
        };
        let verifier = Arc::new(self.verifier(trusted.clone())?);
        let config = config.with_client_cert_verifier(verifier);
        let mut config = config.with_cert_resolver(identity);
        // A resumed session would skip the check of a certificate that has expired since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    fn verifier(
        &self,
        mut trusted: Vec<CertificateDer<'static>>,
    ) -> Result<ClientVerifier, AnyError> {
        let algorithms = self.provider.signature_verification_algorithms;
        let read = |file| Revocations::read(file, algorithms);
        let revocations = self.client_crl.as_ref().map(read).transpose()?;
        if let Some(revocations) = &revocations {
            revocations.remove_from(&mut trusted);
            if revocations.has_expired_list() {
                tracing::warn!(
                    "--client-crl-file has an expired list, which still counts: get a newer one from its CA"
                );
            }
        }
        if trusted.is_empty() {
            return Err("--client-crl-file revokes every CA of --client-ca".into());
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let provider = Arc::clone(&self.provider);
        Ok(ClientVerifier {
            inner: WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?,
            trusted,
            revocations,
        })
    }
}

/// Removes the cipher suites of TLS 1.2 that are not named, if any are. Those of TLS 1.3 stay, as in etcd. Names that
/// the server does not have are ignored: lists for other servers have weak ones too.
fn keep_named(suites: &mut Vec<SupportedCipherSuite>, names: &[String]) -> Result<(), AnyError> {
    let names = names.iter().map(|name| name.trim().to_uppercase());
    let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let is_named = |suite: &SupportedCipherSuite| {
        let suite = name_of(suite);
        // Go leaves the hash out of some names.
        let has_name = |name: &String| {
            suite
                .strip_prefix(&**name)
                .is_some_and(|rest| ["", "_SHA256"].contains(&rest))
        };
        names.iter().any(has_name)
    };
    if !suites.iter().any(is_named) {
        let all: Vec<_> = suites.iter().map(name_of).collect();
        let all = all.join(", ");
        return Err(format!("--cipher-suites names none that the server has: {all}").into());
    }
    suites.retain(|suite| suite.tls13().is_some() || is_named(suite));
    Ok(())
}

/// The name of a cipher suite, as its standard has it.
fn name_of(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_cipher_suites_that_can_be_chosen() {
        let mut suites = ring::DEFAULT_CIPHER_SUITES.to_vec();
        let error = keep_named(&mut suites, &["weak".to_owned()]).unwrap_err();
        let error = error.to_string();
        let (_, names) = error.split_once(": ").unwrap();
        for name in names.split(", ") {
            keep_named(&mut suites.clone(), &[name.to_owned()]).unwrap();
        }
    }

    #[test]
    fn cipher_suites_are_found_as_people_type_them() {
        let name = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";
        for typed in [format!(" {name}"), name.to_lowercase()] {
            let mut suites = ring::DEFAULT_CIPHER_SUITES.to_vec();
            keep_named(&mut suites, &[typed]).unwrap();
            let of_tls12 = suites.iter().filter(|suite| suite.tls13().is_none());
            assert_eq!(of_tls12.map(name_of).collect::<Vec<_>>(), [name]);
        }
        let mut suites = ring::DEFAULT_CIPHER_SUITES.to_vec();
        keep_named(&mut suites, &[String::new()]).unwrap();
        assert_eq!(suites.len(), ring::DEFAULT_CIPHER_SUITES.len());
    }
}
