//! Settings of all sources as words that clap parses.

use std::collections::BTreeSet;
use std::ffi::OsString;

use super::exposure;
use super::names::{FlagKind, Meaning, Names};
use super::setting::{Origin, Setting};
use super::table::{self, Class};
use super::values;

/// All options in the words of the command line.
#[derive(Debug, Default)]
pub(crate) struct Completed {
    pub(crate) words: Vec<OsString>,
    /// What to tell in the log, once there is one.
    pub(crate) notes: Vec<String>,
    /// Whether the CA is etcd's `trusted-ca-file` without `client-cert-auth`. A certificate then logs nobody in.
    pub(crate) ignores_certificate_names: bool,
    /// The flags that are not from the command line, with their places.
    places: Vec<(String, String)>,
}

impl Completed {
    /// A command line that nothing is added to.
    pub(super) fn of_line(words: Vec<OsString>) -> Self {
        Self {
            words,
            ..Self::default()
        }
    }

    /// Where the flags in an error were set, if not by a flag of the same name.
    pub(crate) fn places_in(&self, error: &str) -> String {
        let is_named = |flag: &str| {
            let flag = format!("--{flag}");
            let mut ends = error
                .match_indices(&flag)
                .map(|(start, _)| start + flag.len());
            ends.any(|end| {
                !error[end..].starts_with(|next: char| next.is_alphanumeric() || next == '-')
            })
        };
        let places = self.places.iter().filter(|(flag, _)| is_named(flag));
        places
            .map(|(flag, place)| format!("--{flag} is set by {place}\n"))
            .collect()
    }
}

/// The words so far.
pub(super) struct Completion<'n, 'c> {
    names: &'n Names<'c>,
    completed: Completed,
    /// The flags that an earlier source has set.
    set: BTreeSet<String>,
    needs_client_ca: Option<String>,
    /// Whether the CA was set by etcd's name, `trusted-ca-file`.
    has_etcds_ca: bool,
    /// Whether `client-cert-auth` is on in the first source that sets it.
    has_client_cert_auth: bool,
    /// Whether any setting is one of etcd's, whose data directory has a default.
    is_for_etcd: bool,
    /// Whether a data directory was named beside a file, which replaces it.
    has_replaced_data: bool,
    without_effect: Vec<String>,
    beside_file: Vec<String>,
    /// The settings of a file for which a flag or a variable counts.
    overridden: Vec<String>,
    unknown: Vec<String>,
}

impl<'n, 'c> Completion<'n, 'c> {
    /// Begins with the words that are no known flags.
    pub(super) fn new(words: Vec<OsString>, names: &'n Names<'c>) -> Self {
        // clap reads this flag itself if the path is in no encoding.
        let is_etcds_ca =
            |word: &OsString| word.as_encoded_bytes().starts_with(b"--trusted-ca-file");
        Self {
            names,
            has_etcds_ca: words.iter().any(is_etcds_ca),
            has_client_cert_auth: false,
            completed: Completed::of_line(words),
            set: BTreeSet::new(),
            needs_client_ca: None,
            is_for_etcd: false,
            has_replaced_data: false,
            without_effect: Vec::new(),
            beside_file: Vec::new(),
            overridden: Vec::new(),
            unknown: Vec::new(),
        }
    }

    /// Removes etcd's settings from `sources`, as etcd does beside a file.
    ///
    /// # Errors
    /// If one of them restricts access, and the file does not repeat it.
    pub(super) fn replace_by_file(
        &mut self,
        sources: &mut [Vec<Setting>],
        file: &[Setting],
    ) -> Result<(), String> {
        let refuse = |Setting { place, .. }: &Setting| {
            format!(
                "{place} restricts access, but a file of options replaces it: move it into the file"
            )
        };
        if let Some(setting) = exposure::widened(sources, file) {
            return Err(refuse(setting));
        }
        let is_etcds = |setting: &mut Setting| table::class(&setting.name).is_some();
        for source in sources {
            for setting in source.extract_if(.., is_etcds) {
                let repeats = |other: &Setting| {
                    let is_same_switch =
                        setting.is_on().is_some() && other.is_on() == setting.is_on();
                    other.name == setting.name && (other.value == setting.value || is_same_switch)
                };
                if restricts(&setting) && !file.iter().any(repeats) {
                    return Err(refuse(&setting));
                }
                self.has_replaced_data |= setting.name == "data-dir";
                self.beside_file.push(setting.place);
            }
        }
        Ok(())
    }

    /// Whether a source has set this flag.
    pub(super) fn has(&self, flag: &str) -> bool {
        self.set.contains(flag)
    }

    /// Adds the settings of one source, where no earlier source has set the same.
    pub(super) fn add(&mut self, source: Vec<Setting>) -> Result<(), String> {
        let mut set = BTreeSet::new();
        for setting in source {
            if let Some(name) = self.add_one(setting)? {
                set.insert(name);
            }
        }
        self.set.extend(set);
        Ok(())
    }

    /// Returns the flag that the setting sets.
    fn add_one(&mut self, mut setting: Setting) -> Result<Option<String>, String> {
        let Some(meaning) = self.names.meaning(&setting.name) else {
            if setting.origin == Origin::Environment {
                self.unknown.push(setting.place);
                return Ok(None);
            }
            // clap knows which flag has a similar name.
            let name = setting.name.clone();
            return self.push(&name, setting);
        };
        self.is_for_etcd |= table::class(&setting.name).is_some();
        // etcd takes an empty value for none.
        let is_empty = setting.value.as_ref().is_some_and(|value| value.is_empty());
        let is_own = self.names.is_own(&setting);
        if is_empty && !(is_own && setting.origin == Origin::CommandLine) {
            return Ok(None);
        }
        let (flag, kind) = match meaning {
            Meaning::Flag(flag, kind) => (flag, kind),
            Meaning::Etcds(class) => return self.add_etcds(class, setting),
        };
        if flag == "client-ca" && !self.has(flag) {
            self.has_etcds_ca |= !is_own;
        }
        match kind {
            FlagKind::Value => self.completed.notes.extend(values::translate(&mut setting)),
            FlagKind::Boolean => setting.value = Some(on(&setting)?.to_string().into()),
            FlagKind::Switch if on(&setting)? => setting.value = None,
            FlagKind::Switch => return Ok(Some(flag.to_owned())),
        }
        self.push(flag, setting)
    }

