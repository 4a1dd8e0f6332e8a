//! The values of `--key`, `--columns` and `--where`.

use super::label::Label;

const NO_ORDER: &str =
    "there is no `<`, `>` or `<>`: repeat --where COLUMN=VALUE for each value that passes";

/// A table, and some of its columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyColumns {
    pub(crate) label: Label,
    pub(crate) table: String,
    pub(crate) columns: Vec<String>,
}

/// A value that a column must have. The name may start with a table and a dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) label: Label,
    pub(crate) name: String,
    pub(crate) value: String,
    /// Whether the value is NULL without quotes. In a column of `--key` without `--grant`, that is text.
    pub(crate) is_null: bool,
    /// Set for `!=NULL`.
    pub(crate) is_negated: bool,
    /// The mark around the value, if it has one.
    pub(crate) quote: Option<char>,
}

impl Condition {
    /// Spells a condition on a column as after `if`, without its table.
    pub(crate) fn on_column(&self) -> String {
        self.spell(self.name.rsplit('.').next().unwrap_or_default())
    }

    pub(crate) fn on_claim(&self) -> String {
        self.spell(&format!("token.{}", self.name))
    }

    fn spell(&self, name: &str) -> String {
        let operator = if self.is_negated { "!=" } else { "=" };
        // Only the flag `--where` takes several words without quotes.
        let quote = String::from_iter(self.quote.or((!self.is_word()).then_some('"')));
        format!("{name}{operator}{quote}{}{quote}", self.value)
    }

    pub(super) fn is_word(&self) -> bool {
        let is_plain = |letter: char| letter.is_alphanumeric() || "_-.:/@+#%'".contains(letter);
        self.value.chars().all(is_plain)
    }
}

pub(super) fn key(text: &str) -> Result<KeyColumns, String> {
    let Some((table, columns)) = text.split_once('=') else {
        let guess = text.trim_end_matches(')').rsplit_once(['.', ':', '(']);
        return Err(match guess {
            _ if text.contains('/') => "it takes TABLE=COLUMNS: select keys with --prefix".into(),
            Some((table, columns)) => format!("write --key {table}={columns}"),
            None => "write TABLE=COLUMNS, such as todos=user_id".into(),
        });
    };
    if columns.contains('=') {
        return Err("repeat --key for each table, and select values with --where".into());
    }
    // A table with several rules may have no column before its primary key.
    let columns = Some(columns).filter(|columns| !columns.trim().is_empty());
    let columns = Vec::from_iter(
        columns
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(|name| name.trim().trim_matches('"').to_owned()),
    );
    let table = table.trim().to_owned();
    if table.is_empty() || columns.iter().any(String::is_empty) {
        return Err("write TABLE=COLUMNS, such as todos=user_id or todos=team,user_id".into());
    }
    let label = Label::new("key", text);
    Ok(KeyColumns {
        label,
        table,
        columns,
    })
}

pub(super) fn shown(text: &str) -> Result<KeyColumns, &'static str> {
    let wrong = "write TABLE=COLUMNS, such as users=id,name, and repeat --columns for each table";
    let label = Label::new("columns", text);
    let list = key(text).ok().filter(|list| !list.columns.is_empty());
    Ok(KeyColumns {
        label,
        ..list.ok_or(wrong)?
    })
}

/// Like [`shown`], but the table may be left out, and is then empty.
pub(super) fn shown_or_bare(text: &str) -> Result<KeyColumns, &'static str> {
    if text.contains('=') {
        return shown(text);
    }
    Ok(KeyColumns {
        label: Label::new("columns", text),
        table: String::new(),
        ..shown(&format!("_={text}"))?
    })
}

pub(super) fn condition(text: &str) -> Result<Condition, String> {
    let wrong = "write COLUMN=VALUE, such as user_id=7, and repeat --where for each value";
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| sql_advice(text).unwrap_or(wrong))?;
    let (name, value) = (name.trim(), value.trim());
    if name.ends_with(['<', '>']) {
        return Err(NO_ORDER.into());
    }
    let is_null = value.eq_ignore_ascii_case("null");
    let is_negated = name.ends_with('!');
    if is_negated && !is_null {
        return Err("the only `!=` is `!=NULL`, because a new or renamed value would pass any other: list the values that pass".into());
    }
    let quoted = |mark| value.strip_prefix(mark)?.strip_suffix(mark);
    let quoted = quoted('\'').or_else(|| quoted('"'));
    let quote = quoted.and(value.chars().next());
    let value = match quoted {
        Some(text) => text,
        None if value.is_empty() || value.contains(['=', ',']) => {
            let wrong = sql_advice(text).unwrap_or(wrong);
            return Err(format!("{wrong}. Quote other text: \"name='a,b'\""));
        }
        None => value,
    };
    Ok(Condition {
        label: Label::new("where", text),
        name: name.trim_end_matches('!').trim_end().to_owned(),
        value: value.to_owned(),
        is_null,
        is_negated,
        quote,
    })
}

/// Translates a condition that was written in SQL.
fn sql_advice(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase().replace('(', " ");
    let has = |keyword| text.split_whitespace().skip(1).any(|word| word == keyword);
    Some(if has("and") {
        "there is no AND: repeat --where for each column, and a row must match them all"
    } else if has("or") || has("in") {
        "there is no OR or IN: repeat --where for each value of one column"
    } else if has("is") {
        "there is no IS: write COLUMN=NULL, 'COLUMN!=NULL' or COLUMN=VALUE"
    } else if has("like") || has("ilike") {
        "there is no LIKE: write COLUMN=VALUE with a whole value, or select keys with --prefix"
    } else if text.contains(['<', '>']) {
        NO_ORDER
    } else if text.contains("==") {
        "compare with a single `=`"
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_work_or_name_their_spelling() {
        let parsed = key(" todos = team, user_id").unwrap();
        assert_eq!(parsed.table, "todos");
        assert_eq!(parsed.columns, ["team", "user_id"]);
        for (text, remedy) in [
            ("todos.user_id", "--key todos=user_id"),
            ("todos:user_id", "--key todos=user_id"),
            ("todos(user_id)", "--key todos=user_id"),
            ("user_id", "TABLE=COLUMNS"),
            ("todos=a,", "TABLE=COLUMNS"),
            ("settings/port", "--prefix"),
            ("a=x,b=y", "repeat --key"),
        ] {
            assert!(key(text).unwrap_err().contains(remedy), "{text}");
        }
    }

    #[test]
    fn conditions_have_one_value() {
        assert_eq!(condition("name = 'a,b'").unwrap().value, "a,b");
        for text in ["id", "id=", "id==7", "id=7,8", "id=7 and team=1"] {
            assert!(condition(text).is_err(), "{text}");
        }
    }
}
