//! Tidy: every file says what it is for, rooms point one way, the words of the house.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};

/// Rooms in the order of the arrows: a room may use those of lower ranks.
const ROOMS: &[(&str, u32)] = &[
    ("learn", 0),
    ("cluster", 0),
    ("job", 1),
    ("proto", 1),
    ("dataflow", 2),
    ("query", 3),
    ("records", 3),
    ("score", 4),
    ("runtime", 4),
    ("serve", 5),
    ("coordinator", 5),
    ("worker", 5),
    ("client", 6),
    ("tests", 7),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the directory of a crate: the services are at the root, and the supporting libraries are under `crates/`.
fn crate_directory(name: &str) -> PathBuf {
    let library = root().join("crates").join(name);
    if library.exists() { library } else { root().join(name) }
}

fn rust_files(folder: &Path, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            if path.file_name().unwrap() != "target" {
                rust_files(&path, out);
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            out.push(path);
        }
    }
}

fn all_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (room, _) in ROOMS {
        rust_files(&crate_directory(room), &mut files);
    }
    files
}

fn name(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

#[test]
fn every_file_opens_by_saying_what_it_is_for() {
    let mute: Vec<String> =
        all_files().iter().filter(|f| !std::fs::read_to_string(f).unwrap().starts_with("//! ")).map(|f| name(f)).collect();
    assert!(mute.is_empty(), "files without a //! header: {mute:?}");
}

#[test]
fn no_file_is_a_room_of_its_own() {
    let long: Vec<String> = all_files()
        .iter()
        .map(|f| (std::fs::read_to_string(f).unwrap().lines().count(), f))
        .filter(|(lines, _)| *lines > 700)
        .map(|(lines, f)| format!("{} ({lines} lines)", name(f)))
        .collect();
    assert!(long.is_empty(), "past 500 lines ask what second thing moved in; past 700 this test does: {long:?}");
}

#[test]
fn arrows_point_one_way() {
    for (room, rank) in ROOMS {
        let manifest = std::fs::read_to_string(crate_directory(room).join("Cargo.toml")).unwrap();
        for (other, other_rank) in ROOMS.iter().filter(|(other, _)| other != room) {
            let uses = manifest
                .lines()
                .any(|line| line.starts_with(&format!("sheaf-{other}.")) || line.starts_with(&format!("sheaf-{other} ")));
            assert!(!uses || other_rank < rank, "{room} must not use {other}");
        }
    }
}

#[test]
fn the_scorer_links_no_server() {
    for room in ["score", "records", "dataflow"] {
        let manifest = std::fs::read_to_string(crate_directory(room).join("Cargo.toml")).unwrap();
        for server in ["sheaf-query", "sheaf-proto", "ballista", "tonic"] {
            assert!(!manifest.contains(server), "{room} must not use {server}");
        }
    }
}

/// Names of the files of a folder that say what its list is made of.
fn listed(folder: &str, line: &str) -> Vec<String> {
    let mut files = Vec::new();
    rust_files(&root().join(folder), &mut files);
    let is_one = |file: &&PathBuf| std::fs::read_to_string(file).unwrap().contains(&format!("pub const {line}"));
    files.iter().filter(is_one).map(|file| file.file_stem().unwrap().to_str().unwrap().to_owned()).collect()
}

/// A learner and a feature step are a file and a line: nothing else in the product knows their names.
#[test]
fn a_new_kind_is_a_file_and_a_line() {
    let text = |file: &str| std::fs::read_to_string(root().join(file)).unwrap();
    let learners = listed("crates/learn/src/algorithms", "ENTRY: Entry");
    assert!(
        learners.len() > 7
            && learners.iter().all(|name| text("crates/learn/src/registry.rs").contains(&format!("{name}::ENTRY")))
    );
    let steps = listed("crates/job/src/features/steps", "STEP: Step");
    let list = text("crates/job/src/features/steps/mod.rs");
    assert!(steps.len() > 19 && steps.iter().all(|name| list.contains(&format!("{name}::STEP"))));
    let checks = listed("crates/job/src/checks", "KIND: Kind");
    let list = text("crates/job/src/checks/mod.rs");
    assert!(checks.len() > 8 && checks.iter().all(|name| list.contains(&format!("{name}::KIND"))));
    // Words that say something else elsewhere.
    let words = ["sql", "drop", "keep", "normalize", "standardize", "power", "pca", "select"];
    for file in all_files().iter().filter(|file| !name(file).starts_with("tests/") && !name(file).contains("tests")) {
        let code = std::fs::read_to_string(file).unwrap();
        let code = code.split("#[cfg(test)]").next().unwrap();
        for step in steps.iter().filter(|step| !words.contains(&step.as_str())) {
            let own = name(file) == format!("crates/job/src/features/steps/{step}.rs");
            assert!(own || !code.contains(&format!("\"{step}\"")), "{} names the step {step}", name(file));
        }
    }
}

/// The product's files by name, without their tests.
fn product() -> Vec<(String, String)> {
    let code = |file: &Path| std::fs::read_to_string(file).unwrap().split("#[cfg(test)]").next().unwrap().to_owned();
    let files = all_files().into_iter().map(|file| (name(&file), code(&file)));
    files.filter(|(file, _)| file.contains("/src/") && !file.contains("tests")).collect()
}

#[test]
fn learners_checks_and_metrics_are_named_where_they_live() {
    let (product, mut strays) = (product(), Vec::new());
    let mut only_in = |word: &str, homes: &[&str]| {
        let quoted = format!("\"{word}\"");
        let others = product.iter().filter(|(file, _)| !homes.iter().any(|home| file.starts_with(*home)));
        strays.extend(others.filter(|(_, code)| code.contains(&quoted)).map(|(file, _)| format!("{file} names {word}")));
    };
    for learner in sheaf_learn::registry::learners() {
        only_in(learner.name, &[&format!("crates/learn/src/algorithms/{}.rs", learner.name)]);
    }
    // Words that say something else elsewhere.
    let words = ["length", "null_fraction", "range", "regex", "sql"];
    for check in sheaf_job::reference::KINDS.iter().filter(|check| !words.contains(&check.name)) {
        only_in(check.name, &[&format!("crates/job/src/checks/{}.rs", check.name)]);
    }
    // Also objectives, figures of drift, aims of a threshold, and what comparisons and reports single out.
    let words = ["map", "mape", "ks", "selection_rate", "precision", "recall", "f1", "auc"];
    for metric in sheaf_learn::metrics::all().filter(|metric| !words.contains(&metric.name)) {
        only_in(metric.name, &["crates/learn/src/metrics/"]);
    }
    assert!(strays.is_empty(), "{strays:#?}");
}

/// A `match` over all kinds would have to hear of a new one.
#[test]
fn no_file_lists_the_kinds_of_model() {
    for (file, code) in product() {
        let lists = sheaf_learn::model::KINDS.iter().all(|(kind, _)| code.contains(&format!("Model::{kind}(")));
        assert!(!lists, "{file} names every kind of model: ask `Kind` instead");
    }
}

#[test]
fn pure_rooms_stay_pure() {
    for room in ["learn", "cluster"] {
        let manifest = std::fs::read_to_string(crate_directory(room).join("Cargo.toml")).unwrap();
        let dependencies = manifest.split("[dev-dependencies]").next().unwrap();
        for banned in ["tokio", "tonic", "arrow", "rand", "chrono", "object_store"] {
            assert!(!dependencies.lines().any(|l| l.starts_with(banned)), "{room} must not depend on {banned}");
        }
        let mut files = Vec::new();
        rust_files(&crate_directory(room).join("src"), &mut files);
        for file in files {
            let text = std::fs::read_to_string(&file).unwrap();
            let code = text.split("#[cfg(test)]").next().unwrap();
            for banned in ["std::fs", "std::net", "SystemTime", "Instant::now", "std::thread"] {
                assert!(!code.contains(banned), "{} uses {banned}", name(&file));
            }
        }
    }
}

#[test]
fn kernels_call_no_library_functions() {
    let mut files = Vec::new();
    rust_files(&root().join("crates/learn/src/kernels"), &mut files);
    rust_files(&root().join("crates/learn/src/math"), &mut files);
    files.push(root().join("crates/learn/src/math.rs"));
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let code = text.split("#[cfg(test)]").next().unwrap();
        let of_libm = "exp exp2 exp_m1 ln ln_1p log log2 log10 powf powi cbrt hypot sin cos tan sin_cos asin acos atan atan2 \
                       sinh cosh tanh asinh acosh atanh mul_add";
        // Products of matrices are chains of fused products, with registers of their own.
        let fuses = name(&file) == "crates/learn/src/kernels/level/single.rs";
        let of_libm = if fuses { of_libm.trim_end_matches("mul_add") } else { of_libm };
        for banned in of_libm.split_whitespace().flat_map(|name| [format!(".{name}("), format!("f64::{name}")]) {
            assert!(!code.contains(&banned), "{} calls {banned}, whose bits vary by machine", name(&file));
        }
    }
}

