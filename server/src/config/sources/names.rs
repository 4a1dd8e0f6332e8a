//! The names of the server's flags and of etcd's.

use clap::{ArgAction, Command};

use super::setting::{FILE, Setting};
use super::table::{self, Class};

/// What a setting means.
#[derive(Clone, Copy, Debug)]
pub(super) enum Meaning<'c> {
    /// A flag of the server, by its first name.
    Flag(&'c str, FlagKind),
    /// A setting that only etcd has.
    Etcds(Class),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlagKind {
    Value,
    /// Off unless it is set.
    Switch,
    /// On unless it is set to false.
    Boolean,
}

/// The flags of the server, and etcd's.
pub(super) struct Names<'c>(&'c Command);

impl<'c> Names<'c> {
    pub(super) fn of(command: &'c Command) -> Self {
        Self(command)
    }

    /// `None` if neither the server nor etcd has this flag.
    pub(super) fn meaning(&self, name: &str) -> Option<Meaning<'c>> {
        match self.own(name.trim_start_matches("experimental-")) {
            Some((long, kind)) => Some(Meaning::Flag(long, kind)),
            None => table::class(name).map(Meaning::Etcds),
        }
    }

    fn own(&self, name: &str) -> Option<(&'c str, FlagKind)> {
        let mut flags = self.0.get_arguments();
        let flag = flags.find(|flag| {
            let aliases = flag.get_all_aliases().unwrap_or_default();
            flag.get_long() == Some(name) || aliases.contains(&name)
        })?;
        let kind = match flag.get_action() {
            ArgAction::Set if flag.is_require_equals_set() => FlagKind::Boolean,
            ArgAction::Set | ArgAction::Append => FlagKind::Value,
            _ => FlagKind::Switch,
        };
        Some((flag.get_long()?, kind))
    }

    /// Whether a flag is known, and may be set.
    pub(super) fn knows(&self, name: &str) -> bool {
        FILE.contains(&name) || self.meaning(name).is_some()
    }

    /// Whether a flag has a value in the next word. Those of Go have the value of a switch after `=`.
    pub(super) fn takes_value(&self, name: &str) -> bool {
        use Class::{ClientCertificates, Debug, NoEffectSwitch};
        match self.meaning(name) {
            Some(Meaning::Flag(_, kind)) => kind == FlagKind::Value,
            Some(Meaning::Etcds(ClientCertificates | Debug | NoEffectSwitch)) => false,
            _ => true,
        }
    }

    /// Whether a setting has the server's own name for its option.
    pub(super) fn is_own(&self, setting: &Setting) -> bool {
        self.own(&setting.name)
            .is_some_and(|(long, _)| long == setting.name)
    }
}
