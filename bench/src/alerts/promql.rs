//! As much of PromQL's syntax as is needed to find the names and times in an expression.
//!
//! What is absent: PromQL's grammar. Prometheus itself rejects invalid expressions.

/// PromQL keywords that could be mistaken for metric names, because a parenthesis does not always
/// follow them.
const KEYWORDS: [&str; 19] = [
    "and",
    "or",
    "unless",
    "bool",
    "offset",
    "group_left",
    "group_right",
    "Inf",
    "NaN",
    "sum",
    "min",
    "max",
    "avg",
    "count",
    "group",
    "stddev",
    "topk",
    "bottomk",
    "quantile",
];

/// Words after which a list of labels follows.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];

/// The names in an expression.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    /// Metrics with their matchers. `a{b=~"c|d"}` counts as two, so that each value must exist.
    pub(super) selectors: Vec<String>,
    /// The labels by which the expression groups or joins.
    pub(super) labels: Vec<String>,
}

/// Splits `text` into words, numbers, single other characters, and whole `"…"`, `{…}` and `[…]`.
pub(super) fn tokens(mut text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | ':' | '.');
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let through = |end: char| text[1..].find(end).map_or(text.len(), |at| at + 2);
        let length = match first {
            '"' => through('"'),
            '{' => through('}'),
            '[' => through(']'),
            _ if is_word(first) => text.find(|c| !is_word(c)).unwrap_or(text.len()),
            _ => first.len_utf8(),
        };
        let (token, rest) = text.split_at(length);
        tokens.push(token);
        text = rest;
    }
    tokens
}

/// Finds the selectors and labels of `expression`.
pub(super) fn names(expression: &str) -> Names {
    let mut tokens = tokens(expression).into_iter().filter(|it| !it.trim().is_empty()).peekable();
    let mut names = Names::default();
    while let Some(token) = tokens.next() {
        let next = tokens.peek().copied().unwrap_or_default();
        if GROUPINGS.contains(&token) && next == "(" {
            let list = tokens.by_ref().skip(1).take_while(|token| *token != ")");
            names.labels.extend(list.filter(|token| *token != ",").map(str::to_owned));
        } else if token.starts_with('{') {
            names.selectors.extend(alternatives(token));
        } else if token.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && next != "("
            && !KEYWORDS.contains(&token)
        {
            let matchers = tokens.next_if(|next| next.starts_with('{')).unwrap_or_default();
            names.selectors.extend(alternatives(&format!("{token}{matchers}")));
        }
    }
    names
}

/// Expands `selector` into one selector for each label value that it names. Negated matchers become
/// positive, because excluded values must exist too.
fn alternatives(selector: &str) -> Vec<String> {
    let selector = selector.replace("!=\"", "=\"").replace("!~\"", "=~\"");
    let Some(bar) = selector.find('|') else { return vec![selector] };
    let start = selector[..bar].rfind('"').map_or(0, |quote| quote + 1);
    let end = selector[bar..].find('"').map_or(selector.len(), |quote| bar + quote);
    let with = |value| alternatives(&format!("{}{value}{}", &selector[..start], &selector[end..]));
    selector[start..end].split('|').flat_map(with).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_and_labels_are_told_from_functions_and_keywords() {
        let found = names(
            r#"sum by (a, le) (rate(b_total{c=~"d|e",f!="g"}[5m])) > 1e3 or on (h) time() - i < +Inf"#,
        );
        assert_eq!(found.selectors, [r#"b_total{c=~"d",f="g"}"#, r#"b_total{c=~"e",f="g"}"#, "i"]);
        assert_eq!(found.labels, ["a", "le", "h"]);
    }

    #[test]
    fn tokens_add_up_to_any_text() {
        for text in ["", "a{b=\"", "[", "\"", "é + 1.5\n", "a{b=\"c\"}[5m]"] {
            assert_eq!(tokens(text).concat(), text);
        }
    }
}
