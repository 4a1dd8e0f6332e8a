//! A file of options, in etcd's form.
//!
//! ```yaml
//! data-dir: /var/lib/etcd
//! listen-client-urls: https://0.0.0.0:2379
//! client-transport-security:
//!   cert-file: server.crt
//!   key-file: server.key
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::setting::{Origin, Setting};
use crate::config::text_file;

/// The parts of a file that have options in them, and what begins the names of those on the command line.
const PARTS: [(&str, &str); 3] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
];

/// The keys of the part `discovery-config` that turn discovery on, and their flags.
const DISCOVERY: [(&str, &str); 2] = [
    ("/token", "discovery-token"),
    ("/client/endpoints", "discovery-endpoints"),
];

/// Reads a file.
///
/// # Errors
/// If it cannot be read, or is not YAML.
pub(super) fn read(path: &Path) -> Result<Vec<Setting>, String> {
    let file = path.display();
    let text = text_file::read(path, "the options")?;
    if text.lines().all(is_without_content) {
        return Ok(Vec::new());
    }
    let options: BTreeMap<String, Value> = serde_saphyr::from_str(&text)
        .map_err(|error| format!("{file} is not YAML of the form `option: value`: {error}"))?;
    let mut settings = Vec::new();
    for (name, value) in options {
        let part = PARTS.iter().find(|(part, _)| *part == name);
        match (part, value) {
            (Some((part, prefix)), Value::Object(options)) => {
                for (name, value) in options {
                    let place = format!("{part}.{name} in {file}");
                    settings.push(setting(format!("{prefix}{name}"), &value, place)?);
                }
            }
            (Some(_), Value::Null) => {}
            (None, part) if name == "discovery-config" => {
                for (key, flag) in DISCOVERY {
                    let value = part.pointer(key).unwrap_or(&Value::Null);
                    settings.push(setting(
                        flag.to_owned(),
                        value,
                        format!("{name} in {file}"),
                    )?);
                }
            }
            (_, value) => {
                let place = format!("{name} in {file}");
                settings.push(setting(name, &value, place)?);
            }
        }
    }
    Ok(settings)
}

fn is_without_content(line: &str) -> bool {
    let line = line.trim();
    line.is_empty() || line.starts_with('#') || line == "---"
}

fn setting(name: String, value: &Value, place: String) -> Result<Setting, String> {
    let text = text(value).ok_or_else(|| format!("{place} needs one value, or a list of them"))?;
    Ok(Setting {
        name,
        value: Some(text.trim().into()),
        origin: Origin::File,
        place,
    })
}

/// A list is separated by commas, as on the command line.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(value) => Some(value.to_string()),
        // Helm writes large integers as `8.589934592e+09`.
        Value::Number(value) if value.is_f64() => Some(value.as_f64()?.to_string()),
        Value::Number(value) => Some(value.to_string()),
        Value::String(value) => Some(value.clone()),
        Value::Array(values) => {
            let values: Option<Vec<_>> = values.iter().map(text).collect();
            Some(values?.join(","))
        }
        Value::Object(_) => None,
    }
}
