//! The log of the program.

use std::io;

use clap::ValueEnum;
use serde_json::json;
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// What the program logs, and how.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct LogOptions {
    /// The least severe messages to log: error, warn, info, debug, trace, or off. Default: info, and what the
    /// environment variable RUST_LOG says, such as kvwatch_server=debug.
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    log_level: Option<LevelFilter>,
    /// The form of the messages.
    #[arg(
        long,
        value_name = "FORMAT",
        value_enum,
        ignore_case = true,
        default_value_t
    )]
    log_format: LogFormat,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum LogFormat {
    /// A line of text for each message
    #[default]
    #[value(alias = "console")]
    Text,
    /// An object in JSON for each message
    Json,
}

fn level(text: &str) -> Result<LevelFilter, &'static str> {
    Ok(match &*text.trim().to_lowercase() {
        // YAML reads a bare `off` as false.
        "off" | "false" => LevelFilter::OFF,
        "error" | "dpanic" | "panic" | "fatal" | "critical" => LevelFilter::ERROR,
        "warn" | "warning" => LevelFilter::WARN,
        "info" | "notice" => LevelFilter::INFO,
        "debug" => LevelFilter::DEBUG,
        "trace" => LevelFilter::TRACE,
        _ => return Err("must be error, warn, info, debug, trace or off"),
    })
}

impl LogOptions {
    /// Formats a line that the program prints at every log level.
    pub(crate) fn line(&self, level: Level, message: String) -> String {
        match self.log_format {
            LogFormat::Text => message + "\n",
            LogFormat::Json => {
                let mut timestamp = String::new();
                // Writing to a string cannot fail.
                let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
                let level = level.as_str();
                let line = json!({"timestamp": timestamp, "level": level, "message": message});
                format!("{line}\n")
            }
        }
    }

    /// Logs to standard error.
    pub(crate) fn start(&self) {
        let filter = match self.log_level {
            Some(level) => EnvFilter::default().add_directive(level.into()),
            None => EnvFilter::builder()
                .with_default_directive(LevelFilter::INFO.into())
                .from_env_lossy(),
        };
        // A log that cannot be written is dropped, and disturbs nothing: it may be on the disk that is full.
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(io::stderr)
            .with_ansi(false)
            .log_internal_errors(false);
        // A program that calls `main` may have a subscriber of its own.
        drop(match self.log_format {
            LogFormat::Text => log.try_init(),
            LogFormat::Json => log.json().flatten_event(true).try_init(),
        });
    }
}
