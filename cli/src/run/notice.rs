//! The messages for the planner's notices.

use super::part::subject;
use super::planner::Notice;
use crate::terminal::say;

const STATUS_ADVICE: &str = "the exit status does not tell why. Let the command exit with 75 for \"try later\", and with 65 if it \
    refuses a row. If its input is too large, set --max-rows";
const SEARCH_ADVICE: &str =
    " on lines that --max-rows or --dead-letters would search for the refused row";
const RESTART_ADVICE: &str = ". If it refuses that value, restart `run`, because the newer one waits for a delete that may cascade";
const DELETE_ADVICE: &str = ". If it conflicts with a deleted row, delete that in your copy, because a delete that may cascade cannot come early";

/// Says a notice about a failed run, or appends it to the failure's `reason`.
pub(super) fn report(notice: Notice, first_line: &[u8], rows: usize, reason: &mut String) {
    let first = subject(first_line);
    match notice {
        Notice::StatusTellsNothing => say(STATUS_ADVICE),
        Notice::TriesLater => say(format_args!(
            "the command refuses {first}: trying a later line"
        )),
        Notice::Skipped => say(format_args!(
            "skipping a change of {first} that the command refuses: a later one replaces it"
        )),
        Notice::FailsOnFirst if rows > 1 => {
            *reason =
                format!("{reason} on the transaction of {rows} rows that begins with {first}");
        }
        Notice::FailsOnFirst => *reason = format!("{reason} on {first}"),
        Notice::CannotSearch => reason.push_str(SEARCH_ADVICE),
        Notice::NeedsRestart => reason.push_str(RESTART_ADVICE),
        Notice::WithholdsDelete => reason.push_str(DELETE_ADVICE),
    }
}
