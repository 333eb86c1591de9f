//! Traces a command if `MESH_OTLP_ENDPOINT` is set. The command is the root span of a trace that continues through the
//! nodes. The span is sent to an OpenTelemetry collector over OTLP.

use std::time::{Duration, SystemTime};

use opentelemetry::{
    KeyValue,
    trace::{Span as _, SpanContext, SpanKind, Status, Tracer as _, TracerProvider as _},
};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    trace::{BatchSpanProcessor, SdkTracerProvider, Span},
};

/// The variable that names the collector, such as `http://127.0.0.1:4317`.
pub const ENDPOINT: &str = "MESH_OTLP_ENDPOINT";
/// Timeout for exporting the span after the command ends.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The trace of one command.
pub struct Trace {
    provider: SdkTracerProvider,
    span: Span,
}

impl Trace {
    /// Starts the trace of a command such as `mesh peers drain`. Must be called within the runtime.
    ///
    /// # Errors
    /// The address cannot be used.
    pub fn begin(endpoint: &str, command: String) -> Result<Self, String> {
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|error| format!("{ENDPOINT}: {error}"))?;
        let resource = Resource::builder_empty()
            .with_service_name("mesh")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(exporter).build())
            .with_resource(resource)
            .build();
        let tracer = provider.tracer("mesh");
        let builder = tracer.span_builder(command).with_kind(SpanKind::Client);
        let span = tracer.build(builder.with_start_time(SystemTime::now()));
        Ok(Self { provider, span })
    }

    /// Returns the W3C Trace Context header `traceparent` for requests.
    pub fn traceparent(&self) -> String {
        let context: &SpanContext = self.span.span_context();
        format!(
            "00-{}-{}-{:02x}",
            context.trace_id(),
            context.span_id(),
            context.trace_flags().to_u8()
        )
    }

    /// Ends the span with the command's exit code and exports it on a blocking thread. Returns false if the export
    /// failed.
    pub async fn end(mut self, exit: u8) -> bool {
        self.span.set_attribute(KeyValue::new("exit_code", i64::from(exit)));
        if exit != 0 {
            self.span.set_status(Status::error(""));
        }
        self.span.end();
        let provider = self.provider;
        let sent = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(EXPORT_TIMEOUT).is_ok());
        sent.await.unwrap_or(false)
    }
}
