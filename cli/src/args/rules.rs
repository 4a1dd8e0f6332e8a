//! The flags `--grant`, `--public`, `--require`, `--set` and `--alias`, and their syntax.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use super::columns::{self, Condition};
use super::help;
use super::label::Label;

/// Claims that the providers let users write.
const USER_CONTROLLED: [&str; 3] = ["usermetadata", "unsafemetadata", "rawusermeta"];

const FORMS: &str =
    "write TABLE.COLUMN=token.CLAIM, TABLE.COLUMN=TABLE.COLUMN, or TABLE for all rows";

const NO_OR: &str = "there is no `or`: write one rule for each alternative";

/// Who may read which rows.
#[derive(Clone, Debug, Default, Args)]
#[command(group(ArgGroup::new("granting").multiple(true)))]
pub(crate) struct Rules {
    /// Read rules from this file
    ///
    /// Each line starts with grant, public, require, where, columns, key, set or alias. May be repeated.
    #[arg(long = "rules", value_name = "FILE", group = "granting")]
    #[arg(help_heading = help::RULES)]
    pub(crate) files: Vec<PathBuf>,
    /// Give each user some rows of a table: todos.user_id=token.sub
    ///
    /// This also serves the table. Write tasks.team_id=members.team_id to grant through another table, or TABLE for all
    /// rows. `and` joins comparisons, and conditions follow `if`. May be repeated.
    #[arg(long = "grant", value_name = "RULE", value_parser = rule, group = "granting", conflicts_with = "prefixes")]
    #[arg(help_heading = help::RULES)]
    pub(crate) grants: Vec<RuleFlag>,
    /// Give rows to everybody, also without a token: 'posts if published=1'
    ///
    /// Write a rule as for --grant, without claims or roles. It follows only the public rules of another table. May be
    /// repeated.
    #[arg(long = "public", value_name = "RULE", value_parser = public, group = "granting", conflicts_with = "prefixes")]
    #[arg(help_heading = help::RULES)]
    pub(super) public: Vec<RuleFlag>,
    /// Refuse every token that fails this condition: token.aal=aal2
    ///
    /// May be repeated.
    #[arg(long = "require", value_name = "CONDITION", value_parser = requirement)]
    #[arg(help_heading = help::RULES)]
    pub(crate) requirements: Vec<Condition>,
    /// Name rows that grant others, and are never served: me=users
    ///
    /// The name has its own --grant. The --where of its table holds for it too. May be repeated.
    #[arg(long = "set", value_name = "NAME=TABLE", value_parser = set, requires = "granting")]
    #[arg(help_heading = help::RULES)]
    pub(crate) sets: Vec<Alias>,
    /// Serve a table under a second name
    ///
    /// The name has its own --grant, --where and --columns. May be repeated.
    #[arg(long = "alias", value_name = "NAME=TABLE", value_parser = alias, requires = "granting")]
    #[arg(help_heading = help::RULES)]
    pub(crate) aliases: Vec<Alias>,
}

