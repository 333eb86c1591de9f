//! Tests of the command line, in process and as the built binary, against scripted nodes.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod alarms;
mod approvals;
mod backup;
mod binary;
mod clusters;
mod drains;
mod elastic;
// The SDK's tests use the same node.
#[path = "../../../api/client/tests/it/fake.rs"]
mod fake;
#[path = "../../../api/client/tests/it/fake_regions.rs"]
mod fake_regions;
mod first_use;
mod flows;
mod golden;
mod input;
mod lists;
mod manual;
mod members;
mod pipes;
mod rebalance;
mod records;
mod reference;
mod regions;
mod request_rules;
mod services;
mod serving;
mod shards;
mod terminal;
mod top;
mod trail;
mod upgrade;
mod why;

use std::{
    io::{self, Write},
    sync::{Arc, Mutex},
};

use api_client::context::Environment;
use meshkit_cli::Streams;

/// The output and exit code of one run.
pub(crate) struct Ran {
    pub exit: u8,
    pub out: String,
    pub err: String,
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Buffer {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `mesh` with `line` split at spaces, and these variables.
pub(crate) async fn mesh_with(line: &str, variables: &[(&str, &str)]) -> Ran {
    let arguments = std::iter::once("mesh")
        .chain(line.split_whitespace())
        .map(Into::into)
        .collect();
    let environment: Environment = variables
        .iter()
        .map(|(name, value)| ((*name).into(), (*value).into()))
        .collect();
    let (out, err) = (Buffer::default(), Buffer::default());
    let mut streams = Streams::plain(Box::new(out.clone()), Box::new(err.clone()), records::now());
    let exit = meshkit_cli::run(arguments, environment, &mut streams).await;
    Ran {
        exit,
        out: out.text(),
        err: err.text(),
    }
}

/// Runs `mesh` against `node`.
pub(crate) async fn mesh(node: &fake::Fake, line: &str) -> Ran {
    let endpoint = format!("http://{}", node.serve().await);
    mesh_with(line, &[("MESH_ENDPOINTS", &endpoint)]).await
}
