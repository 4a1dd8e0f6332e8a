//! The right spelling of what people type.
//!
//! Input that has a meaning keeps it, and gets a warning if the user probably meant something else. No message repeats
//! the login, the path or the query of a URL, because each may be a secret.

use std::env;
use std::fmt::Display;
use std::path::Path;

use kvwatch::Bookmark;

use super::connection;
use super::{Command, Install, Keys, Run};
use crate::terminal::{quote, say};

/// Quotes that reach the command when no shell removes them, as in a container's list of arguments.
const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

const HOME: &str = "the shell did not expand `~` here: write $HOME or the full path";

/// Warns of flags that are valid, but probably select nothing or name the wrong thing.
pub(crate) fn warn(command: &Command) {
    let warnings = match command {
        Command::Tail(args) => key_warnings(&args.follow.keys, args.follow.position.as_deref()),
        Command::Run(args) => {
            let mut warnings = key_warnings(&args.follow.keys, args.follow.position.as_deref());
            warnings.extend(command_warning(args));
            warnings
        }
        Command::Serve(args) => key_warnings(&args.keys, None),
        Command::Install(args) => list_warnings(&args.tables)
            .chain(columns_warning(args))
            .collect(),
        Command::Remove(args) => list_warnings(&args.tables).collect(),
        Command::Status { tables, .. } => list_warnings(tables).collect(),
        _ => return,
    };
    for warning in warnings {
        say(format_args!("warning: {}", hide_secrets(warning)));
    }
}

fn key_warnings(keys: &Keys, position: Option<&Path>) -> Vec<String> {
    // PostgreSQL reads names as SQL does, where double quotes keep capitals and other characters.
    let is_sql = |table: &str| table.contains('"') && connection(&keys.source).is_some();
    let tables = keys.tables.iter().filter(|it| !is_sql(it));
    let warnings = (keys.source.to_str().and_then(url_warning).into_iter())
        .chain(tables.filter_map(|it| table_warning(it)))
        .chain(keys.prefixes.iter().filter_map(|it| prefix_warning(it)))
        .chain(size_warning(keys))
        .chain(position.and_then(position_warning));
    warnings.collect()
}

fn list_warnings(tables: &[String]) -> impl Iterator<Item = String> {
    let lists = tables.iter().filter(|table| table.contains(','));
    lists.filter_map(|list| table_warning(list))
}

fn columns_warning(args: &Install) -> Option<String> {
    let columns = args.columns.as_ref()?;
    columns
        .iter()
        .any(|column| column.contains('='))
        .then(|| "--columns seems to name a second table: install each table by itself".to_owned())
}

/// Notices a `--table` or `--prefix` that `run` lacks, and that its command gets instead.
fn command_warning(args: &Run) -> Option<String> {
    let is_passed = |flag: &&str| args.command.iter().any(|word| word == flag);
    let flag = ["--table", "--prefix"].into_iter().find(is_passed)?;
    (!args.follow.keys.are_named())
        .then(|| format!("{flag} goes to the command, as does everything after `--`: if it is for kvwatch, move it before `--`"))
}

fn url_warning(source: &str) -> Option<String> {
    let source = source.trim().to_ascii_lowercase();
    let (scheme, rest) = source.split_once("://")?;
    let warning = match scheme {
        "etcd" | "etcds" if rest.contains(['?', '#']) => {
            "the query of an etcd URL has no effect: choose keys with --prefix, and log in with ETCDCTL_USER"
        }
        "http" | "https" if rest.trim_end_matches('/').ends_with(":2379") => {
            "2379 is the port of etcd: for etcd, write etcd://HOST:2379, or etcds:// for TLS"
        }
        _ => return None,
    };
    Some(warning.to_owned())
}

fn size_warning(keys: &Keys) -> Option<String> {
    let is_remote = keys.source.to_str()?.contains("://") && connection(&keys.source).is_none();
    (is_remote && keys.max_size.is_some())
        .then(|| "--max-size has no effect on etcd or a kvwatch server".to_owned())
}

