//! The ways in which flags do not fit each other or the schema.

use std::fmt::Display;

#[derive(Debug, thiserror::Error)]
#[error("{label}: {cause}")]
pub(crate) struct PlanError {
    /// The flag, as it was typed.
    label: String,
    cause: Cause,
}

/// Flags that fit the schema, but would expose data. It stops the start, so it names a way to give that access on purpose.
pub(crate) struct Leak {
    pub(crate) message: String,
    /// The lines that follow the message.
    pub(crate) edits: Vec<String>,
}

impl Leak {
    pub(super) fn new(label: impl Display, text: impl Display, edits: Vec<String>) -> Self {
        let message = format!("{label}: {text}");
        Self { message, edits }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("table `{0}` has no column `{1}`: choose among {2}")]
    NoColumn(String, String, String),
    #[error(
        "column `{1}` of table `{0}` is generated, and PostgreSQL's changes lack such columns: use those that it derives from"
    )]
    Generated(String, String),
    #[error("the keys have no table `{0}`: name it with its schema")]
    NoTable(String),
    #[error("`{0}` is not among the chosen tables: check the spelling, or add --table {0}")]
    NotChosen(String),
    #[error("the table is named twice: list its columns in one flag")]
    NamedTwice,
    #[error("`{0}` shows in the keys, so it cannot be hidden: add it")]
    HidesKey(String),
    #[error("it would show the columns that `{1}` hides: list its own with --columns {0}=a,b")]
    AliasShowsMore(String, String),
    #[error("the name `{0}` is taken: choose another")]
    NameTaken(String),
    #[error("it needs the database itself: name a SQLite file or postgres://")]
    NoDatabase,
    #[error(
        "`{0}` has no rule: compare with a --set of it, add a --grant for it, or write token.CLAIM for a claim, or COLUMN=true for a column"
    )]
    NoRule(String),
    #[error(
        "{0}. A second rule of `{1}` would confer that power, so it may have only one rule: give each rule a name of its own, with --set to grant rows or --alias to show them. If you mean a parent, compare its whole primary key, joined by `and`"
    )]
    SecondRule(String, String),
    #[error(
        "every user would have the role `{0}`: let its rule depend on the user, and show all its rows with --alias"
    )]
    RoleOfEverybody(String),
    #[error(
        "`and` and several rules need a key: add --key {0}=COLUMNS, or --key {0}= for the primary key alone"
    )]
    NoKey(String),
    #[error("a rule grants one table: start each comparison with a column of `{0}`")]
    TwoTargets(String),
    #[error(
        "a rule compares with one other table: put the second comparison into the rule of a --set, and grant through that"
    )]
    TwoSources,
    #[error(
        "`{0}` has no public rule, so a visitor has none of its rows: write `grant` in place of `public`, or add one. \
         A public rule shows these rows to visitors, unless they are in a set: see \"Links for all users\" in the manual"
    )]
    NotPublic(String),
    #[error("a set is never served: add a --grant for a table")]
    OnlySets,
    #[error("only a table with rules can have no column in its key: write TABLE=COLUMNS")]
    EmptyKey,
    #[error("`{0}` is no list: compare it with `=`")]
    NoList(String),
    #[error(
        "a condition tests the rule's own table: to test `{0}`, put the condition into the rule of a --set, and grant through that set"
    )]
    OtherTable(String),
    #[error("no row meets all conditions on `{0}`: write one rule for each value")]
    Contradiction(String),
    #[error(
        "a condition compares with a constant: compare with {0} in a rule, before any `if`, or quote it as text"
    )]
    NoConstant(String),
    #[error(
        "the table has no primary key, so its keys show the unique column `{0}`: add a primary key, or list the column"
    )]
    ShowsKey(String),
    #[error(
        "the rules form a cycle: let one of them compare with token.CLAIM, or use --set or --alias"
    )]
    Cycle,
    #[error(
        "no row could match, because `{0}` and `{1}` differ in type: compare two columns of the same type"
    )]
    OtherTypes(String, String),
    #[error(
        "it names no served table or alias, and no set: check the spelling, and write TABLE.COLUMN=VALUE"
    )]
    NotServed,
    #[error("it compares a boolean with {0:?}: write true or false")]
    NoBoolean(String),
    #[error("the column has no text: write a number, true, false or NULL")]
    NoText,
    #[error(
        "a condition compares with a constant, and this time moves: write a fixed date or time"
    )]
    MovingTime,
    #[error("the value does not fit column `{column}` of table `{table}`: {reason}")]
    Misfit {
        table: String,
        column: String,
        reason: String,
    },
    #[error(
        "keys spell a `numeric` or `char(n)` in several ways, so --where filters the rows of `{0}`: write this prefix as a --where too, or remove it if it names the whole table"
    )]
    PrefixBesideFilter(String),
    #[error(
        "it filters the rows of tables: name them with --table, or select keys with --prefix alone"
    )]
    NoTables,
    #[error(
        "table `{lacking}` has no column `{column}`: to filter one table, write {having}.{column}"
    )]
    NotInEveryTable {
        column: String,
        having: String,
        lacking: String,
    },
    #[error(
        "it does not narrow table `{0}`: add --where {0}.{1}=VALUE, or --prefix {0}/ for all its rows"
    )]
    NotNarrowed(String, String),
    #[error(
        "it narrows only the tables of --key, and would show all rows of `{table}`: write --where TABLE.{column}=VALUE for each table that it should filter"
    )]
    SkipsTable { table: String, column: String },
    #[error(
        "the keys of `{0}` need `{1}` first: add --where {1}=VALUE, or reorder the columns of --key"
    )]
    SkipsColumn(String, String),
    #[error("it also matches longer values: end it with a comma, or write --where {0}={1}")]
    WithinColumn(String, String),
    #[error("it cannot narrow a table among all keys: name the others with --table")]
    AmongAllKeys,
}

impl Cause {
    pub(super) fn at(self, label: impl Display) -> PlanError {
        PlanError {
            label: label.to_string(),
            cause: self,
        }
    }
}
