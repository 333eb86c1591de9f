//! Libraries in C that a test preloads into a process.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Error, SOON, error::Doing as _, process};

/// Compiles C source into `place/NAME.so`, for `LD_PRELOAD`.
pub(crate) fn compile(place: &Path, name: &str, text: &str) -> Result<PathBuf, Error> {
    let (source, shim) = (place.join(format!("{name}.c")), place.join(format!("{name}.so")));
    fs::write(&source, text).doing(source.display())?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-o"]);
    compiler.arg(&shim).arg(source).arg("-ldl");
    process::run(compiler, 2 * SOON).ok()?;
    Ok(shim)
}