fn table_warning(table: &str) -> Option<String> {
    let bare = unquote(table).trim_matches(['[', ']']);
    if bare.contains("://") {
        return Some(
            "--table takes the name of a table: a URL is the source, and needs no flag".to_owned(),
        );
    }
    let advice = if bare.contains(',') {
        format!("for several tables, write {}", repeat("--table", bare))
    } else if bare.contains('/') && !bare.ends_with(['/', '*']) {
        format!("for some rows, write --prefix {}", quote(bare))
    } else if let Some((name, _)) = bare.split_once('/') {
        format!("for a whole table, write --table {}", quote(name))
    } else if bare.contains('*') {
        "it is no pattern, so repeat --table for each table".to_owned()
    } else if bare != table {
        format!("you may mean --table {}", quote(bare))
    } else {
        return None;
    };
    Some(format!(
        "--table {} names one table, exactly as written: {advice}",
        quote(table)
    ))
}

fn prefix_warning(prefix: &str) -> Option<String> {
    let bare = unquote(prefix);
    let start = bare.strip_prefix('^').unwrap_or(bare);
    let wildcard = [
        start.find(".*"),
        start.find('*'),
        start.strip_suffix('%').map(str::len),
    ];
    let start = &start[..wildcard.into_iter().flatten().min().unwrap_or(start.len())];
    let advice = if bare.contains(',') && bare.split(',').all(|it| it.contains('/')) {
        format!("for several prefixes, write {}", repeat("--prefix", bare))
    } else if start != bare {
        format!("it is no pattern, so write --prefix {}", quote(start))
    } else if bare != prefix {
        format!("you may mean --prefix {}", quote(bare))
    } else {
        return None;
    };
    Some(format!(
        "--prefix {} matches only keys that start with exactly this text: {advice}",
        quote(prefix)
    ))
}

fn position_warning(path: &Path) -> Option<String> {
    let text = path.to_str().filter(|_| !path.exists())?;
    if text.starts_with("~/") {
        return Some(format!("--position: {HOME}"));
    }
    let is_place = text.parse::<i64>().is_ok()
        || text.parse::<Bookmark>().is_ok()
        || [
            "-",
            "now",
            "latest",
            "earliest",
            "beginning",
            "start",
            "end",
        ]
        .contains(&text);
    is_place.then(|| {
        format!("--position takes a file, so this starts at the present and creates ./{text}: name one such as position.json")
    })
}

/// Removes spaces and one pair of quotes around a text.
fn unquote(text: &str) -> &str {
    let text = text.trim();
    let inner = text
        .strip_prefix(QUOTES)
        .and_then(|it| it.strip_suffix(QUOTES));
    inner.unwrap_or(text)
}

/// Converts `a,b` to `--flag a --flag b`.
fn repeat(flag: &str, list: &str) -> String {
    let items = list.split(',').map(str::trim).filter(|it| !it.is_empty());
    Vec::from_iter(items.map(|it| format!("{flag} {}", quote(it)))).join(" ")
}

/// Explains a SQLite file that cannot be found, if its name looks like something else.
pub(crate) fn file_advice(path: &Path) -> Option<String> {
    let text = path.to_string_lossy();
    path_advice(&text).or_else(|| {
        let advice = "this must be the path of a SQLite file, and not a URL";
        text.contains("://").then(|| advice.to_owned())
    })
}

/// Explains a source that is neither a file nor a known URL. `None` for a plain path, or a URL of another scheme.
pub(crate) fn path_advice(text: &str) -> Option<String> {
    let bare = unquote(text);
    if let Some(path) = sqlite_path(bare) {
        return Some(match &*path {
            "" | ":memory:" => {
                "a database in memory cannot be followed: name a SQLite file".to_owned()
            }
            path => format!("name a SQLite file by its path alone: {}", quote(path)),
        });
    }
    let is_scheme = |it: &str| it.chars().all(|it| it.is_ascii_alphanumeric() || it == '+');
    match bare.split_once("://") {
        Some((scheme, _)) if is_scheme(scheme) => (bare != text.trim())
            .then(|| "the source has quotes around it: leave them out".to_owned()),
        None if bare.starts_with("~/") => Some(HOME.to_owned()),
        None if !is_address(bare) => None,
        _ => Some(address_advice(bare)),
    }
}