    /// Adds a setting for which the server has no flag.
    fn add_etcds(&mut self, class: Class, setting: Setting) -> Result<Option<String>, String> {
        let place = &setting.place;
        match class {
            Class::ClientCertificates => {
                let is_on = on(&setting)?;
                if !self.has("client-cert-auth") {
                    self.has_client_cert_auth = is_on;
                }
                if is_on {
                    self.needs_client_ca = Some(setting.place);
                }
                return Ok(Some("client-cert-auth".to_owned()));
            }
            Class::Debug if on(&setting)? => {
                let value = Some("debug".into());
                return self.push("log-level", Setting { value, ..setting });
            }
            Class::Debug => {}
            Class::Members => {
                check_members(&setting)?;
                self.without_effect.push(setting.place);
            }
            Class::NoEffect | Class::NoEffectSwitch => self.without_effect.push(setting.place),
            Class::Only(values, _) if values.contains(&&*setting.text()) => {}
            Class::Only(_, instead) => {
                return Err(format!("{place} cannot be followed: {instead}"));
            }
            Class::Obeyed | Class::Restricts => {
                return Err(format!("{place} cannot be followed: leave it out"));
            }
        }
        Ok(None)
    }

    fn push(&mut self, flag: &str, setting: Setting) -> Result<Option<String>, String> {
        if self.set.contains(flag) {
            if setting.origin == Origin::File {
                self.overridden.push(setting.place);
            }
            return Ok(None);
        }
        let mut word = OsString::from(format!("--{flag}"));
        if let Some(value) = &setting.value {
            word.push("=");
            word.push(value);
        }
        self.completed.words.push(word);
        if setting.place != format!("--{flag}") {
            let place = (flag.to_owned(), setting.place);
            self.completed.places.push(place);
        }
        Ok(Some(flag.to_owned()))
    }

    /// Adds etcd's default data directory, `NAME.etcd`, to settings for etcd that name none.
    fn add_default_data(&mut self) {
        if !self.is_for_etcd || self.has_replaced_data || self.has("upstream") {
            return;
        }
        let Completed { words, notes, .. } = &mut self.completed;
        let mut texts = words.iter().filter_map(|word| word.to_str());
        // clap reads `--data=PATH` itself if the path is in no encoding.
        if words
            .iter()
            .any(|word| word.as_encoded_bytes().starts_with(b"--data"))
        {
            return;
        }
        let name = texts.find_map(|word| word.strip_prefix("--name="));
        let name = name.filter(|name| !name.is_empty()).unwrap_or("default");
        let data = format!("{name}.etcd");
        notes.push(format!("no --data-dir is set: the store is in ./{data}"));
        words.push(format!("--data={data}").into());
    }

    pub(super) fn finish(mut self) -> Result<Completed, String> {
        self.add_default_data();
        if let Some(place) = self.needs_client_ca
            && !self.set.contains("client-ca")
        {
            return Err(format!(
                "{place} needs the CA of the clients' certificates: name it with --trusted-ca-file"
            ));
        }
        let mut completed = self.completed;
        completed.ignores_certificate_names = self.has_etcds_ca && !self.has_client_cert_auth;
        for (places, said) in [
            (self.beside_file, "have no effect beside a file of options"),
            (
                self.without_effect,
                "have no effect: the server is a cluster of one member, and no etcd inside",
            ),
            (
                self.overridden,
                "have no effect: a flag or a variable sets the same",
            ),
            (self.unknown, "are no options of the server"),
        ] {
            if !places.is_empty() {
                completed
                    .notes
                    .push(format!("{} {said}", places.join(", ")));
            }
        }
        Ok(completed)
    }
}

/// Whether a server without this setting would be more open.
fn restricts(setting: &Setting) -> bool {
    let text = setting.text();
    if setting.value.is_some() && text.is_empty() {
        return false;
    }
    match (table::class(&setting.name), &*setting.name) {
        (_, "enable-grpc-gateway") => setting.is_on() != Some(true),
        (_, "auto-tls" | "client-cert-auth") => setting.is_on() != Some(false),
        (_, "host-whitelist") => text != "*",
        (_, "proxy") => false,
        (Some(Class::Only(values, _)), name) => {
            !name.starts_with("discovery") && !values.contains(&&*text)
        }
        (class, _) => class == Some(Class::Restricts),
    }
}

fn on(setting: &Setting) -> Result<bool, String> {
    setting.is_on().ok_or_else(|| {
        let Setting { place, .. } = setting;
        format!("{place} is {:?}: write true or false", setting.text())
    })
}

/// Refuses a cluster of several members, which are listed as `NAME=URL` each.
fn check_members(setting: &Setting) -> Result<(), String> {
    let members = setting.text();
    let members = members
        .split(',')
        .filter(|member| !member.trim().is_empty());
    let names: BTreeSet<_> = members
        .map(|member| member.split('=').next().unwrap_or_default().trim())
        .collect();
    if names.len() <= 1 {
        return Ok(());
    }
    let Setting { place, .. } = setting;
    Err(format!(
        "{place} has {} members, and this server is always the only one: name one, or run etcd for a cluster",
        names.len()
    ))
}
