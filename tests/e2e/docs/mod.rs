//! The documentation and the published contract agree with the programs.

mod api_guide;
mod approval_rules;
mod console_blocks;
mod error_pages;
mod generated_clients;
mod grafana;
mod metrics;
mod openapi;
mod prometheus;
mod promtool;
