//! The formats of the log: text for people, and JSON for programs.

use std::fmt;
use std::sync::OnceLock;

use annulus_core::escape::printable;
use tracing::{Event, Subscriber};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

/// The id of the agent's node, as a JSON string.
static NODE_ID: OnceLock<String> = OnceLock::new();

/// Sets the id that [`WithNodeId`] adds to all further lines.
pub(crate) fn set_node_id(id: &str) {
    let _ = NODE_ID.set(super::compact_json(&id.into()));
}

/// Wraps another log format, and adds the field `node` to lines that lack it.
pub(crate) enum WithNodeId<F> {
    Text(F),
    Json(F),
}

impl<S, N, F> FormatEvent<S, N> for WithNodeId<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, ctx: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let (Self::Text(format) | Self::Json(format)) = self;
        let Some(id) = NODE_ID.get().filter(|_| event.metadata().fields().field("node").is_none()) else {
            return format.format_event(ctx, writer, event);
        };
        let mut line = String::new();
        format.format_event(ctx, Writer::new(&mut line), event)?;
        match (self, line.split_once(r#""fields":{"#)) {
            // Only the time and the level precede the fields, so this cannot match inside a value.
            (Self::Json(_), Some((head, rest))) => {
                let comma = if rest.starts_with('}') { "" } else { "," };
                write!(writer, r#"{head}"fields":{{"node":{id}{comma}{rest}"#)
            }
            (Self::Json(_), None) => writer.write_str(&line),
            (Self::Text(_), _) => writeln!(writer, "{} node={id}", line.trim_end_matches('\n')),
        }
    }
}

/// Formats the fields of the text log, so that no value can start a new line or send escape codes to a terminal.
pub(crate) struct PrintableFields;

impl<'writer> FormatFields<'writer> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        let mut visitor = DefaultVisitor::new(Writer::new(&mut text), true);
        fields.record(&mut visitor);
        visitor.finish()?;
        writer.write_str(&printable(&text))
    }
}
