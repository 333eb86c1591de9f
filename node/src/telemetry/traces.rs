//! Traces, sent to an OpenTelemetry collector over OTLP.
//!
//! A separate thread sends spans from a bounded queue. A slow or unreachable collector loses spans, but never delays a
//! request.

use std::time::Duration;

use opentelemetry::{KeyValue, trace::TracerProvider as _};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider},
};
use tracing::Subscriber;
use tracing_subscriber::{Layer, filter::filter_fn, registry::LookupSpan};

use crate::config::Config;

/// Maximum number of queued spans. Further ones are dropped.
const QUEUE_MAX: usize = 4096;
/// Maximum delay before queued spans are sent, and the timeout for sending them.
const EXPORT_INTERVAL: Duration = Duration::from_millis(500);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Exports traces until it is stopped. Must be created inside the runtime, whose I/O driver it uses.
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
}

impl Traces {
    /// Starts the exporter. Returns `None` if no collector is configured.
    ///
    /// # Errors
    /// The collector's address cannot be used.
    pub fn start(config: &Config) -> Result<Option<Self>, String> {
        let Some(endpoint) = &config.telemetry.otlp_endpoint else {
            return Ok(None);
        };
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|error| format!("`telemetry.otlp_endpoint`: {error}"))?;
        let queue = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_MAX)
            .with_scheduled_delay(EXPORT_INTERVAL)
            .build();
        // The value is at most 1,000, which an `f64` holds exactly.
        #[allow(clippy::cast_precision_loss)]
        let share = config.telemetry.otlp_sampled_per_1000 as f64 / 1_000.0;
        let resource = Resource::builder_empty()
            .with_service_name("meshkit-node")
            .with_attributes([
                KeyValue::new("service.version", crate::VERSION),
                KeyValue::new("service.instance.id", config.node.id.to_string()),
                KeyValue::new("meshkit.cluster", config.mesh.cluster.clone()),
                KeyValue::new("meshkit.mesh", config.mesh.id.clone()),
            ])
            .build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(exporter).with_batch_config(queue).build())
            // Follow the client's sampling decision if it sends a trace context. Otherwise sample by ratio.
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share))))
            .with_resource(resource)
            .build();
        Ok(Some(Self { provider }))
    }

    /// Returns the layer that exports spans of the target [`raft::traces::TARGET`].
    pub fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'span> LookupSpan<'span>,
    {
        let tracer = self.provider.tracer("meshkit");
        tracing_opentelemetry::layer()
            .with_tracer(tracer)
            .with_location(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_filter(filter_fn(|metadata| metadata.target() == raft::traces::TARGET))
    }

    /// Flushes the queued spans and stops.
    pub fn stop(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(EXPORT_INTERVAL) {
            tracing::info!(%error, "cannot flush the remaining spans");
        }
    }
}
