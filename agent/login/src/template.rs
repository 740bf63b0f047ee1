//! Expands string templates such as `team-${value.team}`.
//!
//! The caller supplies the variables.

/// Callback that returns the value of a variable, or `None` if the variable does not exist.
pub(crate) type VariableLookup<'f> = &'f dyn Fn(&str) -> Option<String>;

/// Replaces each `${variable}` with its value.
///
/// Fails if the template is malformed or refers to an unknown variable.
pub(crate) fn render(template: &str, variable: VariableLookup<'_>) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("${") {
        let Some((name, after)) = after.split_once('}') else {
            return Err(format!("{template:?} has \"${{\" without \"}}\""));
        };
        let name = name.trim();
        let value = variable(name).ok_or_else(|| format!("unknown variable accessed: {name}"))?;
        text.push_str(before);
        text.push_str(&value);
        rest = after;
    }
    text.push_str(rest);
    Ok(text)
}
