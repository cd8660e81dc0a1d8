//! Selection of the local files that make up a job's code, its lock file and its pretrained weights.

use std::path::{Path, PathBuf};

use sheaf_errors::format_error_chain;
use sheaf_model_report::format;
use walkdir::{DirEntry, WalkDir};

/// Files, each with its name in a bundle.
pub(super) type NamedFiles = Vec<(String, PathBuf)>;

const MAX_CODE_FILES: usize = 10_000;
/// The suffixes of each format of weights, in order of preference. A repository often has the same weights in several.
const WEIGHT_FORMATS: &[&[&str]] = &[
    &[".safetensors"],
    &[".keras"],
    &[".weights.h5"],
    &[".pt"],
    &[".pth"],
    &[".bin"],
    &[".h5"],
    &[".ckpt"],
    &[".onnx", ".onnx_data", ".onnx.data"],
    &[".gguf"],
    &[".msgpack"],
    &[".tflite"],
    &[".ot"],
];

/// Lists a directory of code, or a single module. `excluded` holds canonical paths.
pub(super) fn list_code(path: &Path, excluded: &[PathBuf]) -> Result<NamedFiles, String> {
    let root = path.canonicalize().map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let files = match path.file_name().filter(|_| root.is_file()) {
        Some(name) => vec![(name.to_string_lossy().into_owned(), root)],
        None => {
            let is_excluded = |path: &Path| is_ignored(path) || path.canonicalize().is_ok_and(|path| excluded.contains(&path));
            list_directory(&root, &is_excluded, MAX_CODE_FILES)?
        }
    };
    if !files.iter().any(|(name, _)| name.ends_with(".py")) {
        return Err(format!("{} has no Python modules; name a .py file, or a directory that has some", path.display()));
    }
    Ok(files)
}

/// Lists a lock file and its project file.
pub(super) fn list_lock(path: &Path) -> Result<NamedFiles, String> {
    let hint = "list the packages in pyproject.toml, run `uv lock`, and name the uv.lock next to it";
    if path.extension().is_none_or(|extension| extension != "lock") {
        return Err(format!("{} is not a lock file of uv; {hint}", path.display()));
    }
    let files =
        vec![("uv.lock".to_owned(), path.to_owned()), ("pyproject.toml".to_owned(), path.with_file_name("pyproject.toml"))];
    match files.iter().find(|(_, path)| !path.is_file()) {
        Some((_, missing)) => Err(format!("{} not found; {hint}", missing.display())),
        None => Ok(files),
    }
}

/// Lists a file, or all visible files of a directory. A single file is renamed, so that only its suffix affects the model hash.
pub(super) fn list_weights(path: &Path) -> Result<NamedFiles, String> {
    if path.is_file() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let suffix = if name.ends_with(".weights.h5") { ".weights.h5" } else { name.rfind('.').map_or("", |dot| &name[dot..]) };
        return Ok(vec![(format!("model{suffix}"), path.to_owned())]);
    }
    let files = list_directory(path, &is_hidden, usize::MAX)?;
    if files.is_empty() {
        return Err(format!("{} has no files; name the folder that the model was saved to", path.display()));
    }
    Ok(files)
}

/// Keeps the files of a hub repository, except for the weights in other formats than the preferred one that it has.
pub(super) fn select_one_format(mut names: Vec<String>) -> Vec<String> {
    let preferred = names.iter().filter_map(|name| find_weight_format(name)).min();
    names.retain(|name| find_weight_format(name).is_none_or(|format| Some(format) == preferred));
    names
}

/// Returns the index of a file's format in [`WEIGHT_FORMATS`].
fn find_weight_format(name: &str) -> Option<usize> {
    WEIGHT_FORMATS.iter().position(|suffixes| suffixes.iter().any(|suffix| name.ends_with(suffix)))
}

/// Returns whether a name is that of a model's file.
pub(super) fn is_model_file(name: &str) -> bool {
    find_weight_format(name).is_some()
}

/// Fails if the files together are larger than `max_bytes`.
pub(super) fn check_size(files: &[(String, PathBuf)], max_bytes: u64) -> Result<(), String> {
    let (mut total, mut largest) = (0, (0, ""));
    for (name, path) in files {
        let bytes = path.metadata().map_err(|error| format!("cannot read {}: {error}", path.display()))?.len();
        total += bytes;
        largest = largest.max((bytes, name.as_str()));
    }
    if total <= max_bytes {
        return Ok(());
    }
    let [total, limit, size] = [total, max_bytes, largest.0].map(format::bytes);
    Err(format!("the files have {total}, and the limit is {limit}; remove or shrink the largest, {} ({size})", largest.1))
}

fn list_directory(root: &Path, is_excluded: &dyn Fn(&Path) -> bool, max_files: usize) -> Result<NamedFiles, String> {
    let is_included = |entry: &DirEntry| entry.depth() == 0 || !is_excluded(entry.path());
    let mut files = Vec::new();
    for entry in WalkDir::new(root).follow_links(true).into_iter().filter_entry(is_included) {
        let path = match entry {
            Ok(entry) if entry.file_type().is_file() => entry.into_path(),
            Ok(_) => continue,
            // The lock files of some editors are hidden links without a target.
            Err(error) if error.depth() > 0 && error.path().is_some_and(is_excluded) => continue,
            Err(error) => return Err(format!("cannot list {}: {}", root.display(), format_error_chain(&error))),
        };
        let name = path.strip_prefix(root).ok().and_then(Path::to_str).map(str::to_owned);
        files.push((name.ok_or_else(|| format!("the name of {} is not UTF-8; rename it", path.display()))?, path));
        if files.len() > max_files {
            return Err(format!(
                "{} has more than {max_files} files; move what the job needs to its own directory",
                root.display()
            ));
        }
    }
    Ok(files)
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Returns whether a path is hidden, generated, a notebook, a virtual environment or a store.
fn is_ignored(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_document =
        |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().strip_suffix(".json").is_some_and(|stem| stem.len() == 64);
    is_hidden(path)
        || ["__pycache__", "node_modules"].contains(&&*name)
        || [".pyc", ".egg-info", ".ipynb", "~"].iter().any(|suffix| name.ends_with(suffix))
        || ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"].iter().any(|marker| path.join(marker).exists())
        || path.join("objects").read_dir().is_ok_and(|entries| entries.flatten().any(is_document))
}
