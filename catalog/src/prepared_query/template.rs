//! Prepared query templates.
//!
//! Implements `${...}` interpolation and escaping, and caches compiled regular expressions. Looking up the template for
//! a name is done in [`crate::read`].
//!
//! See the Consul HTTP API, "Prepared queries", section "Template".

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use regex::Regex;
use weft_proto::service_name::ServiceName;
use weft_proto::v1::{PreparedQuery, QueryTemplate};

use super::merge::ALL_SOURCES;
use super::{PreparedQueryError, QUERY_BYTES_MAX, error, is_template};

/// Maximum size of a compiled regular expression in bytes.
const REGEXP_BYTES_MAX: usize = 1 << 20;
/// Maximum number of cached regular expressions. Each takes up to 2 MiB, including its memory for matching.
const CACHED_REGEXES_MAX: usize = 64;
/// Maximum memory that a regular expression may use while matching, in addition to its own size.
const MATCHING_BYTES_MAX: usize = 1 << 20;

/// The only supported type of template.
const NAME_PREFIX_MATCH: &str = "name_prefix_match";

/// LRU cache of compiled template regular expressions. Compiling is about a thousand times slower than matching.
/// Entries are keyed by pattern, so they never become stale.
#[derive(Debug, Default)]
pub struct TemplateRegexCache(Mutex<TemplateRegexes>);

#[derive(Debug, Default)]
struct TemplateRegexes {
    by_text: HashMap<String, (u64, Regex)>,
    /// Lookup counter, used as a logical clock for LRU eviction.
    uses: u64,
    compiled: u64,
}

impl TemplateRegexCache {
    /// Returns the total number of expressions compiled.
    #[must_use]
    pub fn compiled(&self) -> u64 {
        self.lock().compiled
    }

    fn get(&self, text: &str) -> Result<Regex, String> {
        if let Some(regexp) = self.lock().find(text) {
            return Ok(regexp);
        }
        // Compile without the lock: a large expression takes milliseconds, which would block other queries.
        let regexp = compile(text)?;
        self.lock().insert_compiled(text, regexp.clone());
        Ok(regexp)
    }

    fn lock(&self) -> MutexGuard<'_, TemplateRegexes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TemplateRegexes {
    fn find(&mut self, text: &str) -> Option<Regex> {
        self.uses += 1;
        let (used, regexp) = self.by_text.get_mut(text)?;
        *used = self.uses;
        Some(regexp.clone())
    }

    fn insert_compiled(&mut self, text: &str, regexp: Regex) {
        self.compiled += 1;
        if self.by_text.len() >= CACHED_REGEXES_MAX {
            let least_recent = self.by_text.iter().min_by_key(|(_, (used, _))| *used);
            if let Some(least_recent) = least_recent.map(|(text, _)| text.clone()) {
                self.by_text.remove(&least_recent);
            }
        }
        self.by_text.insert(text.to_owned(), (self.uses, regexp));
    }
}

fn compile(text: &str) -> Result<Regex, String> {
    let built = crate::re2::builder(text)
        .size_limit(REGEXP_BYTES_MAX)
        .dfa_size_limit(MATCHING_BYTES_MAX)
        .build();
    built.map_err(|error| error.to_string())
}

fn failed(why: &str) -> PreparedQueryError {
    error(
        "query.template",
        format!("failed compiling template: {why}"),
    )
}

/// Validates the query's template, if there is one.
///
/// Returns a [`PreparedQueryError`] that identifies the invalid field.
pub(super) fn check(query: &PreparedQuery) -> Result<(), PreparedQueryError> {
    let Some(template) = template_of(query)? else {
        return Ok(());
    };
    if !template.regexp.is_empty() {
        compile(&template.regexp).map_err(|why| failed(&format!("Bad Regexp: {why}")))?;
    }
    each_text(&mut query.clone(), |field, text| {
        evaluate(text, &TemplateVariables::default())
            .map(drop)
            .map_err(|why| failed(&format!("Bad format '{text}' in Service.{field}: {why}")))
    })
}

