//! Connects `tracing` and the table's hooks to OpenTelemetry.

use std::collections::HashMap;

use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::{Level, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

type Headers = HashMap<String, String>;

pub(crate) fn write_context(caller: &Span) -> Vec<u8> {
    let mut headers = Headers::new();
    TraceContextPropagator::new().inject_context(&caller.context(), &mut headers);
    serde_json::to_vec(&headers).unwrap_or_default()
}

pub(crate) fn read_context(handler: &Span, context: &[u8]) {
    let headers: Headers = serde_json::from_slice(context).unwrap_or_default();
    // If this fails, the handler begins a new trace.
    let _ = handler.set_parent(TraceContextPropagator::new().extract(&headers));
}

pub(crate) fn install(process: &'static str) {
    let provider = SdkTracerProvider::builder().with_simple_exporter(Printer { process }).build();
    let spans = tracing_opentelemetry::layer().with_tracer(provider.tracer(process));
    let targets = Targets::new().with_target("traces", Level::INFO).with_target("annulus::message", Level::INFO);
    tracing_subscriber::registry().with(spans).with(targets).init();
}

/// Prints each span as a line of JSON. A service would send them to a collector.
#[derive(Debug)]
struct Printer {
    process: &'static str,
}

impl SpanExporter for Printer {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        for span in batch {
            let mut line = serde_json::json!({
                "process": self.process,
                "span": span.name,
                "kind": format!("{:?}", span.span_kind),
                "trace": span.span_context.trace_id().to_string(),
                "id": span.span_context.span_id().to_string(),
                "parent": span.parent_span_id.to_string(),
            });
            let printed = ["table", "shard", "message_name"];
            for field in span.attributes.iter().filter(|field| printed.contains(&field.key.as_str())) {
                line[field.key.as_str()] = field.value.to_string().into();
            }
            println!("{line}");
        }
        Ok(())
    }
}
