//! Recursive descent parser for filter expressions. `not` binds tighter than `and`, which binds tighter than `or`.
//!
//! Selectors are not validated here.

use super::lexer::{FilterToken, SpannedToken, syntax};
use super::patterns::PatternBudget;
use super::{
    FILTER_DEPTH_MAX, FilterExpression, FilterLiteral, FilterMatch, FilterOperator,
    RecordFilterError,
};

struct FilterParser {
    tokens: Vec<SpannedToken>,
    at: usize,
    depth: usize,
    patterns: PatternBudget,
}

pub(super) fn parse(
    tokens: Vec<SpannedToken>,
    patterns: PatternBudget,
) -> Result<FilterExpression, RecordFilterError> {
    let mut parser = FilterParser {
        patterns,
        tokens,
        at: 0,
        depth: 0,
    };
    let expression = parser.or()?;
    match parser.peek() {
        FilterToken::End => Ok(expression),
        _ => Err(parser.unexpected_token("\"and\", \"or\" or the end")),
    }
}

impl FilterParser {
    fn peek(&self) -> &FilterToken {
        self.tokens
            .get(self.at)
            .map_or(&FilterToken::End, |spanned| &spanned.token)
    }

    fn offset(&self) -> usize {
        self.tokens.get(self.at).map_or(0, |spanned| spanned.offset)
    }

    fn next(&mut self) -> FilterToken {
        let token = self.peek().clone();
        self.at += 1;
        token
    }

    fn word(&mut self, word: &str) -> bool {
        let found = matches!(self.peek(), FilterToken::Word(text) if text == word);
        self.at += usize::from(found);
        found
    }

    fn sign(&mut self, sign: &str) -> bool {
        let found = matches!(self.peek(), FilterToken::Sign(text) if *text == sign);
        self.at += usize::from(found);
        found
    }

    fn unexpected_token(&self, expected: &'static str) -> RecordFilterError {
        let found = match self.peek() {
            FilterToken::Word(text) | FilterToken::Text(text) => format!("\"{text}\""),
            FilterToken::Sign(sign) => format!("\"{sign}\""),
            FilterToken::End => "the end".to_owned(),
        };
        syntax(self.offset(), expected, found)
    }

    fn or(&mut self) -> Result<FilterExpression, RecordFilterError> {
        let mut parts = vec![self.and()?];
        while self.word("or") {
            parts.push(self.and()?);
        }
        Ok(if parts.len() == 1 {
            parts.remove(0)
        } else {
            FilterExpression::Or(parts)
        })
    }

    fn and(&mut self) -> Result<FilterExpression, RecordFilterError> {
        let mut parts = vec![self.not()?];
        while self.word("and") {
            parts.push(self.not()?);
        }
        Ok(if parts.len() == 1 {
            parts.remove(0)
        } else {
            FilterExpression::And(parts)
        })
    }

    fn not(&mut self) -> Result<FilterExpression, RecordFilterError> {
        if !self.word("not") {
            return self.primary();
        }
        self.parse_nested(|parser| Ok(FilterExpression::Not(Box::new(parser.not()?))))
    }

    fn primary(&mut self) -> Result<FilterExpression, RecordFilterError> {
        if !self.sign("(") {
            return self.matching().map(FilterExpression::Match);
        }
        self.parse_nested(|parser| {
            let inner = parser.or()?;
            if parser.sign(")") {
                Ok(inner)
            } else {
                Err(parser.unexpected_token("\")\""))
            }
        })
    }

    fn parse_nested(
        &mut self,
        inner: impl FnOnce(&mut Self) -> Result<FilterExpression, RecordFilterError>,
    ) -> Result<FilterExpression, RecordFilterError> {
        if self.depth == FILTER_DEPTH_MAX {
            let offset = self.offset();
            return Err(RecordFilterError::TooDeep {
                column: offset + 1,
                offset,
            });
        }
        self.depth += 1;
        let expression = inner(self)?;
        self.depth -= 1;
        Ok(expression)
    }

