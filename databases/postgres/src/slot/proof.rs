//! The columns of a change that a consumer shows.
//!
//! A change has the names of its commit, and the catalog has today's names and rights. **A consumer that hides columns shows a
//! name only if the catalog [proves](super::access::Access::proves) that it means a shown column.** If a shown column may be
//! behind an unproven name, the consumer stops until the user gives an [`Answer`] for that list of names.
//!
//! Any guess would leak or lose a value: `DROP ssn, ADD ssn` after a change leaves the same names and the same catalog as
//! `DROP x, ADD ssn` before it.

use super::access::CurrentColumn;
use super::difference::{quote, with_schema};
use super::earlier::Answer;
use super::rights::Grant;
use crate::catalog::name::{Name, spell};
use crate::error::Error;
use crate::warning::warn_once;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Shown,
    Hidden,
    Unproven,
}

/// The names of a change's columns, and all that decides about them.
pub(super) struct Proof<'a> {
    pub(super) table: &'a Name,
    pub(super) names: &'a [&'a str],
    /// Whether the names are from today's catalog, as those of a load's rows are.
    pub(super) is_current: bool,
    pub(super) grant: &'a Grant<'a>,
}

impl Proof<'_> {
    /// Says what the catalog proves about one of the names.
    pub(super) fn judge(&self, name: &str) -> Verdict {
        let (Grant { access, chosen, .. }, names) = (self.grant, self.names);
        let is_proven = |column| self.is_current || access.proves(column, names);
        match access.column(name) {
            Some(column) if access.is_generated_in(column, names) => Verdict::Hidden,
            _ if access.shows_all(chosen) => Verdict::Shown,
            // The catalog has nothing left of a dropped table, so names decide, with the rights to its successor.
            Some(column) if access.is_replaced && access.shows(column, chosen) => Verdict::Shown,
            Some(column) if access.is_replaced && !column.is_shown() => Verdict::Hidden,
            None if access.is_replaced && access.hides_nothing() && chosen.contains(name) => {
                Verdict::Shown
            }
            Some(column) if is_proven(column) && access.shows(column, chosen) => Verdict::Shown,
            Some(column) if is_proven(column) => Verdict::Hidden,
            // New changes have today's names, so an answer that could show this name would leak the hidden column.
            Some(column) if !access.shows(column, chosen) && access.is_in_place(column, names) => {
                Verdict::Hidden
            }
            _ => Verdict::Unproven,
        }
    }

    /// Returns the positions of the shown names, or the question for the user.
    pub(super) fn find_shown(&self) -> Result<Vec<usize>, Error> {
        let Self { names, grant, .. } = *self;
        let Grant { access, chosen, .. } = grant;
        let verdicts = Vec::from_iter(names.iter().map(|name| self.judge(name)));
        let may_have_other_name = |column: &CurrentColumn| {
            if access.is_replaced {
                chosen.required().contains(&column.name) && !names.contains(&&*column.name)
            } else {
                access.shows(column, chosen) && !access.proves(column, names)
            }
        };
        let mut answer = None;
        if verdicts.contains(&Verdict::Unproven) && access.stored().any(may_have_other_name) {
            answer = Some(self.require_answer()?);
        }
        let mut shown = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let today = access.column(name);
            let mark = answer.map(|answer| answer.is_shown[position]);
            let loss = match (verdicts[position], mark) {
                (Verdict::Hidden, Some(true)) => "it is hidden today, so --earlier cannot show it",
                (Verdict::Hidden, _) => continue,
                (Verdict::Shown, None) | (_, Some(true)) => {
                    shown.push(position);
                    continue;
                }
                (_, Some(false)) if today.is_some_and(|column| access.shows(column, chosen)) => {
                    "--earlier hides it. If you keep a copy, load the table once the consumer runs without that flag"
                }
                // Without a question, each shown column is accounted for.
                (_, None) if today.is_none() && chosen.contains(name) => {
                    "it was dropped, or is hidden under another name"
                }
                _ => continue,
            };
            warn_once(&format!(
                "changes of table {} come without column {name:?}: {loss}",
                self.table
            ));
        }
        Ok(shown)
    }

    /// Finds the answer for these names and today's stamp. The error is the question.
    fn require_answer(&self) -> Result<&Answer, Error> {
        let stamp = self.grant.access.stamp(self.grant.chosen);
        let mut lapse = "";
        for answer in self.grant.answers {
            if answer.is_for(self.table, self.names) {
                if answer.stamp == stamp {
                    return Ok(answer);
                }
                lapse = "your --earlier for these names has lapsed, because the table's columns, your rights or --columns have changed. \
                         A name that it shows may be hidden now, so decide each `?` again. As before, ";
            }
        }
        let items = self.names.iter().map(|name| match self.judge(name) {
            Verdict::Shown => spell(name),
            Verdict::Hidden => format!("-{}", spell(name)),
            Verdict::Unproven => format!("?{}", spell(name)),
        });
        let items = Vec::from_iter(items).join(",");
        let list = quote(format!("{}={items}@{stamp:08x}", with_schema(self.table)));
        let reason = format!(
            "{lapse}a name in the next change may mean a hidden column: the catalog cannot prove which column had each name with a `?`. \
             Renames cause this, and so do harmless migrations, such as a drop or a rewrite beside a shown column that was added, altered \
             or granted again. An idle slot on the server keeps old migrations in view. Restart the consumer with `--earlier {list}`. \
             The list has the change's columns in order: compare it with the table before and after each migration. If both fit, it \
             covers both. Delete a `?` if the consumer should show every column that had the name there. Otherwise replace it by `-`, \
             which drops that name's values from all changes with exactly these names. One migration can cause several questions, \
             so keep any other --earlier. The stamp after `@` stands for the table's columns, and for which of them the consumer \
             shows. If either changes, the consumer ignores the answer, and asks again if it must. You can remove the flags once \
             the consumer has caught up and has run again after a CHECKPOINT. If a flag is still needed, the consumer asks again, and loses nothing"
        );
        Err(self.table.unfit(reason))
    }
}
