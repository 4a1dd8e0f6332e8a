//! Values and names of claims that contain syntax. They stay text, and so match nothing.

use super::columns::Condition;
use super::keys::Keys;
use super::label::Label;
use super::rules::Operand;

impl Keys {
    pub(crate) fn syntax_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for flag in &self.conditions {
            warnings.extend(value_warning(
                flag,
                &flag.label,
                "repeat --where for each value or column",
            ));
        }
        for flag in &self.rules.requirements {
            let remedy =
                "repeat --require for each claim, or write one rule with `if` for each alternative";
            warnings.extend(value_warning(flag, &flag.label, remedy));
            warnings.extend(claim_warning(&flag.name, &flag.label));
        }
        for rule in &self.rules.grants {
            for flag in rule.columns.iter().chain(&rule.claims) {
                warnings.extend(value_warning(
                    flag,
                    &rule.label,
                    "write one rule for each value",
                ));
            }
            for flag in &rule.claims {
                warnings.extend(claim_warning(&flag.name, &rule.label));
            }
            for comparison in &rule.comparisons {
                if let Operand::Claim(path) = &comparison.operand {
                    warnings.extend(claim_warning(path, &rule.label));
                }
            }
        }
        warnings
    }
}

fn value_warning(flag: &Condition, label: &Label, remedy: &str) -> Option<String> {
    let value = &flag.value;
    let quotes = if value.contains('\'') {
        "double"
    } else {
        "single"
    };
    has_syntax(flag).then(|| format!("{label}: `{value}` is one value: {remedy}. If you mean this text, put it in {quotes} quotes"))
}

fn has_syntax(flag: &Condition) -> bool {
    let value = &flag.value;
    if let Some(mark) = flag.quote {
        // One mark is an apostrophe. Two close a value and open the next.
        return value.matches(mark).count() > 1;
    }
    let words = Vec::from_iter(value.split_whitespace().skip(1));
    let has = |keyword| words.iter().any(|word| word.eq_ignore_ascii_case(keyword));
    // Ordinary text has this word too, as in "R and D".
    let joins_tests = has("and")
        && (words.contains(&"AND")
            || ["is", "in", "like", "not", "between"].into_iter().any(has)
            || value.contains(['<', '>']));
    joins_tests
        || has("null")
        || ["or", "#", "|"].into_iter().any(has)
        || value.starts_with(['\'', '"', '‘', '“', '`', '<', '>', '('])
        || value.ends_with(';')
        || [" --", "||", "&&", "('"]
            .iter()
            .any(|syntax| value.contains(syntax))
}

fn claim_warning(path: &str, label: &Label) -> Option<String> {
    let is_syntax =
        |character: char| character.is_whitespace() || "'\";()[]<>|&".contains(character);
    (path.contains(is_syntax) || path.contains("::")).then(|| {
        format!(
            "{label}: `{path}` is the name of one claim: remove the rest. Conditions follow `if`, each alternative is \
             a rule of its own, and `has` takes no `and`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::columns::condition;

    #[test]
    fn tells_syntax_from_text() {
        for text in [
            "v='a' OR v='b'",
            "v='a','b'",
            "v='O''Neil'",
            "v=a or b",
            "v=a and n>3",
            "v=a;",
            "v='a' -- b",
            "v=>3",
            "v=NOT NULL",
            "v=is null",
            "v=lower('A')",
        ] {
            assert!(has_syntax(&condition(text).unwrap()), "{text}");
        }
        for text in [
            "v=R and D",
            "v='a or b'",
            "v='O'Neil'",
            "v=OR",
            "v=not started",
            "v=auth0|7",
            r#"v="'a' OR v='b'""#,
        ] {
            assert!(!has_syntax(&condition(text).unwrap()), "{text}");
        }
    }
}
