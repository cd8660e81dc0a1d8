//! Links the program under test as a position-dependent executable.
//!
//! An unoptimized build has more than a million relocations, which the loader would otherwise apply in each of the thousands
//! of processes that the tests start.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let target = |name: &str| std::env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    if (target("OS").as_str(), target("ENV").as_str()) == ("linux", "gnu") {
        println!("cargo:rustc-link-arg-bin=sheaf-under-test=-no-pie");
    }
}
