//! Lexer for filter expressions. Splits the input into tokens and records their positions.

use super::RecordFilterError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FilterToken {
    /// A keyword, name or number without quotes.
    Word(String),
    /// Text in double quotes or backticks.
    Text(String),
    /// One of `( ) [ ] . == !=`.
    Sign(&'static str),
    End,
}

#[derive(Clone, Debug)]
pub(super) struct SpannedToken {
    pub(super) token: FilterToken,
    pub(super) offset: usize,
}

pub(super) fn syntax(
    offset: usize,
    expected: &'static str,
    found: impl Into<String>,
) -> RecordFilterError {
    RecordFilterError::Syntax {
        column: offset + 1,
        offset,
        expected,
        found: found.into(),
    }
}

const SIGNS: [&str; 7] = ["==", "!=", "(", ")", "[", "]", "."];

pub(super) fn tokens(text: &str) -> Result<Vec<SpannedToken>, RecordFilterError> {
    let mut tokens = Vec::new();
    let mut offset = 0;
    while let Some(first) = text[offset..].chars().next() {
        let rest = &text[offset..];
        if first.is_whitespace() {
            offset += first.len_utf8();
            continue;
        }
        let (token, length) =
            if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
                (FilterToken::Sign(sign), sign.len())
            } else if first == '"' || first == '`' {
                quoted(rest, first, offset)?
            } else {
                let length = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
                if length == 0 {
                    return Err(syntax(
                        offset,
                        "a name, a value or an operator",
                        format!("{first:?}"),
                    ));
                }
                (FilterToken::Word(rest[..length].to_owned()), length)
            };
        tokens.push(SpannedToken { token, offset });
        offset += length;
    }
    tokens.push(SpannedToken {
        token: FilterToken::End,
        offset,
    });
    Ok(tokens)
}

// This is more permissive than Consul: an unquoted value may contain dashes, slashes and colons.
fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '/' | ':' | '+')
}

fn quoted(
    rest: &str,
    quote: char,
    offset: usize,
) -> Result<(FilterToken, usize), RecordFilterError> {
    let mut text = String::new();
    let mut chars = rest.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        match c {
            c if c == quote => return Ok((FilterToken::Text(text), at + 1)),
            '\\' if quote == '"' => match chars.next() {
                Some((_, 'n')) => text.push('\n'),
                Some((_, 't')) => text.push('\t'),
                Some((_, c @ ('"' | '\\'))) => text.push(c),
                // Other escapes are kept as written, so that patterns such as "\d" work.
                Some((_, c)) => text.extend(['\\', c]),
                None => break,
            },
            c => text.push(c),
        }
    }
    Err(syntax(offset, "a closing quote", "the end"))
}
