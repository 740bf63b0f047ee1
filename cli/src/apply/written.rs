//! Extracts config entries from parsed files. Shared by all commands that read config entries.
//!
//! A document contains one entry, one intention, a consul-k8s resource, or named blocks. This module does not validate
//! the fields of an entry.

use serde_json::{Map, Value};
use weft_catalog::config_entry::form::{FieldSchema, same_name};
use weft_catalog::config_entry::{self, Kind, ParsedConfigEntry};
use weft_config::hcl::tree::{EntrySyntax, HclEntry, HclNode, HclValue, SourceSpan};
use weft_config::stderr::note;
use weft_config::{AgentConfigProblem, ProblemCode, resolve_fields};
use weft_proto::service_name::{ServiceName, is_default};

use super::files::{EntryDocument, EntryFiles, nearest_kind};
use super::problems::{self, ProblemList};
use super::resource::{self, ResourceEntry};
use crate::client::AgentHttpClient;
use crate::config_entry::place_entry;
use crate::failure::{CliExit, CliFailure};
use crate::input::closest_name;
use crate::intention::sources::{INTENTIONS, set_sources};
use crate::object_file::member_text;
use crate::service_names::{KnownNamespaces, empty_entry, set_reference};

/// A config entry or an intention from a file.
pub(crate) struct EntryFromFile {
    /// The entry in HTTP API format.
    pub(crate) entry: Value,
    /// True if this is a single intention. Its source is merged into the stored sources instead of replacing them.
    pub(super) is_intention: bool,
    /// Index of the command-line path that this entry was read from.
    pub(crate) input: usize,
    /// Parsed fields with their source positions.
    pub(super) body: HclNode,
    pub(super) span: SourceSpan,
}

impl EntryFromFile {
    /// Reads the entries for the `weft config` commands and prints any warnings. The entries are validated later by the
    /// servers.
    pub(crate) async fn read_all(
        client: &AgentHttpClient,
        files: EntryFiles,
    ) -> Result<Vec<Self>, CliFailure> {
        let known = KnownNamespaces::read(client).await;
        let (entries, mut problems) = read_entries(files, client.namespace(), Some(&known));
        if let Some(intention) = entries.iter().find(|entry| entry.is_intention) {
            let problem = AgentConfigProblem::new(
                ProblemCode::BadValue,
                "a single intention is not a config entry",
            );
            let hint = "use weft apply, or write a service-intentions entry with all callers";
            problems.push(problem.at(&intention.span).hint(hint));
        }
        for warning in problems.into_warnings(CliExit::Negative)? {
            note!("{}", problems::describe(&warning));
        }
        if entries.is_empty() {
            let message = "the input contains no config entries";
            return Err(CliFailure::new(CliExit::Negative, message));
        }
        Ok(entries)
    }

    /// Returns the entry, without `Name` if the file omitted the name and the kind implies it. The servers fill in the
    /// name, and commands refer to such an entry by its kind only.
    pub(crate) fn without_implied_name(&self) -> Value {
        let mut entry = self.entry.clone();
        let has_optional_name = [Kind::Mesh, Kind::ProxyDefaults].iter().any(|kind| {
            entry["Kind"] == kind.as_str() && entry["Name"].as_str() == kind.fixed_name()
        });
        if has_optional_name
            && self.body.member("Name").is_none()
            && let Some(fields) = entry.as_object_mut()
        {
            fields.remove("Name");
        }
        entry
    }

    /// Returns the file and line of the first error found by local validation.
    pub(crate) fn position_of_mistake(&self) -> Option<String> {
        let error = ParsedConfigEntry::parse(&self.entry)
            .and_then(|parsed| parsed.check_write())
            .err()?;
        problems::locate(&error, &self.body, &self.span)
            .first()?
            .position()
    }
}

