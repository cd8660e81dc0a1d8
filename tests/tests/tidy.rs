//! Repository rules that the compiler does not enforce: crate layering, import cycles, file headers and naming.
//!
//! The checks read the source files as text and assume that `rustfmt` has formatted them.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The crates and their layers. A crate may depend only on crates in lower layers.
const CRATE_LAYERS: &[(&str, u32)] = &[
    ("cluster-scheduler", 0),
    ("errors", 0),
    ("text", 0),
    ("model-spec", 1),
    ("numeric", 1),
    ("proto", 1),
    ("cluster-runtime", 2),
    ("data-demo", 2),
    ("learn-core", 2),
    ("table-spec", 2),
    ("data-storage", 3),
    ("forecast", 3),
    ("learn-statistics", 3),
    ("learn-trees", 3),
    ("sql-core", 3),
    ("sql-spec", 3),
    ("cluster-consensus", 4),
    ("data-formats", 4),
    ("learn", 4),
    ("python-host", 4),
    ("sql-syntax", 4),
    ("data-adbc", 5),
    ("data-output", 5),
    ("job-spec", 5),
    ("sql-spill", 5),
    ("cluster-providers", 6),
    ("model-registry", 6),
    ("sql-functions", 6),
    ("cluster-requests", 7),
    ("model-alerts", 7),
    ("model-report", 7),
    ("sql-operators", 7),
    ("sql-spark", 7),
    ("sql-planner", 8),
    ("data-shards", 9),
    ("data-features", 10),
    ("sql-distributed", 10),
    ("cluster-ui", 11),
    ("model-interop", 11),
    ("model-score", 11),
    ("coordinator", 12),
    ("model-serve", 12),
    ("worker", 12),
    ("client", 13),
    ("tests", 14),
];

/// The crates that compute models. Their results must not depend on the machine.
const NUMERICAL_CRATES: [&str; 7] = ["numeric", "text", "model-spec", "learn-core", "learn-statistics", "learn-trees", "learn"];

/// The maximum length of a crate's `src` directory, including its unit tests.
const MAX_CRATE_LINES: usize = 40_000;

/// The maximum length of a source file.
const MAX_FILE_LINES: usize = 700;

/// A Rust source file.
struct SourceFile {
    /// The path relative to the repository root.
    path: String,
    text: String,
}

impl SourceFile {
    /// Returns the text before the inline test module.
    fn code(&self) -> &str {
        let is_inline_module = |start: &usize| {
            let item = self.text[*start..].lines().find(|line| !line.starts_with("#["));
            item.is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
        };
        let start = self.text.match_indices("\n#[cfg(test)]\n").map(|(start, _)| start + 1).find(is_inline_module);
        &self.text[..start.unwrap_or(self.text.len())]
    }

    /// Returns the file name without its extension.
    fn stem(&self) -> &str {
        self.path.rsplit('/').next().unwrap().trim_end_matches(".rs")
    }

    /// Returns whether the file is a test, or a module that contains only tests.
    fn is_test(&self) -> bool {
        self.stem() == "tests" || self.path.contains("/tests/")
    }
}

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the directory of a crate: the services are at the root, and the supporting libraries are under `crates/`.
fn crate_directory(name: &str) -> PathBuf {
    let library = repository_root().join("crates").join(name);
    if library.exists() { library } else { repository_root().join(name) }
}

fn read_manifest(name: &str) -> String {
    std::fs::read_to_string(crate_directory(name).join("Cargo.toml")).unwrap()
}

/// Reads all Rust files below a directory.
fn read_sources(directory: &Path) -> Vec<SourceFile> {
    let mut files = Vec::new();
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") {
            files.extend(read_sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            files.push(SourceFile { path: path.strip_prefix(repository_root()).unwrap().display().to_string(), text });
        }
    }
    files
}

fn read_all_sources() -> Vec<SourceFile> {
    CRATE_LAYERS.iter().flat_map(|(name, _)| read_sources(&crate_directory(name))).collect()
}

/// Reads the files in a crate's `src` directory, except for modules that contain only tests.
fn read_crate_sources(name: &str) -> Vec<SourceFile> {
    read_sources(&crate_directory(name).join("src")).into_iter().filter(|file| !file.is_test()).collect()
}

