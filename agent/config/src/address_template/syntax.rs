//! Parses Go's template language: pipelines, variables, `if`, `with` and `range`.

use std::iter::Peekable;
use std::vec::IntoIter;

/// Maximum nesting depth of blocks and of parentheses.
const DEPTH_MAX: usize = 16;

pub(super) enum TemplateNode {
    Text(String),
    Action(TemplatePipeline),
    Block {
        keyword: BlockKeyword,
        pipeline: TemplatePipeline,
        body: Vec<Self>,
        otherwise: Vec<Self>,
    },
}

#[derive(Clone, Copy)]
pub(super) enum BlockKeyword {
    If,
    With,
    Range,
}

#[derive(Default)]
pub(super) struct TemplatePipeline {
    /// Variables that the result is assigned to.
    pub(super) variables: Vec<String>,
    /// True if the variables are declared with `:=` rather than assigned with `=`.
    pub(super) declares: bool,
    pub(super) commands: Vec<Vec<TemplateOperand>>,
}

pub(super) enum TemplateOperand {
    Text(String),
    Number(i64),
    Function(String),
    /// The dot or a variable, optionally followed by fields, such as `.` or `$one.Name`.
    Path(String),
    Nested(TemplatePipeline),
}

#[derive(PartialEq)]
enum TemplateToken {
    /// Text outside of braces.
    Outside(String),
    Quoted(String),
    /// A name, a number or punctuation.
    Word(String),
    /// The closing delimiter `}}`.
    Close,
}

type TemplateTokens = Peekable<IntoIter<TemplateToken>>;

pub(super) fn parse(text: &str) -> Result<Vec<TemplateNode>, String> {
    match nodes(&mut tokens(text)?.into_iter().peekable(), 0)? {
        (nodes, None) => Ok(nodes),
        (_, Some(word)) => Err(format!("{word} has no matching if, with or range")),
    }
}

/// Parses nodes up to the end of the input or the next `else` or `end`. Returns the nodes and the terminating keyword,
/// if any.
fn nodes(
    tokens: &mut TemplateTokens,
    depth: usize,
) -> Result<(Vec<TemplateNode>, Option<&'static str>), String> {
    let mut found = Vec::new();
    while let Some(token) = tokens.peek() {
        if let TemplateToken::Outside(text) = token {
            found.push(TemplateNode::Text(text.clone()));
            tokens.next();
        } else if let Some(word) = ["else", "end"].into_iter().find(|word| take(tokens, word)) {
            return Ok((found, Some(word)));
        } else if let Some(keyword) = keyword(tokens) {
            found.push(block(tokens, keyword, depth + 1)?);
        } else {
            found.push(TemplateNode::Action(pipeline(tokens, 0)?));
            close(tokens)?;
        }
    }
    Ok((found, None))
}

fn keyword(tokens: &mut TemplateTokens) -> Option<BlockKeyword> {
    let all = [
        ("if", BlockKeyword::If),
        ("with", BlockKeyword::With),
        ("range", BlockKeyword::Range),
    ];
    all.into_iter()
        .find(|(word, _)| take(tokens, word))
        .map(|(_, keyword)| keyword)
}

fn block(
    tokens: &mut TemplateTokens,
    first: BlockKeyword,
    depth: usize,
) -> Result<TemplateNode, String> {
    check_depth(depth)?;
    let pipeline = pipeline(tokens, 0)?;
    close(tokens)?;
    let (body, mut end) = nodes(tokens, depth)?;
    let mut otherwise = Vec::new();
    if end == Some("else") {
        // An `else if` block shares the `end` of the enclosing `if`.
        if let Some(next) = keyword(tokens) {
            otherwise.push(block(tokens, next, depth + 1)?);
            return Ok(TemplateNode::Block {
                keyword: first,
                pipeline,
                body,
                otherwise,
            });
        }
        close(tokens)?;
        (otherwise, end) = nodes(tokens, depth)?;
    }
    if end != Some("end") {
        return Err("an if, with or range lacks its {{ end }}".into());
    }
    close(tokens)?;
    Ok(TemplateNode::Block {
        keyword: first,
        pipeline,
        body,
        otherwise,
    })
}

