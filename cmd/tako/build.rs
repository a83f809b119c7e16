//! Gives the program the commit that it is built from, as `TAKO_COMMIT`.
//!
//! Source without its git history has none. A packager then sets that variable.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=TAKO_COMMIT");
    let commit = env::var("TAKO_COMMIT").ok().or_else(checked_out);
    println!("cargo::rustc-env=TAKO_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Unpacked source may lie within the clone of another project.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would take a missing file for a changed one, at every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
