//! Builds the tree of a YAML configuration file, with limits on nesting and on the data that aliases copy.

use std::collections::HashMap;

use yaml_rust2::Yaml;
use yaml_rust2::parser::{Event, Tag};
use yaml_rust2::scanner::TScalarStyle;

use super::yaml::{self, CORE_TAG};
use super::{ConfigProblem, MAX_DEPTH, TopLevel, Value, ValueKind};
use crate::config::masking;

/// Maximum total size of the copies made for anchors and aliases.
const MAX_COPIED: usize = 64 << 20;

/// The size of a node in memory, not counting its text.
const NODE_BYTES: usize = 64;

/// A finished node.
#[derive(Clone)]
struct Node {
    kind: ValueKind,
    /// Size of the node and its descendants.
    bytes: usize,
    /// Levels of lists and maps in the node.
    height: usize,
}

/// A list or map whose end the parser has not reached yet.
struct Open {
    node: Node,
    anchor: usize,
    /// The key whose value comes next.
    key: Option<String>,
}

#[derive(Default)]
struct Builder {
    verbatim: bool,
    open: Vec<Open>,
    anchors: HashMap<usize, Node>,
    copied: usize,
    documents: Vec<TopLevel>,
    warnings: Vec<ConfigProblem>,
}

/// Returns the documents of a file that are not empty. Merge keys are left in the tree. With `verbatim`,
/// numbers and booleans remain strings.
pub(super) fn build(text: &str, verbatim: bool, warnings: &mut Vec<ConfigProblem>) -> Result<Vec<TopLevel>, String> {
    let mut builder = Builder { verbatim, ..Builder::default() };
    yaml::read(text, |event| builder.event(event))?;
    warnings.append(&mut builder.warnings);
    Ok(builder.documents)
}

impl Builder {
    fn event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                self.check_tag(tag.as_ref());
                let typed =
                    |tag: &Tag| tag.handle == CORE_TAG && ["bool", "int", "float", "null"].contains(&&*tag.suffix);
                let is_typed = style == TScalarStyle::Plain && tag.as_ref().is_none_or(typed) && !self.expects_key();
                let is_typed = is_typed && (!self.verbatim || ["", "~", "null"].contains(&&*text));
                let bytes = NODE_BYTES + text.len();
                let kind = if is_typed { resolve(text) } else { ValueKind::String(text) };
                self.finish(Node { kind, bytes, height: 0 }, anchor)
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).ok_or("an alias refers to a section that contains it")?;
                check_depth(self.open.len() + node.height)?;
                let node = copy(node, &mut self.copied)?;
                self.finish(node, 0)
            }
            Event::MappingStart(anchor, tag) => self.start(ValueKind::Table(TopLevel::new()), anchor, tag.as_ref()),
            Event::SequenceStart(anchor, tag) => self.start(ValueKind::Array(Vec::new()), anchor, tag.as_ref()),
            Event::MappingEnd | Event::SequenceEnd => {
                self.open.pop().map_or(Ok(()), |open| self.finish(open.node, open.anchor))
            }
            _ => Ok(()),
        }
    }

    fn expects_key(&self) -> bool {
        self.open.last().is_some_and(|open| matches!(open.node.kind, ValueKind::Table(_)) && open.key.is_none())
    }

    fn start(&mut self, kind: ValueKind, anchor: usize, tag: Option<&Tag>) -> Result<(), String> {
        self.check_tag(tag);
        self.open.push(Open { node: Node { kind, bytes: NODE_BYTES, height: 1 }, anchor, key: None });
        check_depth(self.open.len())
    }

    /// Warns about a tag such as `!env` or `!include`, which only other programs evaluate.
    fn check_tag(&mut self, tag: Option<&Tag>) {
        // A lone `!` only marks a string.
        if tag.is_none_or(|tag| tag.handle == CORE_TAG || tag.suffix.is_empty() || tag.suffix == "!") {
            return;
        }
        let step = |open: &Open| match &open.node.kind {
            ValueKind::Array(items) => format!("[{}]", items.len()),
            _ => format!(".{:.60}", open.key.as_deref().unwrap_or_default()),
        };
        let key = self.open.iter().map(step).collect::<String>().trim_start_matches('.').to_owned();
        // The tag is not shown, because it may be the start of an unquoted password.
        let reason = "has a YAML tag (`!…`), which is ignored; remove the tag, or put the value in quotes if it begins \
                      with `!`";
        super::warn(&mut self.warnings, key, reason);
    }

    /// Registers a node under its anchor and adds it to its parent.
    fn finish(&mut self, node: Node, anchor: usize) -> Result<(), String> {
        if anchor != 0 {
            self.anchors.insert(anchor, copy(&node, &mut self.copied)?);
        }
        let Some(parent) = self.open.last_mut() else { return self.finish_document(node.kind) };
        parent.node.bytes += node.bytes;
        parent.node.height = parent.node.height.max(node.height + 1);
        match (&mut parent.node.kind, parent.key.take()) {
            (ValueKind::Array(items), _) => items.push(Value::new(None, node.kind)),
            (ValueKind::Table(table), Some(key)) if table.contains_key(&key) => {
                return Err(format!(
                    "the key `{:.60}` appears twice in one section; remove one",
                    masking::name(&key).escape_debug().to_string()
                ));
            }
            (ValueKind::Table(table), Some(key)) => drop(table.insert(key, Value::new(None, node.kind))),
            _ if node.height > 0 => {
                return Err(
                    "a key must be a name, not a list or a section; is this an unrendered `{{ template }}`?".to_owned()
                );
            }
            _ => parent.key = Some(node.kind.to_string()),
        }
        Ok(())
    }

    fn finish_document(&mut self, kind: ValueKind) -> Result<(), String> {
        match kind {
            ValueKind::Nil => {}
            ValueKind::Table(table) => self.documents.push(table),
            _ => return Err("the top level must be a map of sections".to_owned()),
        }
        Ok(())
    }
}

/// Copies a node, and adds its size to `copied`.
fn copy(node: &Node, copied: &mut usize) -> Result<Node, String> {
    *copied += node.bytes;
    if *copied > MAX_COPIED {
        return Err(format!(
            "YAML anchors and aliases expand to more than {} MiB; use fewer of them",
            MAX_COPIED >> 20
        ));
    }
    Ok(node.clone())
}

fn check_depth(depth: usize) -> Result<(), String> {
    if depth > MAX_DEPTH { Err(format!("nested deeper than {MAX_DEPTH} levels")) } else { Ok(()) }
}

/// Returns the value of an unquoted scalar.
fn resolve(text: String) -> ValueKind {
    match Yaml::from_str(&text) {
        _ if text.is_empty() => ValueKind::Nil,
        Yaml::Null => ValueKind::Nil,
        Yaml::Boolean(value) => ValueKind::Boolean(value),
        Yaml::Integer(value) => ValueKind::I64(value),
        other => other.as_f64().map_or(ValueKind::String(text), ValueKind::Float),
    }
}
