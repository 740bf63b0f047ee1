//! Evaluates address templates such as `{{ GetPrivateIP }}`, which `bind_addr` and similar settings accept.
//!
//! The language is Go's template syntax, with Go's built-in functions and the go-sockaddr functions. This module
//! performs no I/O. The caller passes in the list of interfaces.
//!
//! See the documentation of hashicorp/go-sockaddr ("template") and of Go's `text/template`.

mod attributes;
mod functions;
mod networks;
mod syntax;
#[cfg(test)]
mod tests;

pub use networks::parse_network;
use syntax::{BlockKeyword, TemplateNode, TemplateOperand, TemplatePipeline};

pub use weft_base::platform::InterfaceAddress;

/// Maximum length of a template string.
const TEMPLATE_SIZE_MAX_BYTES: usize = 4_096;
/// Maximum number of evaluated nodes. Bounds the cost of nested loops.
const STEPS_MAX: usize = 10_000;
/// Maximum length of the output and of any intermediate string.
const TEXT_MAX_BYTES: usize = 65_536;

/// Replaces every `{{ … }}` in `text` with its result. Text outside the braces is preserved.
///
/// # Errors
///
/// Returns a message that identifies the invalid part of the template.
pub fn expand(text: &str, interfaces: &[InterfaceAddress]) -> Result<String, String> {
    if text.len() > TEMPLATE_SIZE_MAX_BYTES {
        return Err(format!(
            "an address template has at most {TEMPLATE_SIZE_MAX_BYTES} bytes"
        ));
    }
    let all = TemplateValue::List(interfaces.to_vec());
    let mut run = TemplateRun {
        interfaces,
        variables: vec![("$".to_owned(), all.clone())],
        output: String::new(),
        steps: 0,
    };
    run.nodes(&syntax::parse(text)?, &all)?;
    Ok(run.output.trim().to_owned())
}

#[derive(Clone, Debug, PartialEq)]
enum TemplateValue {
    List(Vec<InterfaceAddress>),
    Interface(InterfaceAddress),
    Text(String),
    Number(i64),
    Flag(bool),
}

impl TemplateValue {
    fn is_true(&self) -> bool {
        match self {
            Self::List(list) => !list.is_empty(),
            Self::Interface(_) => true,
            Self::Text(text) => !text.is_empty(),
            Self::Number(number) => *number != 0,
            Self::Flag(flag) => *flag,
        }
    }

    fn text(&self) -> Result<String, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Number(number) => Ok(number.to_string()),
            Self::Flag(flag) => Ok(flag.to_string()),
            Self::List(_) | Self::Interface(_) => {
                Err("the template ends in a list of interfaces; add: | attr \"address\"".into())
            }
        }
    }

    fn field(self, name: &str) -> Result<Self, String> {
        match (self, name) {
            (one @ Self::Interface(_), "Interface") => Ok(one),
            (Self::Interface(one), "Name") => Ok(Self::Text(one.name)),
            (Self::Interface(one), "SockAddr") => attributes::of(&one, "string").map(Self::Text),
            _ => Err(format!(".{name} is not a field here; use attr")),
        }
    }
}

struct TemplateRun<'a> {
    interfaces: &'a [InterfaceAddress],
    /// Stack of variables in scope, with the innermost last.
    variables: Vec<(String, TemplateValue)>,
    output: String,
    steps: usize,
}