/// Reads the files that are compiled into the `sheaf` program.
fn read_production_sources() -> Vec<SourceFile> {
    CRATE_LAYERS.iter().filter(|(name, _)| *name != "tests").flat_map(|(name, _)| read_crate_sources(name)).collect()
}

/// Returns the identifier at the start of a string, which may be empty.
fn leading_identifier(text: &str) -> &str {
    &text[..text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len())]
}

/// Returns the nodes of a directed graph that can be reached from `start` over at least one edge.
fn find_reachable<'a>(graph: &'a BTreeMap<String, BTreeSet<String>>, start: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(node) = pending.pop() {
        pending.extend(graph.get(node).into_iter().flatten().map(String::as_str).filter(|next| reached.insert(*next)));
    }
    reached
}

#[test]
fn every_file_has_a_module_header() {
    let files = read_all_sources();
    let missing: Vec<&str> = files.iter().filter(|file| !file.text.starts_with("//! ")).map(|file| file.path.as_str()).collect();
    assert!(missing.is_empty(), "files without a `//!` header: {missing:#?}");
}

#[test]
fn every_logged_warning_has_a_diagnostic_code() {
    let lacks_code = |file: &SourceFile| {
        let mut calls = ["warn!(", " error!(", "::error!("].into_iter().flat_map(|name| file.code().split(name).skip(1));
        calls.any(|arguments| !arguments.trim_start().trim_start_matches('%').starts_with("code"))
    };
    let paths: Vec<String> = read_production_sources().into_iter().filter(lacks_code).map(|file| file.path).collect();
    assert!(paths.is_empty(), "start each warning in these files with `code = %DiagnosticCode::...`: {paths:#?}");
}

#[test]
fn plan_traversals_are_type_erased() {
    let generic_uses = ["TreeNode,", "TreeNode}", "TreeNode;", ".map_expressions(", ".transform_up_with_subqueries("];
    let is_generic = |file: &SourceFile| file.stem() != "traversal" && generic_uses.iter().any(|text| file.code().contains(text));
    let files = ["sql-core", "sql-operators", "sql-planner", "sql-distributed"].into_iter().flat_map(read_crate_sources);
    let paths: Vec<String> = files.filter(is_generic).map(|file| file.path).collect();
    assert!(paths.is_empty(), "use `sheaf_sql_core::traversal`, which compiles each traversal once, in these files: {paths:#?}");
}

#[test]
fn no_file_exceeds_the_line_limit() {
    let is_long = |file: &SourceFile| file.text.lines().count() > MAX_FILE_LINES;
    let paths: Vec<String> = read_all_sources().into_iter().filter(is_long).map(|file| file.path).collect();
    assert!(paths.is_empty(), "split these files, which have more than {MAX_FILE_LINES} lines: {paths:#?}");
}

#[test]
fn no_crate_exceeds_the_line_limit() {
    for (name, _) in CRATE_LAYERS {
        let lines: usize = read_sources(&crate_directory(name).join("src")).iter().map(|file| file.text.lines().count()).sum();
        assert!(lines <= MAX_CRATE_LINES, "split {name}, which has {lines} lines of source; the limit is {MAX_CRATE_LINES}");
    }
}

#[test]
fn every_library_crate_has_a_layer() {
    for entry in std::fs::read_dir(repository_root().join("crates")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let has_layer = CRATE_LAYERS.iter().any(|(known, _)| *known == name);
        assert!(has_layer || name == "workspace-hack", "add `{name}` to CRATE_LAYERS");
    }
}

#[test]
fn crates_depend_only_on_lower_layers() {
    for (name, layer) in CRATE_LAYERS {
        let manifest = read_manifest(name);
        let dependencies: Vec<&str> = manifest.lines().filter_map(|line| line.split(['.', ' ']).next()).collect();
        for (other, other_layer) in CRATE_LAYERS {
            let is_dependency = dependencies.contains(&format!("sheaf-{other}").as_str());
            assert!(!is_dependency || other_layer < layer, "{name} must not depend on {other}");
        }
    }
}

#[test]
fn scoring_crates_do_not_depend_on_server_crates() {
    let data_layer = CRATE_LAYERS.iter().map(|(name, _)| *name).filter(|name| name.starts_with("data-"));
    for name in data_layer.chain(["sql-planner", "cluster-requests", "model-registry", "model-interop", "model-score"]) {
        let manifest = read_manifest(name);
        for server in ["sheaf-sql-distributed", "sheaf-proto", "ballista", "tonic"] {
            assert!(!manifest.contains(server), "{name} must not depend on {server}");
        }
    }
}

