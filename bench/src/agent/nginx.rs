//! The proxy that the agent is compared with.

use std::{fs, path::Path, process::Command};

use harness::{Running, wait_until};

use super::{PATIENCE, free_port, http::get};
use crate::Result;

/// The ports of a server. Without TLS, nginx before 1.25.1 cannot serve both protocols on one.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub http: u16,
    pub grpc: u16,
}

impl Ports {
    pub fn single(port: u16) -> Self {
        Self { http: port, grpc: port }
    }
}

/// One nginx process. Like the agent, it keeps connections open, passes on the client's host and address, and logs no request.
pub(super) struct Nginx {
    pub process: Running,
    pub ports: Ports,
}

impl Nginx {
    /// Starts a proxy for this number of clients.
    pub fn start(folder: &Path, upstream: Ports, clients: usize) -> Result<Self> {
        let (http, grpc) = (free_port()?, free_port()?);
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path .;"));
        // nginx closes idle connections once less than a sixteenth of its slots is free.
        let slots = clients * 9 / 4 + 512;
        let reuse = "keepalive_requests 100000000;";
        let client = "X-Forwarded-For $proxy_add_x_forwarded_for";
        let pass = format!("proxy_pass http://plain; proxy_set_header Host $http_host; proxy_set_header {client};");
        let configuration = format!(
            "daemon off; master_process off; pid {http}.pid; events {{ worker_connections {slots}; }}
            http {{
                {} access_log off; proxy_http_version 1.1; proxy_read_timeout 1h; {reuse}
                upstream plain {{ server 127.0.0.1:{}; keepalive 64; {reuse} }}
                upstream calls {{ server 127.0.0.1:{}; keepalive 64; {reuse} }}
                server {{
                    listen 127.0.0.1:{http};
                    location / {{ {pass} proxy_set_header Connection ''; }}
                    location /socket/ {{
                        {pass} proxy_set_header Connection upgrade; proxy_set_header Upgrade $http_upgrade;
                    }}
                }}
                server {{
                    listen 127.0.0.1:{grpc} http2;
                    location / {{ grpc_pass grpc://calls; grpc_set_header {client}; }}
                }}
            }}",
            folders.join(" "),
            upstream.http,
            upstream.grpc,
        );
        let file = folder.join(format!("{http}.conf"));
        fs::write(&file, configuration)?;
        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-p"]).arg(folder).arg("-c").arg(file);
        let (process, ports) = (Running::start(command)?, Ports { http, grpc });
        wait_until(PATIENCE, "nginx", || get(http, "/").is_ok())?;
        Ok(Self { process, ports })
    }

    pub fn version() -> Result<String> {
        let line = Command::new("nginx").arg("-v").output()?.stderr;
        Ok(String::from_utf8_lossy(&line)
            .trim()
            .replace("nginx version: nginx/", ""))
    }
}
