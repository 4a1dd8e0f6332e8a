//! The tips for a command line that does not parse.
//!
//! clap names the word at which it has stopped. A tip names the likely mistake and its remedy, and repeats no value.

use std::io::{self, Write as _};
use std::path::Path;
use std::{env, process};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, CommandFactory as _, Parser as _};

use super::Command;
use super::typos::{has_login, hide_secrets, is_address};

/// The names that other tools have for our subcommands.
const OTHER_COMMANDS: [(&str, &str); 7] = [
    ("watch follow listen subscribe stream get dump", "tail"),
    ("exec", "run"),
    ("start http web", "serve"),
    ("init setup add enable", "install"),
    ("list ls tables info show check", "status"),
    ("uninstall rm delete drop disable", "remove"),
    ("version", "--version"),
];

/// The flags of other tools, the subcommands in which a tip holds (all if empty), and the tip.
#[rustfmt::skip]
const OTHER_FLAGS: [(&str, &str, &str); 17] = [
    ("-t", "tail run serve install status remove", "write --table NAME"),
    ("--all -a", "tail run serve install", "repeat --table for each table: `kvwatch status DATABASE` lists them"),
    ("--filter --query --sql -w", "tail run serve", "select rows with --where COLUMN=VALUE"),
    ("--select --fields", "tail run serve", "choose columns with --columns TABLE=A,B"),
    ("-f -F --follow --watch", "tail run serve", "leave it out: kvwatch follows its source by default"),
    ("-n --lines --limit", "tail", "--once prints the current rows and exits, and `| head` limits them"),
    ("--since --from --from-beginning --rev --offset", "tail run", "--state starts with the current rows, and --position FILE resumes"),
    ("--json --format --output -o", "tail", "leave it out: a pipe or a file gets JSON lines, as with `| cat`"),
    ("--exec --command --cmd -c -x", "run migrate", "the command comes last, after --"),
    ("--debounce --delay --interval", "run", "--settle TIME waits until the changes have stopped"),
    ("--port -p --host --bind --address --addr", "serve run", "write --listen HOST:PORT, or --listen PORT"),
    ("--cors --origin", "serve", "write --allow-origin URL"),
    ("--token --auth", "serve", "other users can read a command line: write --token-file FILE"),
    ("--secret --jwt-secret --jwt-key", "serve", "other users can read a command line: write --jwt-key-file FILE"),
    ("--password -W --token", "", "other users can read a command line: set PGPASSWORD, ETCDCTL_PASSWORD or KVWATCH_TOKEN"),
    ("--host --port -p --user --username -U -u", "", "the source names these, as in postgres://USER@HOST:PORT/DATABASE. A password goes into PGPASSWORD"),
    ("--db --database --dbname -d --file --url --source --endpoints", "", "name the file or the URL without a flag"),
];