impl TemplateRun<'_> {
    fn nodes(&mut self, nodes: &[TemplateNode], dot: &TemplateValue) -> Result<(), String> {
        for node in nodes {
            self.steps += 1;
            if self.steps > STEPS_MAX || self.output.len() > TEXT_MAX_BYTES {
                return Err("the template exceeds the limit on evaluation steps".into());
            }
            match node {
                TemplateNode::Text(text) => self.output.push_str(text),
                TemplateNode::Action(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    if pipeline.variables.is_empty() {
                        self.output.push_str(&value.text()?);
                    }
                    self.assign(pipeline, &[value]);
                }
                TemplateNode::Block {
                    keyword,
                    pipeline,
                    body,
                    otherwise,
                } => {
                    let outer = self.variables.len();
                    let value = self.pipeline(pipeline, dot)?;
                    self.assign(pipeline, std::slice::from_ref(&value));
                    match (keyword, &value) {
                        _ if !value.is_true() => self.nodes(otherwise, dot)?,
                        (BlockKeyword::If, _) => self.nodes(body, dot)?,
                        (BlockKeyword::With, _) => self.nodes(body, &value)?,
                        (BlockKeyword::Range, TemplateValue::List(list)) => {
                            for (index, one) in (0..).zip(list) {
                                let both = [
                                    TemplateValue::Number(index),
                                    TemplateValue::Interface(one.clone()),
                                ];
                                self.variables.truncate(outer);
                                self.assign(pipeline, &both);
                                self.nodes(body, &both[1])?;
                            }
                        }
                        (BlockKeyword::Range, _) => {
                            return Err("range requires a list of interfaces".into());
                        }
                    }
                    self.variables.truncate(outer);
                }
            }
        }
        Ok(())
    }

    /// Assigns `values` to the pipeline's variables, pairing them from the end so that the last variable receives the
    /// last value.
    fn assign(&mut self, pipeline: &TemplatePipeline, values: &[TemplateValue]) {
        for (name, value) in pipeline.variables.iter().rev().zip(values.iter().rev()) {
            match self.variables.iter_mut().rfind(|(known, _)| known == name) {
                Some((_, known)) if !pipeline.declares => *known = value.clone(),
                _ => self.variables.push((name.clone(), value.clone())),
            }
        }
    }

    fn pipeline(
        &self,
        pipeline: &TemplatePipeline,
        dot: &TemplateValue,
    ) -> Result<TemplateValue, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(match command.split_first() {
                Some((TemplateOperand::Function(name), arguments)) => {
                    let arguments = arguments.iter().map(|one| self.operand(one, dot));
                    self.call(
                        name,
                        &arguments
                            .chain(piped.map(Ok))
                            .collect::<Result<Vec<_>, _>>()?,
                    )?
                }
                Some((only, [])) => self.operand(only, dot)?,
                Some(_) => return Err("only a function can have arguments".into()),
                None => return Err("the template is empty".into()),
            });
        }
        piped.ok_or_else(|| "the template is empty".into())
    }

    fn operand(
        &self,
        operand: &TemplateOperand,
        dot: &TemplateValue,
    ) -> Result<TemplateValue, String> {
        match operand {
            TemplateOperand::Text(text) => Ok(TemplateValue::Text(text.clone())),
            TemplateOperand::Number(number) => Ok(TemplateValue::Number(*number)),
            TemplateOperand::Function(name) => self.call(name, &[]),
            TemplateOperand::Nested(pipeline) => self.pipeline(pipeline, dot),
            TemplateOperand::Path(path) => {
                let mut parts = path.split('.');
                let start = match parts.next().unwrap_or_default() {
                    "" => dot,
                    name => {
                        let known = self.variables.iter().rfind(|(known, _)| known == name);
                        &known.ok_or_else(|| format!("{name} is not defined"))?.1
                    }
                };
                parts
                    .filter(|name| !name.is_empty())
                    .try_fold(start.clone(), TemplateValue::field)
            }
        }
    }

    fn call(&self, name: &str, arguments: &[TemplateValue]) -> Result<TemplateValue, String> {
        use TemplateValue::{Flag, List, Number, Text};
        let length = |length: usize| Number(i64::try_from(length).unwrap_or(i64::MAX));
        let value = match (name, arguments) {
            ("true" | "false", []) => Flag(name == "true"),
            ("len", [List(list)]) => length(list.len()),
            ("len", [Text(text)]) => length(text.len()),
            ("index", [List(list), Number(at)]) => {
                let one = usize::try_from(*at).ok().and_then(|at| list.get(at));
                TemplateValue::Interface(
                    one.ok_or_else(|| format!("the list has no item {at}"))?
                        .clone(),
                )
            }
            ("not", [value]) => Flag(!value.is_true()),
            ("and" | "or", [.., last]) => {
                let mut values = arguments.iter();
                values
                    .find(|value| value.is_true() == (name == "or"))
                    .unwrap_or(last)
                    .clone()
            }
            ("eq", [first, others @ ..]) => Flag(others.contains(first)),
            ("ne", [a, b]) => Flag(a != b),
            ("lt", [Number(a), Number(b)]) => Flag(a < b),
            ("le", [Number(a), Number(b)]) => Flag(a <= b),
            ("gt", [Number(a), Number(b)]) => Flag(a > b),
            ("ge", [Number(a), Number(b)]) => Flag(a >= b),
            ("print", _) => Text(
                arguments
                    .iter()
                    .map(TemplateValue::text)
                    .collect::<Result<_, _>>()?,
            ),
            ("printf", [Text(format), values @ ..]) => Text(formatted(format, values)?),
            _ => functions::call(name, arguments, self.interfaces)?,
        };
        match value {
            Text(text) if text.len() > TEXT_MAX_BYTES => {
                Err("the template's result is too long".into())
            }
            value => Ok(value),
        }
    }
}

fn formatted(format: &str, values: &[TemplateValue]) -> Result<String, String> {
    let mut text = String::new();
    let mut values = values.iter();
    let mut chars = format.chars();
    while let Some(next) = chars.next() {
        match (next == '%').then(|| chars.next()) {
            None | Some(Some('%')) => text.push(next),
            Some(Some('s' | 'v' | 'd')) => {
                text.push_str(&values.next().ok_or("printf has too few values")?.text()?)
            }
            Some(_) => return Err("printf supports only %s, %v and %d".into()),
        }
    }
    Ok(text)
}