#[test]
fn no_unfinished_work() {
    for file in all_files().into_iter().filter(|f| !f.ends_with("tidy.rs")) {
        // The only reason to ignore a test is that it belongs to the full tier.
        let text = std::fs::read_to_string(&file).unwrap().replace("#[ignore = \"full tier\"]", "");
        for banned in ["todo!(", "unimplemented!(", "#[ignore", "thread::sleep(Duration::from_secs"] {
            assert!(!text.contains(banned), "{} holds {banned}", name(&file));
        }
    }
}

/// With `autotests = false`, Cargo silently skips a test file that no binary includes.
#[test]
fn every_integration_test_file_is_in_the_one_test_binary_of_its_crate() {
    for (room, _) in ROOMS {
        let manifest = std::fs::read_to_string(crate_directory(room).join("Cargo.toml")).unwrap();
        assert!(manifest.contains("\nautotests = false\n"), "{room}/Cargo.toml must set `autotests = false`");
        assert!(
            manifest.matches("[[test]]").count() <= 1,
            "{room} has several integration-test binaries; make them modules of one"
        );
        let folder = crate_directory(room).join("tests");
        if !folder.exists() {
            continue;
        }
        let mut files = Vec::new();
        rust_files(&folder, &mut files);
        for file in files.iter().filter(|file| !file.ends_with("main.rs")) {
            let module = if file.ends_with("mod.rs") { file.parent().unwrap().to_owned() } else { file.with_extension("") };
            let (parent, stem) = (module.parent().unwrap(), module.file_name().unwrap().to_str().unwrap());
            let parents = [parent.join("main.rs"), parent.join("mod.rs"), parent.with_extension("rs")];
            let mut sources = parents.iter().filter(|path| path.exists()).map(|path| std::fs::read_to_string(path).unwrap());
            let is_module = sources.any(|source| source.lines().any(|line| line == format!("mod {stem};")));
            let is_root = manifest.contains(&format!("path = \"tests/{stem}.rs\""));
            assert!(is_module || is_root, "{} is never compiled; add `mod {stem};` to its parent module", name(file));
        }
    }
}
