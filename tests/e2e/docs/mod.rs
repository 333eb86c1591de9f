//! The documentation and the published contract agree with the programs.

mod api_guide;
mod approval_rules;
mod console_blocks;
mod error_pages;
mod generated_clients;
mod golden;
mod grafana;
mod metric_events;
mod metrics;
mod openapi;
mod prometheus;
mod promtool;
mod settings;
