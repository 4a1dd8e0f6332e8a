//! The text that Prometheus reads.

use std::fmt::{Display, Write};

use crate::store::writer::durations::Counted;

/// The metrics so far.
#[derive(Debug, Default)]
pub(super) struct Text(pub(super) String);

impl Text {
    /// A number that only grows.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.all("counter", name, help, [(String::new(), value)]);
    }

    /// A number that goes up and down.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.all("gauge", name, help, [(String::new(), value)]);
    }

    /// Values with labels, which are `{name="value"}` or empty.
    pub(super) fn all(
        &mut self,
        kind: &str,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (String, impl Display)>,
    ) {
        self.head(kind, name, help);
        for (labels, value) in values {
            self.line(format_args!("{name}{labels} {value}"));
        }
    }

    /// The buckets of a histogram.
    pub(super) fn histogram(&mut self, name: &str, help: &str, counted: &Counted) {
        self.head("histogram", name, help);
        for (seconds, count) in &counted.buckets {
            self.line(format_args!("{name}_bucket{{le=\"{seconds}\"}} {count}"));
        }
        let Counted { count, sum, .. } = counted;
        self.line(format_args!("{name}_bucket{{le=\"+Inf\"}} {count}"));
        self.line(format_args!("{name}_sum {sum}"));
        self.line(format_args!("{name}_count {count}"));
    }

    fn head(&mut self, kind: &str, name: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a string does not fail.
        let _ = writeln!(self.0, "{line}");
    }
}