/// Returns the dependencies of each package in `Cargo.lock`, including dev-dependencies. Versions are not distinguished.
fn read_locked_dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let lock = std::fs::read_to_string(repository_root().join("Cargo.lock")).unwrap();
    let mut graph = BTreeMap::<String, BTreeSet<String>>::new();
    for package in lock.split("[[package]]\nname = \"").skip(1) {
        // A dependency is listed as ` "name",` or as ` "name version",`.
        let dependencies = package.lines().filter_map(|line| line.strip_prefix(" \"")?.split(['"', ' ']).next());
        graph.entry(package.split('"').next().unwrap().to_owned()).or_default().extend(dependencies.map(str::to_owned));
    }
    graph
}

#[test]
fn serve_does_not_depend_on_ballista_transitively() {
    let graph = read_locked_dependencies();
    let find_ballista =
        |package: &str| find_reachable(&graph, package).into_iter().find(|name| name.starts_with("ballista")).map(str::to_owned);
    assert!(
        graph.contains_key("sheaf-model-serve") && find_ballista("sheaf-client").is_some(),
        "Cargo.lock was not parsed correctly"
    );
    assert_eq!(find_ballista("sheaf-model-serve"), None, "find the path with `cargo tree -p sheaf-model-serve -i ballista-core`");
}

/// Asserts that a crate does not depend on a package, even indirectly or in its tests.
fn assert_independent(graph: &BTreeMap<String, BTreeSet<String>>, name: &str, banned: &str) {
    let package = format!("sheaf-{name}");
    assert!(graph.contains_key(&package) && graph.contains_key(banned), "Cargo.lock lacks {package} or {banned}");
    assert!(
        !find_reachable(graph, &package).contains(banned),
        "{name} must not depend on {banned}; find the path with `cargo tree -p {package} -i {banned}`"
    );
}

/// Editing a learner must not rebuild these crates, or those that they depend on.
#[test]
fn storage_formats_sql_and_rpc_do_not_depend_on_the_learners() {
    let graph = read_locked_dependencies();
    for name in ["data-output", "data-shards", "sql-distributed", "proto", "cluster-runtime", "cluster-consensus"] {
        for learners in ["sheaf-learn", "sheaf-learn-core", "sheaf-learn-statistics", "sheaf-learn-trees"] {
            assert_independent(&graph, name, learners);
        }
    }
}

#[test]
fn rpc_does_not_depend_on_datafusion() {
    let graph = read_locked_dependencies();
    for name in ["proto", "cluster-runtime"] {
        assert_independent(&graph, name, "datafusion-common");
    }
}

/// Returns the first segment of each path in a use tree: `a` and `c` for `{a::b, c::{d, e}}`.
fn list_first_segments(tree: &str) -> Vec<&str> {
    if !tree.starts_with('{') {
        return vec![leading_identifier(tree)];
    }
    let (mut segments, mut depth) = (Vec::new(), 0);
    for (at, c) in tree.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => segments.push(leading_identifier(tree[at + 1..].trim_start())),
            _ => {}
        }
    }
    segments
}

/// Returns, for each module of a crate, the siblings that its non-test code or that of its descendants refers to.
fn build_import_graph(name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut graph = BTreeMap::<String, BTreeSet<String>>::new();
    for file in read_crate_sources(name) {
        let relative = file.path.split_once("/src/").unwrap().1.trim_end_matches(".rs").trim_end_matches("/mod");
        let module_path: Vec<&str> = relative.split('/').collect();
        let lines: Vec<&str> = file.code().lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let code = lines.join("\n");
        for (depth, module) in module_path.iter().enumerate() {
            let parent: String = module_path[..depth].iter().map(|segment| format!("{segment}::")).collect();
            // A path reaches the parent from the crate root, or through one `super::` for each level of nesting.
            for prefix in [format!("crate::{parent}"), "super::".repeat(module_path.len() - depth)] {
                let starts = code.match_indices(&prefix).map(|(at, _)| at).filter(|at| !code[..*at].ends_with("::"));
                let targets = starts.flat_map(|at| list_first_segments(&code[at + prefix.len()..]));
                let siblings = targets.filter(|target| target != module).map(|target| format!("{name}::{parent}{target}"));
                graph.entry(format!("{name}::{parent}{module}")).or_default().extend(siblings);
            }
        }
    }
    graph
}

