//! Cargo ignores `[build-dependencies]` unless the package has a build script.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
