//! The variables of the environment as settings.

use std::ffi::OsString;

use super::setting::{Origin, Setting};

/// What begins the names of the server's own variables, and of etcd's.
const PREFIXES: [&str; 2] = ["KVWATCH_", "ETCD_"];

/// `KVWATCH_USER` and `KVWATCH_UPSTREAM_USER` hold passwords, which no flag takes.
const SECRETS: [&str; 2] = ["user", "upstream-user"];

/// The variables of each prefix: `ETCD_DATA_DIR` sets `--data-dir`. An empty one sets nothing.
pub(super) fn read(variables: impl IntoIterator<Item = (OsString, OsString)>) -> [Vec<Setting>; 2] {
    let mut settings = [Vec::new(), Vec::new()];
    for (variable, value) in variables {
        let Ok(variable) = variable.into_string() else {
            continue;
        };
        let prefixed = PREFIXES
            .iter()
            .zip(&mut settings)
            .find_map(|(prefix, all)| {
                let name = variable.strip_prefix(prefix)?;
                Some((name.to_ascii_lowercase().replace('_', "-"), all))
            });
        if let Some((name, all)) = prefixed
            && !SECRETS.contains(&&*name)
            && !is_of_kubernetes(&name)
        {
            let value = trimmed(value);
            if !value.is_empty() {
                all.push(Setting {
                    name,
                    value: Some(value),
                    origin: Origin::Environment,
                    place: variable,
                });
            }
        }
    }
    settings
}

/// Kubernetes tells each container of the services beside it, which may be called `etcd` or `kvwatch`. Images of
/// etcd name its version.
fn is_of_kubernetes(name: &str) -> bool {
    name == "port"
        || name == "version"
        || name.starts_with("port-")
        || name.starts_with("service-")
        || name.contains("-service-")
        || name.contains("-port-")
}

/// Without the line end that a file of variables may leave.
fn trimmed(value: OsString) -> OsString {
    match value.into_string() {
        Ok(text) => text.trim().into(),
        Err(value) => value,
    }
}
