//! The history that the log holds: its revisions, its epochs, and the positions and replays in it.
//!
//! | term | meaning |
//! | --- | --- |
//! | row | an entry that a trigger has appended to `kvwatch_log`. `seq` is its number |
//! | mark | a random value in each row. It tells apart two rows that got the same number, before and after a restore |
//! | floor | the last row that the retention has trimmed |
//! | gap | a row that stands for changes that may be missing |
//! | revision | a range of rows that watchers get as one transaction. It has the number of its last row, its *end* |
//! | follower | a driver that polls the log and publishes its revisions |
//! | side file | the database `app.db-kvwatch-ends`, in which followers record the ends |
//! | epoch | the ID that the followers of one unbroken run share. A bookmark is an epoch and a revision |
//!
//! For example, an application commits rows 1 to 3, and then rows 4 and 5. A follower that polls after each commit
//! publishes revisions 3 and 5. If it polls only after the second commit, it publishes all five rows as revision 5.
//!
//! Read [`ends`] first, and then [`log`], which turns rows into changes. [`doubts`] handles migrations, and [`epochs`]
//! handles restores and power cuts.

pub(crate) mod doubts;
pub(crate) mod ends;
pub(crate) mod epochs;
pub(crate) mod log;
pub(crate) mod positions;
pub(crate) mod previous;
pub(crate) mod replay;
