//! The options of what the server does by itself.

use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, FromArgMatches, value_parser};

use super::duration;

/// The options of what the server does by itself.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct UpkeepOptions {
    /// The most bytes of the data file, and of all kept versions of all keys. Growth beyond them raises the alarm
    /// NOSPACE, which refuses puts and leases until it is disarmed. 0: no limit.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub quota_backend_bytes: u64,
    /// The old versions that the server removes by itself.
    #[command(flatten)]
    pub auto_compaction: AutoCompaction,
    /// How often the server saves how much of their time long leases have left. After a restart, a lease lasts
    /// longer by up to twice this time. 0: it starts over.
    #[arg(long, value_name = "SECONDS", default_value = LEASE_TIMES, value_parser = duration::seconds)]
    pub lease_checkpoint_interval: Duration,
}

/// The default of [`UpkeepOptions::lease_checkpoint_interval`], as etcd's.
const LEASE_TIMES: &str = "300";

impl Default for UpkeepOptions {
    fn default() -> Self {
        Self {
            quota_backend_bytes: 0,
            auto_compaction: AutoCompaction::Off,
            lease_checkpoint_interval: duration::seconds(LEASE_TIMES).unwrap_or_default(),
        }
    }
}

/// The old versions of keys that the server removes by itself.
///
/// ```
/// use std::time::Duration;
///
/// use kvwatch_server::{AutoCompaction, ServerOptions};
///
/// let mut options = ServerOptions::new("/var/lib/app");
/// options.upkeep.auto_compaction = AutoCompaction::After(Duration::from_secs(3600));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AutoCompaction {
    /// None: clients compact the store.
    #[default]
    Off,
    /// Those that were replaced or deleted this long ago.
    After(Duration),
    /// All but those of so many last revisions.
    Revisions(u64),
}

const MODE: &str = "auto-compaction-mode";
const RETENTION: &str = "auto-compaction-retention";

impl clap::Args for AutoCompaction {
    fn augment_args(command: Command) -> Command {
        let mode = Arg::new(MODE)
            .long(MODE)
            .value_name("MODE")
            .ignore_case(true)
            .value_parser(["periodic", "revision"])
            .default_value("periodic")
            .help("What --auto-compaction-retention counts: time, or revisions");
        let retention = Arg::new(RETENTION)
            .long(RETENTION)
            .value_name("RETENTION")
            .value_parser(value_parser!(String))
            .default_value("0")
            .help(
                "How long old versions of keys stay readable: a time such as 5m or 1h, in hours without a unit, or \
                 a number of revisions. 0: until a client compacts the store",
            );
        command.arg(mode).arg(retention)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for AutoCompaction {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let text = |name| {
            matches
                .get_one::<String>(name)
                .map_or("", |text| text.trim())
        };
        let (mode, retention) = (text(MODE), text(RETENTION));
        let parsed = if mode.eq_ignore_ascii_case("revision") {
            retention.parse().ok().map(Self::Revisions)
        } else {
            duration::parse(retention, 3600.0).map(Self::After)
        };
        let parsed = parsed.ok_or_else(|| {
            let needed = match mode {
                "revision" => "a number of revisions, such as 1000",
                _ => "a time, such as 5m, or a number of hours",
            };
            let reason =
                format!("--{RETENTION} is {retention:?}: --{MODE} {mode} needs {needed}\n");
            clap::Error::raw(ErrorKind::ValueValidation, reason)
        })?;
        Ok(match parsed {
            Self::Revisions(0) | Self::After(Duration::ZERO) => Self::Off,
            parsed => parsed,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