    fn matching(&mut self) -> Result<FilterMatch, RecordFilterError> {
        let start = self.at;
        let value = self.value()?;
        let negated = self.word("not");
        if self.word("in") {
            let selector = self.selector()?;
            return Ok(FilterMatch {
                selector,
                operator: FilterOperator::In(value),
                negated,
            });
        }
        self.at = start;
        let selector = self.selector()?;
        let (operator, negated) = self.operator()?;
        Ok(FilterMatch {
            selector,
            operator,
            negated,
        })
    }

    fn operator(&mut self) -> Result<(FilterOperator, bool), RecordFilterError> {
        if self.sign("==") {
            return Ok((FilterOperator::Equal(literal(self.value()?)), false));
        }
        if self.sign("!=") {
            return Ok((FilterOperator::Equal(literal(self.value()?)), true));
        }
        if self.word("is") {
            let negated = self.word("not");
            return if self.word("empty") {
                Ok((FilterOperator::Empty, negated))
            } else {
                Err(self.unexpected_token("\"empty\""))
            };
        }
        let negated = self.word("not");
        if self.word("contains") {
            return Ok((FilterOperator::In(self.value()?), negated));
        }
        if self.word("matches") {
            let pattern = self.value()?;
            let regex = self.patterns.compile(&pattern)?;
            return Ok((FilterOperator::Matches(regex), negated));
        }
        Err(self.unexpected_token("one of ==, !=, in, contains, matches, is"))
    }

    /// Parses a value, which is either a quoted string or words joined by dots (`v1.2`, `10.0.0.7`).
    fn value(&mut self) -> Result<String, RecordFilterError> {
        let mut value = match self.peek() {
            FilterToken::Word(_) | FilterToken::Text(_) => self.take_text(),
            _ => return Err(self.unexpected_token("a name or a value")),
        };
        while self.sign(".") {
            match self.peek() {
                FilterToken::Word(_) => {
                    value.push('.');
                    value.push_str(&self.take_text());
                }
                _ => return Err(self.unexpected_token("a name")),
            }
        }
        // Do not consume brackets here. They only occur in selectors, and the caller then reparses the same tokens as a
        // selector.
        Ok(value)
    }

    fn take_text(&mut self) -> String {
        match self.next() {
            FilterToken::Word(text) | FilterToken::Text(text) => text,
            FilterToken::Sign(sign) => sign.to_owned(),
            FilterToken::End => String::new(),
        }
    }

    fn selector(&mut self) -> Result<Vec<String>, RecordFilterError> {
        let mut parts = match self.peek() {
            FilterToken::Text(text) if text.starts_with('/') => {
                let parts = pointer(text);
                self.at += 1;
                return Ok(parts);
            }
            FilterToken::Word(_) => vec![self.take_text()],
            _ => return Err(self.unexpected_token("a selector")),
        };
        loop {
            if self.sign(".") {
                match self.peek() {
                    FilterToken::Word(_) => parts.push(self.take_text()),
                    _ => return Err(self.unexpected_token("a name")),
                }
            } else if self.sign("[") {
                match self.peek() {
                    FilterToken::Text(_) => parts.push(self.take_text()),
                    _ => return Err(self.unexpected_token("a quoted name")),
                }
                if !self.sign("]") {
                    return Err(self.unexpected_token("\"]\""));
                }
            } else {
                return Ok(parts);
            }
        }
    }
}

fn pointer(text: &str) -> Vec<String> {
    text[1..]
        .split('/')
        .map(|part| part.replace("~1", "/").replace("~0", "~"))
        .collect()
}

fn literal(text: String) -> FilterLiteral {
    let number = text.parse().ok();
    let boolean = match text.as_str() {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    };
    FilterLiteral {
        text,
        number,
        boolean,
    }
}