#[test]
fn use_trees_are_split_at_their_top_level() {
    assert_eq!(list_first_segments("stores::{Remote, Stores};"), ["stores"]);
    assert_eq!(list_first_segments("{a::b,\n    c::{d, e}, f};\nfn g(h: u8, i: u8) {}"), ["a", "c", "f"]);
}

#[test]
fn sibling_modules_form_no_import_cycles() {
    let mut cyclic_children = BTreeMap::<String, Vec<String>>::new();
    for (name, _) in CRATE_LAYERS {
        let graph = build_import_graph(name);
        for module in graph.keys().filter(|module| find_reachable(&graph, module).contains(module.as_str())) {
            let (parent, child) = module.rsplit_once("::").unwrap();
            cyclic_children.entry(parent.to_owned()).or_default().push(child.to_owned());
        }
    }
    assert!(cyclic_children.is_empty(), "move the shared items of these import cycles to a lower module: {cyclic_children:#?}");
}

/// Returns the files of a crate that declare a public constant of this name.
fn find_declaring_files(name: &str, constant: &str) -> Vec<SourceFile> {
    let declaration = format!("\npub const {constant}: ");
    read_crate_sources(name).into_iter().filter(|file| file.code().contains(&declaration)).collect()
}

#[test]
fn every_learner_feature_step_and_check_is_registered() {
    for (name, constant, at_least) in [("learn", "ENTRY", 8), ("job-spec", "STEP", 20), ("job-spec", "KIND", 9)] {
        let (declaring, sources) = (find_declaring_files(name, constant), read_crate_sources(name));
        assert!(declaring.len() >= at_least, "only {} files of {name} declare `{constant}`", declaring.len());
        let count_entries = |registry: &&SourceFile| registry.code().matches(&format!("::{constant},")).count();
        let registry = sources.iter().max_by_key(count_entries).unwrap();
        for file in declaring {
            let entry = format!("{}::{constant}", file.stem());
            assert!(registry.code().contains(&entry), "add `{entry}` to {}", registry.path);
        }
    }
}