impl Rules {
    /// The aliases and the sets.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Alias> {
        self.aliases.iter().chain(&self.sets)
    }

    /// Finds an alias or a set.
    pub(crate) fn alias(&self, name: &str) -> Option<&Alias> {
        self.names()
            .find(|alias| alias.name.eq_ignore_ascii_case(name))
    }

    /// The table or alias that a set selects from. Any other name stays as it is.
    pub(crate) fn base<'a>(&'a self, name: &'a str) -> &'a str {
        let set = self
            .sets
            .iter()
            .find(|set| set.name.eq_ignore_ascii_case(name));
        set.map_or(name, |set| &set.table)
    }

    /// The table behind a name, which may be an alias or a set.
    pub(crate) fn original<'a>(&'a self, name: &'a str) -> &'a str {
        let base = self.base(name);
        let alias = self
            .aliases
            .iter()
            .find(|alias| alias.name.eq_ignore_ascii_case(base));
        alias.map_or(base, |alias| &alias.table)
    }

    /// Whether a request without a token gets any rows.
    pub(crate) fn admit_visitors(&self) -> bool {
        self.grants.iter().any(|rule| rule.is_public)
    }

    /// Whether the rows of one table grant those of another.
    pub(crate) fn join_tables(&self) -> bool {
        self.grants
            .iter()
            .any(|rule| rule.sources().next().is_some())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RuleFlag {
    pub(crate) label: Label,
    pub(crate) table: String,
    /// Whether it also holds without a token.
    pub(crate) is_public: bool,
    /// Without any, the rule grants all rows.
    pub(crate) comparisons: Vec<Comparison>,
    /// The conditions on columns.
    pub(crate) columns: Vec<Condition>,
    /// The conditions on claims, whose names omit `token.`.
    pub(crate) claims: Vec<Condition>,
    /// The user must have a row of each of these names.
    pub(crate) roles: Vec<String>,
    /// The columns of a key that the rule ignores on purpose, as in `if across tenant`. They test nothing.
    pub(crate) ignored: Vec<String>,
}

impl RuleFlag {
    pub(crate) fn keyword(&self) -> &'static str {
        if self.is_public { "public" } else { "grant" }
    }

    /// The names whose rows the rule reads.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &String> {
        let compared = self
            .comparisons
            .iter()
            .filter_map(|comparison| match &comparison.operand {
                Operand::Column { table, .. } => Some(table),
                Operand::Claim(_) => None,
            });
        compared.chain(&self.roles)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    pub(crate) table: String,
    pub(crate) column: String,
    /// Whether a member of the column's list must equal the operand, instead of the column itself.
    pub(crate) is_list: bool,
    pub(crate) operand: Operand,
}

#[derive(Clone, Debug)]
pub(crate) enum Operand {
    Claim(String),
    Column { table: String, column: String },
}

/// A second name for a table: an alias or a set.
#[derive(Clone, Debug)]
pub(crate) struct Alias {
    pub(crate) label: Label,
    pub(crate) name: String,
    pub(crate) table: String,
}

pub(super) fn rule(text: &str) -> Result<RuleFlag, String> {
    let (head, conditions) =
        split_at_word(text, "if").map_or((text, None), |(head, rest)| (head, Some(rest)));
    let (table, comparisons) = target(head)?;
    let mut rule = RuleFlag {
        label: Label::new("grant", text),
        table,
        is_public: false,
        comparisons,
        columns: Vec::new(),
        claims: Vec::new(),
        roles: Vec::new(),
        ignored: Vec::new(),
    };
    for text in conditions.into_iter().flat_map(split_at_and) {
        if split_at_word(text, "or").is_some() {
            return Err(NO_OR.into());
        } else if text.starts_with("token.") {
            rule.claims.push(on_claim(test(text)?)?);
        } else if text.to_ascii_lowercase().starts_with("across ") {
            let name = text["across ".len()..].trim();
            let own = qualified(name).filter(|(table, _)| table.eq_ignore_ascii_case(&rule.table));
            let name = own.as_ref().map_or(name, |(_, column)| column);
            rule.ignored.push(name.trim_matches('"').to_owned());
        } else if text.contains(['=', '<', '>']) || word_starts(text).next().is_some() {
            rule.columns.push(test(text)?);
        } else {
            rule.roles
                .push(filled(text).ok_or("a condition is missing after `if` or `and`")?);
        }
    }
    Ok(rule)
}

pub(super) fn public(text: &str) -> Result<RuleFlag, String> {
    let rule = rule(text)?;
    let reads_claim = |comparison: &Comparison| matches!(comparison.operand, Operand::Claim(_));
    if rule.comparisons.iter().any(reads_claim) || !rule.claims.is_empty() || !rule.roles.is_empty()
    {
        return Err("a visitor has no claims and no roles: write `grant` in place of `public`, or COLUMN=true for a column".into());
    }
    Ok(RuleFlag {
        label: Label::new("public", text),
        is_public: true,
        ..rule
    })
}