fn template_of(query: &PreparedQuery) -> Result<Option<&QueryTemplate>, PreparedQueryError> {
    let template = query.template.as_ref().filter(|_| is_template(query));
    match template {
        Some(template) if template.r#type != NAME_PREFIX_MATCH => {
            Err(failed(&format!("Bad Template.Type '{}'", template.r#type)))
        }
        template => Ok(template),
    }
}

/// Returns the query to execute for `name`. Variables are substituted if the query is a template. Other queries are
/// returned unchanged.
///
/// The namespace is always determined by the template, and the rendered service name is fully qualified. Otherwise a
/// client could put a slash in `name` to read other namespaces with the template's token.
///
/// Returns a [`PreparedQueryError`] if the template is invalid.
pub fn render(
    query: &PreparedQuery,
    name: &str,
    expressions: &TemplateRegexCache,
) -> Result<PreparedQuery, PreparedQueryError> {
    let mut rendered = query.clone();
    let Some(template) = template_of(query)? else {
        return Ok(rendered);
    };
    let regexp = match template.regexp.as_str() {
        "" => None,
        text => Some(
            expressions
                .get(text)
                .map_err(|why| failed(&format!("Bad Regexp: {why}")))?,
        ),
    };
    let values = TemplateVariables::new(&query.name, name, regexp.as_ref());
    each_text(&mut rendered, |_, text| {
        *text = evaluate(text, &values)?;
        Ok(())
    })?;
    let written = ServiceName::parse(&query.service);
    let namespace = evaluate(written.namespace(), &values)?;
    let service = evaluate(written.name(), &values)?;
    rendered.service = ServiceName::new(&namespace, &service).to_string();
    if template.remove_empty_tags {
        rendered.tags.retain(|tag| !tag.is_empty());
    }
    Ok(rendered)
}

/// The values of template variables.
#[derive(Default)]
struct TemplateVariables<'v> {
    full: &'v str,
    prefix: &'v str,
    suffix: &'v str,
    matches: Vec<&'v str>,
}

impl<'v> TemplateVariables<'v> {
    fn new(prefix: &'v str, name: &'v str, regexp: Option<&Regex>) -> Self {
        let captures = regexp.and_then(|regexp| regexp.captures(name));
        let matches = captures.iter().flat_map(|captures| captures.iter());
        Self {
            full: name,
            prefix,
            // Slicing by length is correct because prefixes are matched ignoring ASCII case, which preserves length.
            suffix: name.get(prefix.len()..).unwrap_or_default(),
            matches: matches
                .map(|found| found.map_or("", |found| found.as_str()))
                .collect(),
        }
    }
}

/// Calls `visit` with the name and value of every string field that may contain variables.
fn each_text(
    query: &mut PreparedQuery,
    mut visit: impl FnMut(&str, &mut String) -> Result<(), PreparedQueryError>,
) -> Result<(), PreparedQueryError> {
    visit("Service", &mut query.service)?;
    visit("Near", &mut query.near)?;
    visit("Peer", &mut query.peer)?;
    for (field, texts) in [
        ("IgnoreCheckIDs", &mut query.ignore_check_ids),
        ("Tags", &mut query.tags),
    ] {
        for (at, text) in texts.iter_mut().enumerate() {
            visit(&format!("{field}[{at}]"), text)?;
        }
    }
    for (field, map) in [
        ("NodeMeta", &mut query.node_meta),
        ("ServiceMeta", &mut query.service_meta),
    ] {
        for (key, text) in map.iter_mut() {
            visit(&format!("{field}[{key}]"), text)?;
        }
    }
    if let Some(merge) = &mut query.merge {
        for (field, names) in [
            ("Datacenters", &mut merge.datacenters),
            ("Peers", &mut merge.peers),
        ] {
            for (at, name) in names.iter_mut().enumerate() {
                let is_all = name == ALL_SOURCES;
                visit(&format!("Merge.{field}[{at}]"), name)?;
                // The requested name may choose one source, but not all sources.
                if !is_all && name == ALL_SOURCES {
                    name.clear();
                }
            }
        }
    }
    if let Some(failover) = &mut query.failover {
        for (at, text) in failover.datacenters.iter_mut().enumerate() {
            visit(&format!("Failover.Datacenters[{at}]"), text)?;
        }
    }
    Ok(())
}

/// Substitutes the variables in `text`, and unescapes `$${` to `${`. Substituted values are not expanded recursively,
/// so a crafted name cannot cause unbounded growth.
fn evaluate(text: &str, values: &TemplateVariables<'_>) -> Result<String, PreparedQueryError> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        if let Some(before) = rest[..at].strip_suffix('$') {
            out.push_str(before);
            out.push_str("${");
            rest = &rest[at + 2..];
            continue;
        }
        out.push_str(&rest[..at]);
        let (inside, after) = rest[at + 2..]
            .split_once('}')
            .ok_or_else(|| error("query.template", "`${` without `}`"))?;
        out.push_str(variable(inside.trim(), values)?);
        if out.len() > QUERY_BYTES_MAX {
            let text =
                format!("a string of the rendered template is longer than {QUERY_BYTES_MAX} bytes");
            return Err(error("query.template", text));
        }
        rest = after;
    }
    out.push_str(rest);
    Ok(out)
}

