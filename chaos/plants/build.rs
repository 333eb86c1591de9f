//! Refuses a build with the profile `dist`, so that no shipped program has the switch.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `PROFILE` is `release` for every profile that inherits from it. Only the path names the profile: PROFILE/build/...
    let out_dir = std::path::PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    let mut folders = out_dir.iter().rev().skip_while(|folder| *folder != "build");
    if folders.nth(1).is_some_and(|profile| profile == "dist") {
        println!(
            "cargo::error=cannot build with the profile `dist`: the feature `plants` is on, which compiles planted bugs. \
             Name the programs with `-p` instead of `--workspace`, or run scripts/dist.sh."
        );
    }
}