/// Parses the part of a rule before its conditions.
fn target(text: &str) -> Result<(String, Vec<Comparison>), String> {
    if sides(text).is_none() {
        if text.contains(" token.") {
            return Err(
                "compare with `=`, or with `has` for a list: TABLE.COLUMN has token.CLAIM".into(),
            );
        }
        return Ok((filled(text).ok_or(FORMS)?, Vec::new()));
    }
    let mut parts = split_at_and(text);
    // Unless it stands between comparisons, the word belongs to the name of a table or a claim.
    let ends_claim = parts[0].contains("token.");
    let compares = |part: &&str| part.contains('=') || !ends_claim && sides(part).is_some();
    if sides(parts[0]).is_none() || !parts[1..].iter().any(compares) {
        parts = vec![text];
    }
    let comparisons: Vec<_> = parts
        .into_iter()
        .map(comparison)
        .collect::<Result<_, _>>()?;
    if comparisons.len() > 1 && comparisons.iter().any(|comparison| comparison.is_list) {
        return Err("`has` stands alone: put it into the rule of a --set, and compare with that set's primary key. Such a rule cannot check \
                    the tenant of the list's members: if their ids repeat across tenants, make them unique, or replace the list by a table".into());
    }
    Ok((comparisons[0].table.clone(), comparisons))
}

fn sides(text: &str) -> Option<(&str, &str)> {
    text.split_once('=').or_else(|| split_at_word(text, "has"))
}

fn comparison(text: &str) -> Result<Comparison, String> {
    let (left, right) = sides(text).ok_or("a role follows `if`")?;
    let is_list = !text.contains('=');
    if split_at_word(left, "where").is_some() {
        return Err("the conditions of a rule follow `if`".into());
    }
    if left.ends_with(['!', '<', '>']) || right.starts_with('=') {
        return Err(
            "a rule compares only with `=` or `has`, and only a condition with `!=NULL`".into(),
        );
    }
    if right.contains(['=', ',']) {
        return Err(format!(
            "join comparisons with `and`, and put conditions after `if`; {NO_OR}"
        ));
    }
    if left.trim().starts_with("token.") && is_list {
        return Err(
            "the column comes first. `=` matches any member of a claim: TABLE.COLUMN=token.CLAIM"
                .into(),
        );
    }
    let (table, column) =
        qualified(left).ok_or_else(|| format!("{FORMS}. Put conditions after `if`"))?;
    let operand = match right.trim().strip_prefix("token.") {
        Some(path) => Operand::Claim(claim(path)?),
        None => {
            let (table, column) =
                qualified(right).ok_or_else(|| format!("{FORMS}. A constant follows `if`"))?;
            Operand::Column { table, column }
        }
    };
    Ok(Comparison {
        table,
        column,
        is_list,
        operand,
    })
}

pub(super) fn requirement(text: &str) -> Result<Condition, String> {
    // The advice for other conditions, to repeat the line, would refuse everybody.
    let wrong = "write token.CLAIM=VALUE, token.CLAIM=NULL or token.CLAIM!=NULL, and quote a value with spaces. A token \
                 must meet all requirements: to admit several values, write one rule for each, with `if token.CLAIM=VALUE`";
    Ok(Condition {
        label: Label::new("require", text),
        ..on_claim(test(text).map_err(|_| wrong)?)?
    })
}

/// Checks a condition on a claim, and drops its `token.`.
fn on_claim(condition: Condition) -> Result<Condition, String> {
    let path = condition
        .name
        .strip_prefix("token.")
        .ok_or("write token.CLAIM=VALUE, such as token.aal=aal2")?;
    if condition.quote.is_none() && condition.value.starts_with("token.") {
        return Err("a condition compares with a constant, and not with another claim".into());
    }
    Ok(Condition {
        name: claim(path)?,
        ..condition
    })
}

/// Parses a condition. A value without quotes is one word, so that SQL's `;` or `--` cannot become a part of it.
pub(super) fn test(text: &str) -> Result<Condition, String> {
    match columns::condition(text) {
        Ok(condition) if condition.quote.is_some() || condition.is_word() => Ok(condition),
        Ok(condition) => Err(format!(
            "`{}` is more than a word: remove the rest, or put it in straight quotes. A comment starts with #",
            condition.value
        )),
        Err(reason) if text.contains("!=") => Err(reason),
        Err(_) => Err(no_condition(text)),
    }
}

fn no_condition(text: &str) -> String {
    format!(
        "`{}` is no condition: write NAME=VALUE, NAME=NULL or NAME!=NULL. For several values, repeat the line",
        text.trim()
    )
}

fn claim(path: &str) -> Result<String, &'static str> {
    let letters = path.to_ascii_lowercase().replace(['_', '-'], "");
    if USER_CONTROLLED.iter().any(|name| letters.contains(name)) {
        return Err(
            "users can change this claim themselves: use `sub`, or a claim that only you set, such as app_metadata",
        );
    }
    filled(path).ok_or("name a claim after `token.`, such as token.sub")
}