fn variable<'v>(name: &str, values: &TemplateVariables<'v>) -> Result<&'v str, PreparedQueryError> {
    match name {
        "name.full" => return Ok(values.full),
        "name.prefix" => return Ok(values.prefix),
        "name.suffix" => return Ok(values.suffix),
        // Network segments exist only in Consul Enterprise. The community edition returns an empty string.
        "agent.segment" => return Ok(""),
        _ => {}
    }
    let number = name
        .strip_prefix("match(")
        .and_then(|rest| rest.strip_suffix(')'))
        .and_then(|number| number.trim().parse::<usize>().ok());
    match number {
        Some(number) => Ok(values.matches.get(number).copied().unwrap_or_default()),
        None => Err(error(
            "query.template",
            format!("unknown variable accessed: {name}"),
        )),
    }
}

/// Builds a test template with `remove_empty_tags` enabled.
#[cfg(test)]
pub(super) fn for_tests(name: &str, service: &str, regexp: &str) -> PreparedQuery {
    PreparedQuery {
        name: name.to_owned(),
        service: service.to_owned(),
        template: Some(QueryTemplate {
            r#type: NAME_PREFIX_MATCH.to_owned(),
            regexp: regexp.to_owned(),
            remove_empty_tags: true,
        }),
        ..PreparedQuery::default()
    }
}

#[cfg(test)]
mod tests {
    use super::for_tests as template;
    use super::*;

    #[test]
    fn render_substitutes_template_variables() {
        let check = |service: &str, name: &str, expected: &str| {
            let query = template("geo-", service, "^geo-(.*?)-([^-]+?)$");
            assert_eq!(
                render(&query, name, &TemplateRegexCache::default())
                    .unwrap()
                    .service,
                expected,
                "{service}"
            );
        };
        check("${name.full}", "geo-db-v1", "geo-db-v1");
        check("x-${name.prefix}${name.suffix}", "GEO-db", "x-geo-db");
        check("${match(1)}/${match(2)}", "geo-db-v1", "db/v1");
        check("${match(0)}${match(7)}", "geo-db-v1", "geo-db-v1");
        check("${match(1)}", "geo-nomatch", "");
        check("$${name.full}", "geo-a-b", "${name.full}");
        check("${match(1)}", "geo-${name.full}-x", "${name.full}");
        check("plain", "geo-a-b", "plain");
        check("${match(1)}", "geo-shop/db-v1", "default/shop/db");
        check("mail/${match(1)}", "geo-shop/db-v1", "mail/shop/db");
        check("${match(2)}/${match(1)}", "geo-db-default", "db");
    }

    #[test]
    fn empty_tags_are_removed_only_when_option_is_enabled() {
        let cache = TemplateRegexCache::default();
        let mut query = template("", "web", "");
        query.tags = vec!["${name.suffix}".to_owned(), "${match(1)}".to_owned()];
        assert_eq!(render(&query, "v1", &cache).unwrap().tags, ["v1"]);
        query.template.as_mut().unwrap().remove_empty_tags = false;
        assert_eq!(render(&query, "v1", &cache).unwrap().tags, ["v1", ""]);
    }

    #[test]
    fn regex_cache_reuses_entries_and_evicts_least_recently_used() {
        let cache = TemplateRegexCache::default();
        let service = |regexp: &str| {
            let query = template("geo-", "${match(1)}", regexp);
            render(&query, "geo-db", &cache).unwrap().service
        };
        for _ in 0..100 {
            assert_eq!(service("^geo-(.*)$"), "db");
        }
        assert_eq!(cache.compiled(), 1);
        assert_eq!(service("^geo-(.).*$"), "d", "changed, so another");
        for n in 0..3 * CACHED_REGEXES_MAX {
            service(&format!("^geo-(.*)|{n}$"));
            service("^geo-(.*)$");
        }
        let all = u64::try_from(3 * CACHED_REGEXES_MAX).unwrap() + 2;
        assert_eq!(cache.compiled(), all, "what is used stays");
        assert_eq!(cache.0.lock().unwrap().by_text.len(), CACHED_REGEXES_MAX);
        service("^geo-(.).*$");
        assert_eq!(cache.compiled(), all + 1, "what is not, went");
    }
}
