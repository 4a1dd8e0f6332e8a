//! The users who may log in: from a file and from the environment, where other users of the machine
//! cannot read their passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::Path;
use std::sync::Arc;

use kvwatch_etcd::{SignedTokens, User};

use super::signed_tokens;
use crate::config::{ServerOptions, text_file};
use crate::error::AnyError;

/// The variable of the environment that names a user.
pub(crate) const VARIABLE: &str = "KVWATCH_USER";

/// How the options let clients log in.
pub(crate) struct Logins {
    pub(crate) users: Vec<User>,
    /// `None` stands for simple tokens.
    pub(crate) signed_tokens: Option<Arc<dyn SignedTokens>>,
}

/// Reads every file that the options name.
pub(crate) fn logins(options: &ServerOptions) -> Result<Logins, AnyError> {
    let Users { by_name, passwords } = configured(options.user_file.as_deref())?;
    Ok(Logins {
        users: by_name.into_values().collect(),
        signed_tokens: signed_tokens(&options.login.auth_token, &passwords)?,
    })
}

/// All users. None are configured if there is neither a file nor the variable.
///
/// Lines that begin with `#` are comments. Everything else that names no user is an error, and so is a
/// user who is named twice: a server without users is open to everybody.
fn configured(file: Option<&Path>) -> Result<Users, AnyError> {
    let mut users = Users::default();
    if let Some(file) = file {
        let text = text_file::read(file, "the users")?;
        for (line, number) in text.lines().zip(1..) {
            if !line.trim().is_empty() && !line.trim_start().starts_with('#') {
                users.add(line, &format!("{}:{number}", file.display()))?;
            }
        }
        if users.by_name.is_empty() {
            return Err(format!("{} has no users", file.display()).into());
        }
    }
    if let Some(line) = variable(VARIABLE)? {
        users.add(&line, VARIABLE)?;
    }
    Ok(users)
}

#[derive(Default)]
struct Users {
    by_name: BTreeMap<String, User>,
    /// By name, as they are written.
    passwords: BTreeMap<String, String>,
}

impl Users {
    /// Adds the user of an entry, who can log in with it as it is written, and without the spaces around
    /// its name and password: most people do not see them, but a password may end in one.
    fn add(&mut self, line: &str, place: &str) -> Result<(), AnyError> {
        let written = parse(line).ok_or_else(|| format!("{place} is not NAME:PASSWORD"))?;
        let trimmed = written.map(str::trim);
        let is_complete = trimmed.iter().all(|part| !part.is_empty());
        let trimmed = if is_complete { trimmed } else { written };
        for name in BTreeSet::from([written[0], trimmed[0]]) {
            let user = User::new(name, written[1]).or_password(trimmed[1]);
            self.passwords
                .insert(name.to_owned(), written[1].to_owned());
            let earlier = self.by_name.insert(name.to_owned(), user.allow_all());
            if earlier.is_some() {
                return Err(format!("{place}: the user {name:?} is named twice").into());
            }
        }
        Ok(())
    }
}

/// The name and the password in a variable of the environment.
pub(crate) fn from_environment(name: &str) -> Result<Option<(String, String)>, AnyError> {
    let Some(line) = variable(name)? else {
        return Ok(None);
    };
    let [user, password] = parse(&line).ok_or_else(|| format!("{name} is not NAME:PASSWORD"))?;
    Ok(Some((user.to_owned(), password.to_owned())))
}

/// The text of a variable, without the end of a line that files of variables may leave.
fn variable(name: &str) -> Result<Option<String>, AnyError> {
    let Some(text) = env::var_os(name) else {
        return Ok(None);
    };
    let text = text
        .to_str()
        .ok_or_else(|| format!("{name} is not UTF-8"))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
}

/// A name and a password. Neither may be empty.
fn parse(text: &str) -> Option<[&str; 2]> {
    let (name, password) = text.split_once(':')?;
    let is_complete = !name.is_empty() && !password.is_empty();
    is_complete.then_some([name, password])
}
