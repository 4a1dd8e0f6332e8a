//! One option as somebody has set it.

use std::ffi::OsString;

/// The flags that name a file, which has these names in the environment too.
pub(super) const FILE: [&str; 2] = ["config", "config-file"];

/// Where a setting is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    CommandLine,
    /// Others write variables with these names too, so unknown ones are no error.
    Environment,
    File,
}

/// One option as somebody has set it.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The name of the flag, without its dashes.
    pub(super) name: String,
    /// `None` for a flag without a value.
    pub(super) value: Option<OsString>,
    pub(super) origin: Origin,
    /// The same for people: `--data-dir`, `ETCD_DATA_DIR`, `data-dir in etcd.yaml`.
    pub(super) place: String,
}

impl Setting {
    /// The value in lower case, without spaces around it. Empty if there is none.
    pub(super) fn text(&self) -> String {
        let value = self.value.as_deref().unwrap_or_default();
        value.to_string_lossy().trim().to_lowercase()
    }

    /// Whether the option is on. `None` if the value says neither.
    pub(super) fn is_on(&self) -> Option<bool> {
        if self.value.is_none() {
            return Some(true);
        }
        switch(&self.text())
    }
}

/// Reads the value of a switch. `None` if it says neither on nor off.
pub(super) fn switch(text: &str) -> Option<bool> {
    match &*text.trim().to_lowercase() {
        "true" | "t" | "1" | "yes" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}