/// Extracts the entries from `files`. Entries that specify no namespace are placed in `namespace`. If `known` is
/// `None`, every namespace is assumed to exist.
pub(super) fn read_entries(
    files: EntryFiles,
    namespace: &str,
    known: Option<&KnownNamespaces>,
) -> (Vec<EntryFromFile>, ProblemList) {
    let mut reader = EntryReader {
        namespace,
        known,
        input: 0,
        entries: Vec::new(),
        problems: ProblemList::default(),
        has_skipped_resource: false,
    };
    reader.problems.extend(files.problems);
    for EntryDocument { input, node } in &files.documents {
        reader.input = *input;
        reader.document(node);
    }
    if reader.has_skipped_resource && reader.entries.is_empty() && !reader.problems.has_errors() {
        let message = "the input has Kubernetes resources, but no config entries";
        let problem = AgentConfigProblem::new(ProblemCode::BadValue, message);
        reader.problems.push(problem.hint("use kubectl apply"));
    }
    (reader.entries, reader.problems)
}

struct EntryReader<'a> {
    namespace: &'a str,
    known: Option<&'a KnownNamespaces>,
    input: usize,
    entries: Vec<EntryFromFile>,
    problems: ProblemList,
    has_skipped_resource: bool,
}

impl EntryReader<'_> {
    fn document(&mut self, node: &HclNode) {
        if node.as_object().is_none() {
            let message = format!("expected a config entry, found {}", node.type_name());
            self.report_error(&node.span, message);
        } else if let Some(items) = resource::list_items(node) {
            items.iter().for_each(|item| self.document(item));
        } else if node.member("apiVersion").is_some() {
            self.resource(node);
        } else if let Some(header) = node.member("Kind") {
            if let Some(word) = self.text(node, "Kind")
                && let Some(kind) = self.kind(&word, &header.node.span)
                && let Some(name) = self.text(node, "Name")
            {
                self.entry(kind, &name, node, &header.span);
            }
        } else if let Some(header) = node.member("SourceName") {
            self.read_api_intention(node, &header.span);
        } else if let Some(name) = node.member("Name") {
            let misspelt = node
                .members()
                .find(|entry| closest_name(&entry.key, &["Kind"]).is_some());
            let message = "the entry has no Kind, such as \"service-defaults\"";
            let problem = AgentConfigProblem::new(ProblemCode::BadValue, message);
            self.problems.push(match misspelt {
                Some(entry) => problem.at(&entry.span).hint("did you mean \"Kind\"?"),
                None => problem.at(&name.span),
            });
        } else {
            node.members()
                .for_each(|blocks| self.blocks_of_one_type(blocks));
        }
    }

    fn resource(&mut self, node: &HclNode) {
        let mut resource = match resource::convert(node) {
            Ok(resource) => resource,
            Err(problem) => {
                self.has_skipped_resource |= problem.code.is_warning();
                return self.problems.push(problem);
            }
        };
        self.use_kubernetes_namespace(&mut resource);
        self.entry(
            resource.kind,
            &resource.name,
            &resource.body,
            &resource.span,
        );
    }

    /// Uses the resource's Kubernetes namespace as the entry's namespace. As in Consul's community edition, it is
    /// ignored if the cluster has no namespaces. In other clusters there is no fallback to `default`, which could
    /// overwrite the entry of another service with the same name.
    fn use_kubernetes_namespace(&mut self, resource: &mut ResourceEntry) {
        let namespace = &resource.kubernetes_namespace;
        if is_default(namespace)
            || !resource.kind.has_namespaces()
            || resource.body.member("Namespace").is_some()
        {
            return;
        }
        if self.known.is_some_and(KnownNamespaces::has_only_default) {
            let message = format!(
                "metadata.namespace {namespace:?} has no effect, because the cluster has no namespaces"
            );
            let warning = AgentConfigProblem::new(ProblemCode::Advice, message);
            self.problems.push(warning.at(&resource.span));
        } else {
            let namespace = resource.body.with_value(HclValue::Text(namespace.clone()));
            let field = HclEntry {
                key: "Namespace".to_owned(),
                span: resource.span.clone(),
                form: EntrySyntax::Attribute,
                node: namespace,
            };
            let fields = resource.body.members().cloned().chain([field]);
            resource.body.value = HclValue::Object(fields.collect());
        }
    }

    fn blocks_of_one_type(
        &mut self,
        HclEntry {
            key, span, node, ..
        }: &HclEntry,
    ) {
        if key != "intention" {
            let Some(kind) = self.kind(&key.replace('_', "-"), span) else {
                return;
            };
            let example = kind.fixed_name().unwrap_or("NAME");
            let usage = format!("{key} needs a name: {key} \"{example}\" {{ … }}");
            for (label, body) in self.labelled(node, &usage) {
                self.check_matches_label(body, "Kind", kind.as_str());
                self.check_matches_label(body, "Name", &label.key);
                self.entry(kind, &label.key, body, &body.span);
            }
            return;
        }
        let usage = "intention needs two names: intention \"SOURCE\" \"DESTINATION\" { … }";
        for (source, destinations) in self.labelled(node, usage) {
            for (destination, body) in self.labelled(destinations, usage) {
                self.check_matches_label(body, "Name", &source.key);
                let body = self.resolve(body, source_schema());
                let namespace = self.text(&body, "Namespace").unwrap_or_default();
                let names = [source, destination].map(|name| with_namespace(&namespace, &name.key));
                let fields = fields_except(&body, &["Namespace", "Name"]);
                let span = body.span.clone();
                self.intention(&names, fields, body, &span);
            }
        }
    }

    /// Returns the label and body of each labelled block in `node`.
    fn labelled<'n>(&mut self, node: &'n HclNode, usage: &str) -> Vec<(&'n HclEntry, &'n HclNode)> {
        let mut all = Vec::new();
        for group in node.items() {
            let blocks: Vec<_> = group
                .members()
                .flat_map(|label| label.node.items().iter().map(move |body| (label, body)))
                .collect();
            if blocks.is_empty() || blocks.iter().any(|(_, body)| body.as_object().is_none()) {
                self.report_error(&group.span, usage);
            } else {
                all.extend(blocks);
            }
        }
        all
    }

    /// Reports an error if `field` in the block's body differs from `label`. The block header determines the kind and
    /// name, so a conflicting value would otherwise be silently ignored.
    fn check_matches_label(&mut self, body: &HclNode, field: &str, label: &str) {
        if let Some(entry) = body.member(field)
            && let Some(value) = self.text(body, field)
            && value != label
        {
            let message = format!("{} {value:?} contradicts the block's {label:?}", entry.key);
            let problem = AgentConfigProblem::new(ProblemCode::Conflict, message);
            self.problems
                .push(problem.at(&entry.span).hint("remove this key"));
        }
    }

    fn kind(&mut self, word: &str, span: &SourceSpan) -> Option<Kind> {
        let problem =
            |text: String| AgentConfigProblem::new(ProblemCode::UnknownKey, text).at(span);
        self.problems
            .push(match (Kind::parse(word), nearest_kind(word)) {
                (Ok(kind), _) => return Some(kind),
                _ if matches!(word, "service" | "services") => {
                    problem("a service definition is not a config entry".to_owned())
                        .hint("move it to its own file for weft services register, or use weft run")
                }
                (Err(why), Some(near)) if near != word => {
                    problem(why.to_string()).hint(format!("did you mean {near:?}?"))
                }
                (Err(why), _) => problem(why.to_string()),
            });
        None
    }

    fn entry(&mut self, kind: Kind, name: &str, body: &HclNode, span: &SourceSpan) {
        let name = kind
            .fixed_name()
            .filter(|_| name.is_empty())
            .unwrap_or(name);
        let body = self.resolve(body, config_entry::fields(kind));
        let mut fields = fields_except(&body, &["Kind", "Name", "Meta"]);
        // Drop the `Hash` field of a saved API response, which the servers ignore. YAML parses a number above
        // `i64::MAX` as a string, which would cause a warning.
        fields.retain(|key, value| {
            key != "Hash"
                || value
                    .as_str()
                    .is_none_or(|text| text.parse::<u64>().is_err())
        });
        let mut entry = Value::Object(fields);
        entry["Kind"] = kind.as_str().into();
        entry["Name"] = name.into();
        if let Some(meta) = body.member("Meta") {
            entry["Meta"] = match meta.node.items() {
                [block] => block.to_json(),
                _ => meta.node.to_json(),
            };
        }
        let assumed = KnownNamespaces::of(&[ServiceName::parse(name).namespace()]);
        place_entry(&mut entry, self.namespace, self.known.unwrap_or(&assumed));
        self.add(entry, false, body, span);
    }

    /// Reads an intention in the format used by `/v1/connect/intentions`.
    fn read_api_intention(&mut self, node: &HclNode, span: &SourceSpan) {
        const NAME_FIELDS: [&str; 4] =
            ["SourceNS", "SourceName", "DestinationNS", "DestinationName"];
        let body = self.resolve(node, source_schema());
        let [source_namespace, source, destination_namespace, destination] =
            NAME_FIELDS.map(|field| self.text(&body, field).unwrap_or_default());
        let names = [
            with_namespace(&source_namespace, &source),
            with_namespace(&destination_namespace, &destination),
        ];
        self.check_matches_label(&body, "Name", &source);
        let mut fields = fields_except(&body, &NAME_FIELDS);
        for (written, field) in [("SourcePeer", "Peer"), ("SourceType", "Type")] {
            if let Some(entry) = body.member(written) {
                fields.remove(&entry.key);
                fields.insert(field.to_owned(), entry.node.to_json());
            }
        }
        fields.retain(|key, _| !same_name(key, "Name"));
        self.intention(&names, fields, body, span);
    }

    fn intention(
        &mut self,
        names: &[String; 2],
        fields: Map<String, Value>,
        body: HclNode,
        span: &SourceSpan,
    ) {
        let [from, to] = names
            .each_ref()
            .map(|name| ServiceName::parse_in(self.namespace, name));
        let mut source = Value::Object(fields);
        if body.member("Action").is_none() && body.member("Permissions").is_none() {
            source["Action"] = "allow".into();
        }
        set_reference(&mut source, to.namespace(), from);
        let mut entry = empty_entry(INTENTIONS, to);
        set_sources(&mut entry, vec![source]);
        self.add(entry, true, body, span);
    }

    fn add(&mut self, entry: Value, is_intention: bool, body: HclNode, span: &SourceSpan) {
        self.problems.extend(problems::missing_units(&body));
        self.entries.push(EntryFromFile {
            entry,
            is_intention,
            input: self.input,
            body,
            span: span.clone(),
        });
    }

    fn resolve(&mut self, body: &HclNode, schema: &[FieldSchema]) -> HclNode {
        let resolved = resolve_fields(body, schema);
        self.problems.add_duplicates(&resolved.duplicates);
        resolved.node
    }

    /// Returns the string field `name`. If the field has the wrong type, records a problem and returns `None`.
    fn text(&mut self, node: &HclNode, name: &str) -> Option<String> {
        member_text(node, name)
            .map_err(|problem| self.problems.push(problem))
            .ok()
    }

    fn report_error(&mut self, span: &SourceSpan, message: impl Into<String>) {
        self.problems
            .push(AgentConfigProblem::new(ProblemCode::BadValue, message).at(span));
    }
}

/// Returns the schema for a source of a `service-intentions` entry.
fn source_schema() -> &'static [FieldSchema] {
    let mut fields = config_entry::fields(Kind::ServiceIntentions).iter();
    let sources = fields.find(|field| field.key == "Sources");
    sources.map_or(&[], |field| field.members)
}

/// Qualifies `name` with `namespace`, unless the name is already qualified.
fn with_namespace(namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        return name.to_owned();
    }
    let name = ServiceName::parse_in(namespace, name);
    format!("{}/{}", name.namespace(), name.name())
}

fn fields_except(node: &HclNode, omitted: &[&str]) -> Map<String, Value> {
    node.members()
        .filter(|entry| !omitted.iter().any(|name| same_name(&entry.key, name)))
        .map(|entry| (entry.key.clone(), entry.node.to_json()))
        .collect()
}
