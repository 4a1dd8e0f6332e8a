//! The variables by which Bitnami's image of etcd restricts access.
//!
//! The image's scripts act on them, not etcd. To ignore them would leave the server open.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::setting::switch;

const LOGINS: &str = "set KVWATCH_USER=root:PASSWORD or --user-file. If the store has its own users, or the \
                      server is a proxy, unset the variable";

/// Refuses an environment that asks for a restriction that the server would lack.
pub(super) fn check(
    variables: &BTreeMap<OsString, OsString>,
    has_user_file: bool,
    has_config_file: bool,
) -> Result<(), String> {
    let value = |name: &str| {
        let value = variables.get(OsStr::new(name));
        value.filter(|value| !value.is_empty())
    };
    // The image always sets it, and reads the file if it exists.
    if !has_config_file && value("ETCD_CONF_FILE").is_some_and(|file| Path::new(file).exists()) {
        return Err("ETCD_CONF_FILE cannot be followed: name the file with --config".to_owned());
    }
    if has_user_file || value("KVWATCH_USER").is_some() {
        return Ok(());
    }
    let passwords = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];
    if let Some(name) = passwords.iter().find(|name| value(name).is_some()) {
        return Err(format!("{name} cannot be followed: {LOGINS}"));
    }
    let allows_none = value("ALLOW_NONE_AUTHENTICATION");
    if allows_none.is_some_and(|value| switch(&value.to_string_lossy()) != Some(true)) {
        return Err(format!(
            "ALLOW_NONE_AUTHENTICATION demands logins: {LOGINS}"
        ));
    }
    Ok(())
}