fn pipeline(tokens: &mut TemplateTokens, depth: usize) -> Result<TemplatePipeline, String> {
    check_depth(depth)?;
    let mut found = TemplatePipeline::default();
    let mut command = Vec::new();
    let is_end = |token: &TemplateToken| *token == TemplateToken::Close || is_word(token, ")");
    while let Some(token) = tokens.next_if(|token| !is_end(token)) {
        match token {
            TemplateToken::Quoted(text) => command.push(TemplateOperand::Text(text)),
            TemplateToken::Word(word) => match word.as_str() {
                "|" => found.commands.push(std::mem::take(&mut command)),
                "(" => {
                    command.push(TemplateOperand::Nested(pipeline(tokens, depth + 1)?));
                    if !take(tokens, ")") {
                        return Err("\"(\" is not closed".into());
                    }
                }
                "," | ":=" | "=" => match command.pop() {
                    Some(TemplateOperand::Path(name)) if name.starts_with('$') => {
                        found.variables.push(name);
                        found.declares = word == ":=";
                    }
                    _ => return Err(format!("{word:?} must follow a variable")),
                },
                _ if word.starts_with(['.', '$']) => command.push(TemplateOperand::Path(word)),
                _ => command.push(
                    word.parse()
                        .map_or(TemplateOperand::Function(word), TemplateOperand::Number),
                ),
            },
            TemplateToken::Outside(_) | TemplateToken::Close => break,
        }
    }
    found.commands.push(command);
    Ok(found)
}

fn check_depth(depth: usize) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!(
            "the template is nested more than {DEPTH_MAX} levels deep"
        ));
    }
    Ok(())
}

fn is_word(token: &TemplateToken, wanted: &str) -> bool {
    matches!(token, TemplateToken::Word(word) if word == wanted)
}

fn take(tokens: &mut TemplateTokens, word: &str) -> bool {
    tokens.next_if(|token| is_word(token, word)).is_some()
}

fn close(tokens: &mut TemplateTokens) -> Result<(), String> {
    tokens
        .next_if_eq(&TemplateToken::Close)
        .map(drop)
        .ok_or_else(|| "the template has unexpected text before \"}}\"".into())
}

fn tokens(text: &str) -> Result<Vec<TemplateToken>, String> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let trimmed = after.strip_prefix("- ");
        let before = if trimmed.is_some() {
            before.trim_end()
        } else {
            before
        };
        found.push(TemplateToken::Outside(before.to_owned()));
        rest = trimmed.unwrap_or(after);
        let comment = rest
            .strip_prefix("/*")
            .and_then(|comment| comment.split_once("*/"));
        rest = match comment {
            Some((_, after)) => action_tokens(after, &mut Vec::new())?,
            None => action_tokens(rest, &mut found)?,
        };
    }
    found.push(TemplateToken::Outside(rest.to_owned()));
    Ok(found)
}

/// Tokenizes an action up to its closing braces, and returns the remaining input.
fn action_tokens<'t>(mut rest: &'t str, found: &mut Vec<TemplateToken>) -> Result<&'t str, String> {
    loop {
        rest = rest.trim_start();
        if let Some(after) = rest
            .strip_prefix("}}")
            .or_else(|| rest.strip_prefix("-}}").map(str::trim_start))
        {
            found.push(TemplateToken::Close);
            return Ok(after);
        }
        let mut chars = rest.chars();
        let first = chars.next().ok_or("\"{{\" is not closed with \"}}\"")?;
        if matches!(first, '"' | '`') {
            let mut text = String::new();
            loop {
                match chars.next() {
                    None => return Err(format!("{first}{text} is not closed")),
                    Some('\\') if first == '"' => text.extend(chars.next().map(unescaped)),
                    Some(end) if end == first => break,
                    Some(inner) => text.push(inner),
                }
            }
            found.push(TemplateToken::Quoted(text));
            rest = chars.as_str();
            continue;
        }
        let is_name = |c: char| c.is_alphanumeric() || "$._+-".contains(c);
        let length = match rest.find(|c| !is_name(c)) {
            _ if rest.starts_with(":=") => 2,
            Some(0) => first.len_utf8(),
            length => length.unwrap_or(rest.len()),
        };
        found.push(TemplateToken::Word(rest[..length].to_owned()));
        rest = &rest[length..];
    }
}

const fn unescaped(letter: char) -> char {
    match letter {
        'n' => '\n',
        't' => '\t',
        other => other,
    }
}