/// Parses the arguments of this process. Exits after the help, the version or a mistake.
pub(crate) fn parse() -> Command {
    let mut error = match Command::try_parse().and_then(Command::complete) {
        Ok(command) => return command,
        Err(error) => error,
    };
    let words = env::args_os().skip(1);
    let line = Line {
        root: Command::command(),
        words: words.map(|word| word.to_string_lossy().into()).collect(),
    };
    if let Some(tip) = line.tip(&error) {
        // clap's own guesses would contradict it.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    hide_addresses(&mut error);
    let text = error.to_string();
    let hidden = hide_secrets(&text);
    if !error.use_stderr() || hidden == text {
        error.exit();
    }
    let _closed = io::stderr().write_all(hidden.as_bytes());
    process::exit(error.exit_code())
}

/// The words after `kvwatch`, and their grammar.
struct Line {
    root: clap::Command,
    words: Vec<String>,
}

impl Line {
    fn tip(&self, error: &clap::Error) -> Option<String> {
        let word = context(error, ContextKind::InvalidArg).unwrap_or_default();
        let Some(command) = self.root.find_subcommand(self.words.first()?) else {
            return self.command_tip(error);
        };
        match error.kind() {
            ErrorKind::UnknownArgument if word.starts_with('-') => {
                self.flag_tip(command, word, error)
            }
            ErrorKind::UnknownArgument => self.stray_tip(command, word),
            ErrorKind::MissingRequiredArgument => self.missing_tip(error),
            ErrorKind::TooManyValues => Some(format!("{word} takes no value: write it alone")),
            ErrorKind::InvalidValue if context(error, ContextKind::InvalidValue) == Some("") => {
                Some(format!(
                    "put the value right after the flag: `kvwatch {command} -h` describes it"
                ))
            }
            _ => None,
        }
    }

    /// Explains a first word that is no subcommand.
    fn command_tip(&self, error: &clap::Error) -> Option<String> {
        let first = self.words.first()?;
        let later = self
            .words
            .iter()
            .find_map(|word| self.root.find_subcommand(word));
        let other = OTHER_COMMANDS.iter().find(|(names, _)| lists(names, first));
        if !error.use_stderr() || first == "help" {
            None
        } else if let Some((_, name)) = other {
            Some(format!("write `kvwatch {name}`"))
        } else if let Some(command) = later {
            Some(format!(
                "the subcommand comes first: `kvwatch {command} ...`"
            ))
        } else if first == "-v" {
            Some("write `kvwatch --version`".to_owned())
        } else if let Some(similar) = context(error, ContextKind::SuggestedSubcommand)
            && !is_source(first)
        {
            Some(format!("you may mean `kvwatch {similar}`"))
        } else {
            Some(
                "start with a subcommand, as in `kvwatch tail SOURCE`: `kvwatch -h` lists them"
                    .to_owned(),
            )
        }
    }

    /// Explains an unknown flag. `None` keeps clap's suggestion of a similar one.
    fn flag_tip(&self, command: &clap::Command, flag: &str, error: &clap::Error) -> Option<String> {
        let name = command.get_name();
        if find_flag(command, flag).is_some() {
            return Some("no flag counts after `--`: leave out the `--`".to_owned());
        }
        // clap reads `-table` as `-t`.
        let mut typed = self.words.iter().filter(|word| word.starts_with(flag));
        if let Some(word) = typed.find(|word| find_flag(command, &format!("-{word}")).is_some()) {
            return Some(format!("write two dashes: -{word}"));
        }
        let other = OTHER_FLAGS.iter().find(|(flags, commands, _)| {
            lists(flags, flag) && (commands.is_empty() || lists(commands, name))
        });
        if let Some((_, _, tip)) = other {
            return Some((*tip).to_owned());
        }
        let owners = self.root.get_subcommands();
        let owners = owners.filter(|owner| find_flag(owner, flag).is_some());
        let owners = Vec::from_iter(owners.map(|owner| format!("`kvwatch {owner}`")));
        if !owners.is_empty() {
            return Some(format!(
                "{flag} is a flag of {}, and not of `{name}`",
                owners.join(", ")
            ));
        }
        if error.get(ContextKind::SuggestedArg).is_some() {
            return None;
        }
        let mut tip = format!("`kvwatch {name} -h` lists the flags");
        if takes_command(command) {
            tip += ". Those of your command go after --";
        }
        Some(tip)
    }

    /// Explains a word that is neither a flag, nor its value, nor the source.
    fn stray_tip(&self, command: &clap::Command, word: &str) -> Option<String> {
        let before = &self.words[..self.words.iter().rposition(|typed| typed == word)?];
        let flag_at = |distance| find_flag(command, before.iter().nth_back(distance)?);
        let is_switch = |flag: &&Arg| !flag.get_action().takes_values();
        let is_list = |flag: &&Arg| matches!(flag.get_action(), ArgAction::Append);
        let is_condition = |flag: &Arg| {
            lists(
                "where grant public require",
                flag.get_long().unwrap_or_default(),
            )
        };
        let named = format!("--{}", word.split('=').next()?);

        Some(if before.iter().any(|typed| typed == "--") {
            "only `kvwatch run` and `kvwatch migrate` take a command after --".to_owned()
        } else if let Some(flag) = flag_at(0).filter(is_switch)
            && lists("true false yes no on off 1 0", word)
        {
            format!("--{} takes no value: write it alone", flag.get_long()?)
        } else if takes_command(command) && !self.has_dashes() {
            "the command comes last, after --".to_owned()
        } else if find_flag(command, &named).is_some() && !is_source(word) {
            format!("a flag starts with two dashes: {named}")
        } else if flag_at(1).is_some_and(is_condition) {
            "a condition is one word: remove its spaces or quote it, and repeat the flag for each condition".to_owned()
        } else if word.contains('=') && before.last().is_some_and(|source| source.contains('=')) {
            "a connection string is one word: put it in quotes".to_owned()
        } else if word.to_ascii_lowercase().starts_with("select ") {
            "kvwatch takes no SQL: choose rows with --table, --where and --columns".to_owned()
        } else if word.contains('=') && !is_source(word) && find_flag(command, "--where").is_some()
        {
            "a condition follows --where".to_owned()
        } else if is_source(word) && find_flag(command, "--table").is_some() {
            "name one source, and each table after --table".to_owned()
        } else if let Some(flag) = flag_at(1).filter(is_list) {
            format!("repeat --{} for each value", flag.get_long()?)
        } else if find_flag(command, "--table").is_some() {
            "write --table before the name of a table".to_owned()
        } else {
            format!("leave it out: `kvwatch {command} -h` has examples")
        })
    }

    fn missing_tip(&self, error: &clap::Error) -> Option<String> {
        let ContextValue::Strings(missing) = error.get(ContextKind::InvalidArg)? else {
            return None;
        };
        let tip = match missing.first()?.as_str() {
            "<SOURCE>" | "<FILE>" if self.has_dashes() => {
                "name the source before --, and only the command after it"
            }
            "<SOURCE>" | "<DATABASE>" => {
                "name a SQLite file or a URL, such as app.db or postgres://USER@HOST/DATABASE"
            }
            "<FILE>" => "name the SQLite file, then --, then the command",
            "<COMMAND>..." => "the command comes last, after --",
            "<SHELL>" => "name bash, elvish, fish, powershell or zsh",
            "--table <NAME>" => "--columns belongs to one table: add --table",
            flag if flag.contains("--jwt-issuer") => {
                "a key URL may serve other issuers too: add the `iss` of your tokens"
            }
            flag if flag.contains("--jwt-key") => {
                "the other --jwt flags need keys that check the tokens: add this flag"
            }
            flag if flag.contains("--grant") => {
                "--set, --explain and --alias need rules: add --grant or --rules"
            }
            _ => return None,
        };
        Some(tip.to_owned())
    }

    fn has_dashes(&self) -> bool {
        self.words.iter().any(|word| word == "--")
    }
}

fn lists(names: &str, word: &str) -> bool {
    names.split(' ').any(|name| name == word)
}

fn find_flag<'a>(command: &'a clap::Command, word: &str) -> Option<&'a Arg> {
    let name = word.strip_prefix("--")?;
    command
        .get_arguments()
        .find(|flag| flag.get_long() == Some(name))
}

