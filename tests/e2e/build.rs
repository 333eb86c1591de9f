//! Build script that turns each name in `MESHKIT_MISSING` into `cfg(missing = "NAME")`.
//!
//! libtest cannot skip a test at run time, so a test declares its prerequisite at compile time:
//! `#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]`. CONTRIBUTING.md describes the names.

const PREREQUISITES: [&str; 16] = [
    "age",
    "api",
    "chromium",
    "contract",
    "litestream",
    "mounts",
    "namespaces",
    "prometheus",
    "promtool",
    "ptrace",
    "python",
    "released",
    "sdk",
    "systemd",
    "typescript",
    "vde",
];

fn main() {
    println!("cargo::rerun-if-env-changed=MESHKIT_MISSING");
    let missing = std::env::var("MESHKIT_MISSING").unwrap_or_default();
    for name in PREREQUISITES {
        println!("cargo::rustc-check-cfg=cfg(missing, values({name:?}))");
        if missing.split(',').any(|listed| listed == name) {
            println!("cargo::rustc-cfg=missing={name:?}");
        }
    }
}
