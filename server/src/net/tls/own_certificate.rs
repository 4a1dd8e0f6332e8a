//! The certificate that a server makes for itself: `--auto-tls`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use rcgen::{CertifiedKey, generate_simple_self_signed};
use tempfile::NamedTempFile;

use crate::config::{ServerOptions, url_hosts};
use crate::error::AnyError;
use crate::store::disk::{Folder, sync_name};

/// The subdirectory of the data directory that holds the certificate and its key.
const FOLDER: &str = "auto-tls";

/// Sets `cert` and `key` in the options, if they have `--auto-tls` and no certificate. The first start creates the
/// certificate, for the host names and addresses that the server has at that time.
pub(crate) fn complete(options: &mut ServerOptions) -> Result<(), AnyError> {
    if !options.http.auto_tls || options.cert.is_some() {
        return Ok(());
    }
    let data = options.data.as_deref();
    let data = data
        .ok_or("--auto-tls keeps its certificate in the folder of a store: name it with --data")?;
    let folder = data.join(FOLDER);
    let (cert, key) = (folder.join("cert.pem"), folder.join("key.pem"));
    if !cert.exists() {
        let made = make(names(options), data, &cert, &key);
        made.map_err(|error| format!("--auto-tls cannot write {}: {error}", folder.display()))?;
    }
    options.cert = Some(cert);
    options.key = Some(key);
    Ok(())
}

fn names(options: &ServerOptions) -> BTreeSet<String> {
    let mut names = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    let listen = options.addresses();
    names.extend(
        listen
            .iter()
            .filter_map(|address| Some(address.socket_address()?.ip().to_string())),
    );
    let hosts = url_hosts(&options.advertise_client_urls);
    names.extend(hosts.map(|host| host.trim_matches(['[', ']']).to_owned()));
    names
}

fn make(names: BTreeSet<String>, data: &Path, cert: &Path, key: &Path) -> Result<(), AnyError> {
    let CertifiedKey {
        cert: made,
        signing_key,
    } = generate_simple_self_signed(names.into_iter().collect::<Vec<_>>())?;
    // The store may not exist yet. Create its directory as the store would, so that only the server's user can read it.
    Folder::create(data)?;
    Folder::create(&data.join(FOLDER))?;
    write(key, &signing_key.serialize_pem())?;
    // Write the certificate last: the next start takes its existence as proof that the key was written too.
    Ok(write(cert, &made.pem())?)
}

/// Replaces a file atomically. Only the server's user can read the new file.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(path.with_file_name(""))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    sync_name(path)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn certificate_is_made_once() {
        let folder = tempfile::tempdir().unwrap();
        let options = || {
            let mut options = ServerOptions::new(folder.path());
            options.http.auto_tls = true;
            options.advertise_client_urls = vec!["https://[::2]:1".to_owned()];
            complete(&mut options).unwrap();
            let [cert, key] = [options.cert, options.key].map(Option::unwrap);
            [cert, key].map(|file| fs::read_to_string(file).unwrap())
        };
        let first = options();
        assert!(first[0].contains("BEGIN CERTIFICATE") && first[1].contains("PRIVATE KEY"));
        assert_eq!(options(), first);
        let files = fs::read_dir(folder.path().join(FOLDER)).unwrap();
        let modes = files.map(|file| file.unwrap().metadata().unwrap().mode() & 0o777);
        assert_eq!(Vec::from_iter(modes), [0o600; 2]);
    }
}
