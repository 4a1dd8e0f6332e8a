//! The command line of the program.

#[cfg(test)]
mod source_tests;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser};

use super::commands::Command;
use super::log::LogOptions;
use crate::config::{ServerOptions, sources};

/// A single-node server for etcd's clients, on a redb file; or a watch proxy in front of an etcd cluster.
///
/// Every flag has a variable in the environment: KVWATCH_MAX_TXN_OPS is that of --max-txn-ops. etcd's flags and
/// ETCD_* variables are accepted too.
#[derive(Debug, Parser)]
#[command(
    name = "kvwatch-server",
    version,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub(crate) serve: ServerOptions,
    #[command(flatten)]
    pub(crate) log: LogOptions,
    /// A file of options in YAML, as etcd has it. etcd's flags and variables then have no effect.
    #[arg(long, visible_alias = "config-file", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl CommandLine {
    /// The command line of the process, completed by its environment and by a file; and notes for the log. If
    /// it is wrong, or asks for help, the process ends.
    pub(crate) fn of_process() -> (Self, Vec<String>) {
        let mut command = Self::command();
        let words = std::env::args_os().collect();
        let completed = sources::complete(words, std::env::vars_os(), &command);
        let completed = completed.unwrap_or_else(|reason| {
            let error = command.error(ErrorKind::ValueValidation, reason);
            error.exit()
        });
        match Self::read_completed(&completed) {
            Ok(line) => (line, completed.notes),
            Err(error) => {
                let places = completed.places_in(&error.to_string());
                // Neither can be told if the output is closed.
                drop(error.print());
                drop(io::stderr().write_all(places.as_bytes()));
                process::exit(error.exit_code())
            }
        }
    }

    fn read_completed(completed: &sources::Completed) -> Result<Self, clap::Error> {
        let mut line = Self::read(&completed.words)?;
        line.serve.ignores_certificate_names = completed.ignores_certificate_names;
        Ok(line)
    }

    fn read(
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Self, clap::Error> {
        let mut matches = Self::command().try_get_matches_from(words)?;
        let is_unset = |flag| matches.value_source(flag) == Some(ValueSource::DefaultValue);
        let answer_bytes = is_unset("max_answer_bytes");
        let watches_per_stream = is_unset("max_watches_per_stream");
        let mut line = Self::from_arg_matches_mut(&mut matches)?;
        line.serve.unset.answer_bytes = answer_bytes;
        line.serve.unset.watches_per_stream = watches_per_stream;
        line.serve.unset.watches = true;
        Ok(line)
    }
}

#[cfg(test)]
mod tests {
    use kvwatch_etcd::Limits;

    use super::*;

    fn read(words: &[&str]) -> Result<ServerOptions, String> {
        let line = CommandLine::read([&["kvwatch-server", "--data", "d"], words].concat());
        line.map(|line| line.serve)
            .map_err(|error| error.to_string())
    }

    fn addresses(words: &[&str]) -> Vec<String> {
        let addresses = read(words).unwrap().addresses();
        addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn several_addresses_are_separated_by_commas_or_flags() {
        assert_eq!(addresses(&[]), ["127.0.0.1:2379"]);
        assert_eq!(
            addresses(&[
                "--listen",
                "localhost:1, HTTP://:2/",
                "--listen=unix:///run/a"
            ]),
            ["localhost:1", "http://:2", "unix:///run/a"]
        );
        let refused = read(&["--listen", "localhost:1,localhost"]).unwrap_err();
        assert!(refused.contains("write localhost:2379"), "{refused}");
    }

    #[test]
    fn an_added_address_replaces_the_default() {
        let mut options = ServerOptions::new("d");
        options.listen.push("unix:///run/a".parse().unwrap());
        assert_eq!(options.addresses(), ["unix:///run/a".parse().unwrap()]);
    }

    #[test]
    fn embedded_servers_have_the_default_limits() {
        let mut limits = Limits::default();
        limits.json_calls_per_address = limits.streams_per_connection;
        assert_eq!(ServerOptions::new("d").limits(), limits);
    }

    #[test]
    fn a_limit_with_its_default_value_is_hard() {
        let limits = |words| {
            let limits = read(words).unwrap().limits();
            (limits.answer_bytes_alone > 0, limits.watches_per_stream)
        };
        assert_eq!(limits(&[]), (true, 100_000));
        assert_eq!(limits(&["--max-answer-bytes=268435456"]), (false, 100_000));
        assert_eq!(limits(&["--max-watches-per-stream=4096"]), (true, 4096));
    }

    #[test]
    fn a_total_that_was_set_has_no_reserve() {
        let reserves = |words| {
            let limits = read(words).unwrap().limits();
            (limits.answer_bytes_for_writes, limits.watches_in_reserve)
        };
        assert_eq!(reserves(&[]), (64 << 20, 10_000));
        assert_eq!(reserves(&["--max-answer-bytes=268435456"]), (0, 10_000));
        assert_eq!(
            reserves(&["--max-watches-per-stream=200000"]),
            (64 << 20, 10_000)
        );
    }

    #[test]
    fn urls_are_read_as_people_write_them() {
        let urls = [
            "--advertise-client-urls",
            " HTTP://Db.example:1/, https://[::1]:2",
        ];
        let options = read(&urls).unwrap();
        let told = ["http://Db.example:1", "https://[::1]:2"];
        assert_eq!(options.advertise_client_urls, told);
        read(&["--advertise-client-urls", "http://db.example"]).unwrap_err();
        let sockets = read(&[
            "--advertise-client-urls",
            " UNIX:///run/Kv.sock/,unix://a:1",
        ])
        .unwrap();
        assert_eq!(
            sockets.advertise_client_urls,
            ["unix:///run/Kv.sock", "unix://a:1"]
        );
        read(&["--advertise-client-urls", "unix://"]).unwrap_err();
    }
}