fn takes_command(command: &clap::Command) -> bool {
    command.get_arguments().any(Arg::is_last_set)
}

fn is_source(word: &str) -> bool {
    word.contains("://") || Path::new(word).is_file()
}

/// One text of an error. Of several suggestions, clap lists the closest last.
fn context(error: &clap::Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        ContextValue::Strings(texts) => texts.last().map(String::as_str),
        _ => None,
    }
}

/// Replaces a misplaced URL or connection string, because any part of it may be a secret.
fn hide_addresses(error: &mut clap::Error) {
    // A rule has `=` too, and its claim may be a URL. Its error is of no use without it.
    let rules = "--grant --public --require --where --key --columns --set --alias --explain";
    let flag = context(error, ContextKind::InvalidArg).and_then(|text| text.split_once(' '));
    let is_rule = flag.is_some_and(|(flag, _)| lists(rules, flag));
    for kind in [
        ContextKind::InvalidArg,
        ContextKind::InvalidSubcommand,
        ContextKind::InvalidValue,
    ] {
        let Some(ContextValue::String(text)) = error.get(kind) else {
            continue;
        };
        if text.starts_with('-') || !is_address(text) || (is_rule && !has_login(text)) {
            continue;
        }
        let hidden = match text.split_once('=') {
            Some(("", "")) => continue,
            Some((name, _))
                if name
                    .chars()
                    .all(|letter| letter.is_alphanumeric() || letter == '_') =>
            {
                format!("{name}=...")
            }
            _ => "<address>".to_owned(),
        };
        error.insert(kind, ContextValue::String(hidden));
    }
}