/// Finds the path in the ways that drivers name a database, such as `sqlite:///app.db` or `file:app.db?mode=ro`.
fn sqlite_path(text: &str) -> Option<String> {
    let text = text.strip_prefix("jdbc:").unwrap_or(text);
    let text = text.split(['?', ';']).next()?;
    let is_sqlite = |it: &str| it == "file" || it.starts_with("sqlite");
    let Some((scheme, rest)) = text
        .split_once(':')
        .filter(|(it, _)| is_sqlite(&it.to_ascii_lowercase()))
    else {
        let path = text.strip_prefix("Data Source=").unwrap_or(text);
        return Path::new(path).is_file().then(|| path.to_owned());
    };
    let path = match rest.strip_prefix("//") {
        Some(rest) if !rest.starts_with('/') => rest.rsplit('@').next()?,
        other => other.unwrap_or(rest),
    };
    let path = path.replace("%20", " ");
    // After `sqlite:///`, SQLAlchemy and Django read a relative path, and others an absolute one.
    let is_relative = rest.starts_with("///") && !scheme.eq_ignore_ascii_case("file");
    let is_relative = is_relative && (path.starts_with("//") || !Path::new(&path).is_file());
    Some(path[usize::from(is_relative)..].to_owned())
}

/// Whether a text that names no file looks like a host, a login or the settings of a connection.
pub(crate) fn is_address(text: &str) -> bool {
    let (first, rest) = text.split_once(['/', '\\']).unwrap_or((text, ""));
    let is_drive = first.len() == 2 && first.ends_with(':');
    if first.is_empty() || is_drive || Path::new(first).exists() {
        return text.starts_with("//");
    }
    first.contains([':', '@', '=', '?'])
        || first.parse::<std::net::IpAddr>().is_ok()
        || ["localhost", "http", "https", "etcd", "etcds"].contains(&first)
        || (first.contains('.') && !rest.is_empty())
}

fn address_advice(text: &str) -> String {
    let host = text
        .trim_start_matches('/')
        .split(['/', '?', '#'])
        .next()
        .unwrap_or_default();
    // Without a numeric port, the text after a colon may be a password.
    let has_port = |it: &str| {
        it.rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let is_plain =
        !text.contains(['@', '=', ' ']) && !host.starts_with("etcd:") && !host.starts_with("http:");
    let host = if is_plain && host.split(',').all(has_port) {
        host
    } else {
        "HOST:PORT"
    };
    format!(
        "the source is no existing file, and a URL needs its scheme: write etcd://{host} for etcd, http://{host} \
         for a kvwatch server, or postgres://USER@{host}/DATABASE"
    )
}

pub(crate) fn has_login(text: &str) -> bool {
    text.contains("://") && text.contains(['@', '?'])
        || text.to_ascii_lowercase().contains("password=")
}

/// Hides the passwords of the command line in a message, whichever flag has received them.
pub(crate) fn hide_secrets(message: impl Display) -> String {
    let mut message = message.to_string();
    let mut previous = String::new();
    for word in env::args_os().map(|word| word.to_string_lossy().into_owned()) {
        let login = word
            .split_once("://")
            .and_then(|(_, rest)| rest.rsplit_once('@'));
        if let Some((_, password)) = login.and_then(|(login, _)| login.split_once(':')) {
            message = message.replace(&format!(":{password}@"), ":***@");
        }
        if let Some(start) = word.to_ascii_lowercase().find("password=") {
            message = message.replace(&word[start..], "password=***");
        }
        // A long word without a directory or an extension is the secret itself, and not its file.
        let is_pasted = word.len() >= 32 && !word.contains(['/', '\\', '.']);
        if is_pasted && ["--token-file", "--jwt-key-file"].contains(&&*previous) {
            message = message.replace(&word, "***");
        }
        previous = word;
    }
    message
}
