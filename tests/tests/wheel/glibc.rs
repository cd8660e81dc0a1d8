//! The glibc version check, which keeps a binary that needs a recent glibc out of the wheel and the bundle.

use std::process::Command;

use sheaf_tests::ProcessOutput;
use sheaf_tests::process::run_to_completion;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");

/// Builds `program` against a library with the given symbol versions, so that the machine's own glibc does not matter.
/// Each version has one function, which is named `f0`, `f1` and so on.
fn build_program(versions: &[&str]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let (mut map, mut library, mut declarations, mut calls) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (index, version) in versions.iter().enumerate() {
        map.push(format!("GLIBC_{version} {{ f{index}; }};"));
        library.push(format!("void f{index}(void) {{}}"));
        declarations.push(format!("void f{index}(void);"));
        calls.push(format!("f{index}();"));
    }
    let program = format!("{} void _start(void) {{ {} }}", declarations.concat(), calls.concat());
    for (name, text) in [("versions.map", map.concat()), ("library.c", library.concat()), ("program.c", program)] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let compile = "cc -nostdlib -shared -fPIC -Wl,--version-script=versions.map library.c -o library.so
                   cc -nostdlib program.c ./library.so -o program";
    run_script(&folder, compile).succeeded();
    folder
}

fn run_script(folder: &tempfile::TempDir, script: &str) -> ProcessOutput {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(folder.path()).env("DEPLOY", DEPLOY).env_remove("SHEAF_GLIBC");
    run_to_completion(command)
}

#[test]
fn versions_are_compared_as_numbers() {
    let folder = build_program(&["2.2.5", "2.28", "2.9"]);
    assert_eq!(
        run_script(&folder, "\"$DEPLOY/check-glibc.sh\" program 2.28").succeeded().stdout,
        "program requires glibc 2.28\n"
    );
    let refused = run_script(&folder, "\"$DEPLOY/check-glibc.sh\" program 2.17");
    assert!(refused.code == 1 && refused.stderr.ends_with("It requires:\n  GLIBC_2.28 f1\n"), "{refused:?}");
}

#[test]
fn loader_features_and_other_files_are_rejected() {
    let folder = build_program(&["2.17", "ABI_DT_RELR"]);
    let refused = run_script(&folder, "\"$DEPLOY/check-glibc.sh\" program 2.28");
    assert!(refused.code == 1 && refused.stderr.contains("GLIBC_ABI_DT_RELR"), "{refused:?}");
    let refused = run_script(&folder, "\"$DEPLOY/check-glibc.sh\" program.c 2.28");
    assert!(refused.code == 2 && refused.stderr.contains("not a Linux binary"), "{refused:?}");
}

#[test]
fn the_bundle_rejects_a_binary_that_needs_a_newer_glibc() {
    let folder = build_program(&["2.28", "2.35"]);
    let refused = run_script(&folder, "\"$DEPLOY/vm/bundle.sh\" program bundle.tar.gz");
    assert!(refused.code == 1 && refused.stderr.contains("GLIBC_2.35 f1"), "{refused:?}");
    assert!(!folder.path().join("bundle.tar.gz").exists());
    let sha256 = run_script(&folder, "SHEAF_GLIBC=2.35 \"$DEPLOY/vm/bundle.sh\" program bundle.tar.gz").succeeded().stdout;
    let unpacked = run_script(&folder, "mkdir -m 751 host && tar -xpzf bundle.tar.gz -C host && stat -c %a host");
    assert_eq!(unpacked.succeeded().stdout.trim(), "751");
    assert_eq!(sha256, run_script(&folder, "sha256sum bundle.tar.gz | cut -d ' ' -f 1").stdout);
}
