//! The tokens of SQL, for the parts of a schema that SQLite keeps only as text.

/// A word, a quoted name, a literal or one sign. Comments and spaces are not tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token<'a> {
    pub(crate) text: &'a str,
    follows_space: bool,
}

impl Token<'_> {
    /// Whether this is the keyword or the sign, in any case.
    pub(crate) fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    pub(crate) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    pub(crate) fn is_quoted(&self) -> bool {
        self.text.starts_with('"')
    }

    /// The name that a word or a quoted name stands for.
    pub(crate) fn name(&self) -> Option<String> {
        let first = self.text.chars().next()?;
        let inner = || self.text.get(1..self.text.len() - 1);
        match first {
            '"' => Some(inner()?.replace("\"\"", "\"")),
            '`' => Some(inner()?.replace("``", "`")),
            '[' => Some(inner()?.to_owned()),
            '0'..='9' => None,
            _ => is_in_word(first).then(|| self.text.to_owned()),
        }
    }
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii()
}

pub(crate) fn tokenize(mut sql: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut follows_space) = (Vec::new(), false);
    while let Some(first) = sql.chars().next() {
        let until = |start: usize, end: &str| {
            let found = sql[start..].find(end);
            found.map_or(sql.len(), |at| start + at + end.len())
        };
        let (length, is_token) = match first {
            '-' if sql.starts_with("--") => (until(2, "\n"), false),
            '/' if sql.starts_with("/*") => (until(2, "*/"), false),
            '[' => (until(1, "]"), true),
            '\'' | '"' | '`' => {
                let mut end = 0;
                // A doubled quote continues the text.
                while sql[end..].starts_with(first) {
                    end = until(end + 1, &sql[..1]);
                }
                (end, true)
            }
            _ if is_in_word(first) => (sql.find(|c| !is_in_word(c)).unwrap_or(sql.len()), true),
            _ => (1, !first.is_ascii_whitespace()),
        };
        let (text, rest) = sql.split_at(length);
        if is_token {
            tokens.push(Token {
                text,
                follows_space,
            });
        }
        (sql, follows_space) = (rest, !is_token);
    }
    tokens
}

/// The items of the first list in parentheses, and the tokens after it.
pub(crate) fn list<'a, 't>(tokens: &'t [Token<'a>]) -> (Vec<&'t [Token<'a>]>, &'t [Token<'a>]) {
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0);
    for (at, token) in tokens.iter().enumerate() {
        match (token.text, depth) {
            ("(", 0) => (start, depth) = (at + 1, 1),
            ("(", _) => depth += 1,
            (",", 1) => {
                items.push(&tokens[start..at]);
                start = at + 1;
            }
            (")", 1) => {
                items.push(&tokens[start..at]);
                return (items, &tokens[at + 1..]);
            }
            (")", _) => depth -= 1,
            _ => {}
        }
    }
    (items, &[])
}

/// An expression as SQL, without comments and without the names of tables before its columns. `rewrite` may replace
/// any token but the name of a function.
pub(crate) fn print(tokens: &[Token<'_>], rewrite: impl Fn(Token<'_>) -> Option<String>) -> String {
    let mut sql = String::new();
    let mut rest = tokens;
    while let [token, after @ ..] = rest {
        if token.follows_space && !sql.is_empty() {
            sql.push(' ');
        }
        rest = after;
        match after {
            [dot, next, ..] if dot.is(".") && token.name().and(next.name()).is_some() => {
                rest = &after[1..];
            }
            [next, ..] if next.is("(") => sql += token.text,
            _ => sql += rewrite(*token).as_deref().unwrap_or(token.text),
        }
    }
    sql
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_terms_of_an_index() {
        let sql = "CREATE INDEX \"i(\" /* ( */ ON t (f(a, ')''') -- it's, )\n + 1.5, \"b,\"/**/DESC,[c]) \
                   WHERE main.t.d <> x'00' -- end";
        let tokens = tokenize(sql);
        let (terms, rest) = list(&tokens);
        let print = |tokens| print(tokens, |_| None);
        let terms: Vec<String> = terms.into_iter().map(print).collect();
        assert_eq!(terms, ["f(a, ')''') + 1.5", "\"b,\" DESC", "[c]"]);
        assert_eq!(print(rest), "WHERE d <> x'00'");
    }

    #[test]
    fn unquotes_names() {
        let tokens = tokenize("ä_1 \"a\"\"b\" `c` [d e] 'f' 1 +");
        let names: Vec<String> = tokens.iter().filter_map(Token::name).collect();
        assert_eq!(names, ["ä_1", "a\"b", "c", "d e"]);
    }
}