pub(super) fn alias(text: &str) -> Result<Alias, String> {
    second_name("alias", text).ok_or("write NAME=TABLE, such as teammates=members".into())
}

pub(super) fn set(text: &str) -> Result<Alias, String> {
    second_name("set", text).ok_or("write NAME=TABLE, such as me=users".into())
}

fn second_name(flag: &str, text: &str) -> Option<Alias> {
    let (name, table) = text.split_once('=')?;
    Some(Alias {
        label: Label::new(flag, text),
        name: filled(name)?,
        table: filled(table)?,
    })
}

/// Splits `TABLE.COLUMN`. The table may have a schema.
fn qualified(text: &str) -> Option<(String, String)> {
    let (table, column) = text.rsplit_once('.')?;
    filled(table).zip(filled(column))
}

fn filled(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn split_at_and(mut text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    while let Some((first, rest)) = split_at_word(text, "and") {
        parts.push(first.trim());
        text = rest;
    }
    parts.push(text.trim());
    parts
}

/// Splits around the first keyword that follows a space, in any case.
fn split_at_word<'t>(text: &'t str, keyword: &str) -> Option<(&'t str, &'t str)> {
    word_starts(text).find_map(|start| {
        let word = text[start..].split(char::is_whitespace).next()?;
        word.eq_ignore_ascii_case(keyword)
            .then(|| (&text[..start], &text[start + word.len()..]))
    })
}

/// The positions after each space outside quotes. An apostrophe within a word is no quote.
pub(super) fn word_starts(text: &str) -> impl Iterator<Item = usize> {
    let mut quote = None;
    let mut previous = ' ';
    text.char_indices().filter_map(move |(at, character)| {
        if quote == Some(character) {
            quote = None;
        } else if quote.is_none() && matches!(character, '\'' | '"') && !previous.is_alphanumeric()
        {
            quote = Some(character);
        }
        previous = character;
        (quote.is_none() && character.is_whitespace()).then(|| at + character.len_utf8())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_count_only_outside_quotes() {
        let text = r#""a if b".c HAS token.sub If d='x and y' and token.role!=null AND admins and e=O'Neil"#;
        let parsed = rule(text).unwrap();
        assert_eq!(parsed.table, r#""a if b""#);
        assert!(parsed.comparisons[0].is_list);
        let values = Vec::from_iter(parsed.columns.iter().map(|condition| &*condition.value));
        assert_eq!(values, ["x and y", "O'Neil"]);
        assert!(parsed.claims[0].is_negated && parsed.claims[0].name == "role");
        assert_eq!(parsed.roles, ["admins"]);
    }

    #[test]
    fn mistakes_name_their_remedy() {
        for (text, remedy) in [
            ("t if", "missing"),
            ("t if a=1 and", "missing"),
            ("t if a=1 or b=2", "one rule for each"),
            ("t if a!=1", "!=NULL"),
            ("t if a>=1", "NAME=VALUE"),
            ("t if a is null", "NAME=NULL"),
            ("t if token.org=token.sub", "constant"),
            ("t if token.role", "NAME=VALUE"),
            ("t if token.user_metadata.role=admin", "users can change"),
            ("t.a=token.sub and t.b=1", "follows `if`"),
            ("t.a has token.sub and t.b=token.org", "stands alone"),
            ("t.b=u.b and t.a has token.sub", "stands alone"),
            ("t.a=token.sub or t.b=token.sub", "one rule for each"),
            ("t.a==token.sub", "only with `=`"),
            ("t.a in token.ids", "`has`"),
            ("t.a=public", "follows `if`"),
            ("token.ids has t.a", "comes first"),
        ] {
            let error = rule(text).unwrap_err();
            assert!(error.contains(remedy), "{text}: {error}");
        }
    }

    #[test]
    fn no_text_makes_the_parser_panic() {
        let words = [
            "t", ".", "=", "!", " ", "\u{a0}", "'", "\"", "if", "and", "has", "token.", "é",
        ];
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let text =
                String::from_iter((0..rng.usize(..12)).map(|_| words[rng.usize(..words.len())]));
            assert!(
                rule(&text).ok().is_none_or(|rule| !rule.table.is_empty()),
                "{text}"
            );
        }
    }
}