/// Adding a learner, a feature step, a check or a metric must not require changes elsewhere.
#[test]
fn names_of_learners_steps_checks_and_metrics_appear_only_where_they_are_defined() {
    let (sources, mut violations) = (read_production_sources(), Vec::new());
    let texts: Vec<BTreeSet<&str>> = sources.iter().map(|file| file.code().split('"').collect()).collect();
    let mut allow_only_in = |word: &str, home: &str| {
        let others = sources.iter().zip(&texts).filter(|(file, texts)| !file.path.contains(home) && texts.contains(word));
        violations.extend(others.map(|(file, _)| format!("{} contains \"{word}\"", file.path)));
    };
    // `auto` is also a value of many parameters.
    for learner in sheaf_learn::registry::learners().filter(|learner| learner.name != "auto") {
        allow_only_in(learner.name, &format!("/algorithms/{}.rs", learner.name));
    }
    // The names in the `ambiguous` lists also have unrelated meanings.
    let ambiguous = ["sql", "drop", "keep", "rename", "normalize", "standardize", "power", "pca", "select", "binarize", "python"];
    for step in find_declaring_files("job-spec", "STEP").iter().filter(|step| !ambiguous.contains(&step.stem())) {
        allow_only_in(step.stem(), &step.path);
    }
    let ambiguous = ["length", "null_fraction", "range", "regex", "sql"];
    for check in sheaf_job_spec::reference::KINDS.iter().filter(|check| !ambiguous.contains(&check.name)) {
        allow_only_in(check.name, &format!("/checks/{}.rs", check.name));
    }
    // These are also objectives, drift metrics, threshold goals or columns of model tables, or reports single them out.
    let ambiguous = ["map", "mape", "ks", "selection_rate", "precision", "recall", "f1", "auc", "log_likelihood", "sse", "loss"];
    for metric in sheaf_learn::metrics::all_metrics().filter(|metric| !ambiguous.contains(&metric.name)) {
        allow_only_in(metric.name, "learn/src/metrics/");
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// A `match` over all model variants would have to change for every new one.
#[test]
fn no_file_matches_on_every_model_variant() {
    for file in read_production_sources() {
        let lists_all = sheaf_learn::model::KINDS.iter().all(|(kind, _)| file.code().contains(&format!("Model::{kind}(")));
        assert!(!lists_all, "{} matches on every model variant; add a method to the models' trait instead", file.path);
    }
}

#[test]
fn pure_crates_use_no_io_clocks_or_threads() {
    for name in NUMERICAL_CRATES.into_iter().chain(["cluster-scheduler"]) {
        let manifest = read_manifest(name);
        let dependencies = manifest.split("[dev-dependencies]").next().unwrap();
        for banned in ["tokio", "tonic", "arrow", "rand", "chrono", "object_store"] {
            assert!(!dependencies.lines().any(|line| line.starts_with(banned)), "{name} must not depend on {banned}");
        }
        for file in read_crate_sources(name) {
            for banned in ["std::fs", "std::net", "SystemTime", "Instant::now", "std::thread"] {
                assert!(!file.code().contains(banned), "{} uses {banned}", file.path);
            }
        }
    }
}

/// The results of libm functions differ between platforms, so models would not be bit-for-bit reproducible.
#[test]
fn numerical_crates_call_no_libm_functions() {
    let banned = "exp exp2 exp_m1 ln ln_1p log log2 log10 powf powi cbrt hypot sin cos tan sin_cos asin acos atan atan2 \
                  sinh cosh tanh asinh acosh atanh";
    let calls = |file: &SourceFile, function: &str| {
        let is_named_after = |prefix: &str| file.code().split(prefix).skip(1).any(|rest| leading_identifier(rest) == function);
        file.code().contains(&format!(".{function}(")) || is_named_after("f64::") || is_named_after("f32::")
    };
    let files: Vec<SourceFile> = NUMERICAL_CRATES.into_iter().flat_map(read_crate_sources).collect();
    for file in &files {
        for function in banned.split_whitespace() {
            assert!(!calls(file, function), "{} calls `{function}`; use the implementation in `math`", file.path);
        }
    }
    // Matrix multiplication is defined as chains of fused multiply-adds. Its `f32` SIMD type is the only place for them.
    let fused: Vec<&str> = files.iter().filter(|file| calls(file, "mul_add")).map(|file| file.path.as_str()).collect();
    assert!(matches!(fused[..], [path] if path.contains("/simd/")), "only one SIMD file may call `mul_add`: {fused:?}");
}

#[test]
fn no_file_contains_stubs_ignored_tests_or_long_sleeps() {
    for file in read_all_sources().into_iter().filter(|file| !file.path.ends_with(file!())) {
        // The only reason to ignore a test is that it belongs to the full tier.
        let text = file.text.replace("#[ignore = \"full tier\"]", "");
        for banned in ["todo!(", "unimplemented!(", "#[ignore", "thread::sleep(Duration::from_secs"] {
            assert!(!text.contains(banned), "{} contains {banned}", file.path);
        }
    }
}

/// With `autotests = false`, Cargo silently skips a test file that no binary includes.
#[test]
fn every_integration_test_file_is_in_the_one_test_binary_of_its_crate() {
    for (name, _) in CRATE_LAYERS {
        let manifest = read_manifest(name);
        assert!(manifest.contains("\nautotests = false\n"), "{name}/Cargo.toml must set `autotests = false`");
        assert!(
            manifest.matches("[[test]]").count() <= 1,
            "{name} has several integration-test binaries; make them modules of one"
        );
        let directory = crate_directory(name).join("tests");
        if !directory.exists() {
            continue;
        }
        for file in read_sources(&directory).iter().filter(|file| file.stem() != "main") {
            let module = repository_root().join(file.path.trim_end_matches(".rs").trim_end_matches("/mod"));
            let (parent, stem) = (module.parent().unwrap(), module.file_name().unwrap().to_str().unwrap());
            let parents = [parent.join("main.rs"), parent.join("mod.rs"), parent.with_extension("rs")];
            let mut sources = parents.iter().filter(|path| path.exists()).map(|path| std::fs::read_to_string(path).unwrap());
            let is_module = sources.any(|source| source.lines().any(|line| line == format!("mod {stem};")));
            let is_root = manifest.contains(&format!("path = \"tests/{stem}.rs\""));
            assert!(is_module || is_root, "{} is never compiled; add `mod {stem};` to its parent module", file.path);
        }
    }
}
