//! The command line and the environment variables of a subprocess.

use std::path::Path;
use std::process::Command;

const BOOTSTRAP: &str = "import sys; sys.path[0] = sys.argv.pop(); from sheaf_runner.server import main; main()";

/// The variables that every subprocess inherits. The operator lists further ones in `SHEAF_PYTHON_VARIABLES`.
const INHERITED: &[&str] = &["PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH"];

/// The prefixes of the variables that only the installation of packages inherits, in either case.
const INSTALLER_PREFIXES: &[&str] =
    &["UV_", "SSL_CERT_", "XDG_", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "SHEAF_PYTHON_CACHE"];

/// The settings of every subprocess. Most make results independent of the machine's cores, locale and time zone.
const PINNED: &[(&str, &str)] = &[
    ("PYTHONHASHSEED", "0"),
    ("PYTHONUTF8", "1"),
    ("TZ", "UTC"),
    ("OMP_NUM_THREADS", "1"),
    ("OPENBLAS_NUM_THREADS", "1"),
    ("MKL_NUM_THREADS", "1"),
    ("VECLIB_MAXIMUM_THREADS", "1"),
    ("NUMEXPR_NUM_THREADS", "1"),
    ("RAYON_NUM_THREADS", "1"),
    ("POLARS_MAX_THREADS", "1"),
    ("TF_NUM_INTRAOP_THREADS", "1"),
    ("TF_NUM_INTEROP_THREADS", "1"),
    ("TOKENIZERS_PARALLELISM", "false"),
    ("CUBLAS_WORKSPACE_CONFIG", ":4096:8"),
    ("KERAS_BACKEND", "tensorflow"),
    ("TF_CPP_MIN_LOG_LEVEL", "2"),
    // Without these, glibc unmaps the buffers of each call, and the next call has a page fault for each of their pages.
    ("MALLOC_TRIM_THRESHOLD_", "268435456"),
    ("MALLOC_MMAP_THRESHOLD_", "33554432"),
];

/// Settings that make a processor with AVX-512 run the same kernels as one with only AVX2.
const AVX2_PINNED: &[(&str, &str)] = &[
    ("ATEN_CPU_CAPABILITY", "avx2"),
    ("MKL_ENABLE_INSTRUCTIONS", "AVX2"),
    ("MKL_CBWR", "AVX2"),
    ("ONEDNN_MAX_CPU_ISA", "AVX2"),
    ("OPENBLAS_CORETYPE", "Haswell"),
    // NumPy 2.4 renamed its targets. Each version ignores the names that it does not know.
    ("NPY_DISABLE_CPU_FEATURES", "X86_V4 AVX512F AVX512CD AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR"),
];

#[cfg(target_arch = "x86_64")]
fn has_avx2() -> bool {
    std::arch::is_x86_feature_detected!("avx2") && std::arch::is_x86_feature_detected!("fma")
}

#[cfg(not(target_arch = "x86_64"))]
fn has_avx2() -> bool {
    false
}

/// Returns the command that runs the package in the directory `runner`. Without `gpu`, it sees no GPU.
pub(crate) fn build_command(wrapper: &[String], interpreter: &Path, runner: &Path, gpu: Option<&str>) -> Command {
    let mut pinned: Vec<(&str, &str)> = PINNED.to_vec();
    let is_native = std::env::var_os("SHEAF_PYTHON_ISA").is_some_and(|value| value == "native");
    if has_avx2() && !is_native {
        pinned.extend_from_slice(AVX2_PINNED);
    }
    pinned.push(("CUDA_VISIBLE_DEVICES", gpu.unwrap_or_default()));
    let mut command = Command::new(wrapper.first().map_or(interpreter, Path::new));
    if let Some((_, arguments)) = wrapper.split_first() {
        // A wrapper such as sudo resets the variables, so they are set again inside it.
        command.args(arguments).arg("env").args(pinned.iter().map(|(name, value)| format!("{name}={value}"))).arg(interpreter);
    }
    command.args(["-u", "-c", BOOTSTRAP]).arg(runner).env_clear();
    let listed = std::env::var("SHEAF_PYTHON_VARIABLES").unwrap_or_default();
    inherit(&mut command, |name| INHERITED.contains(&name) || listed.split(',').any(|entry| entry.trim() == name));
    command.envs(pinned);
    command
}

/// Passes on the settings for package indexes, which may contain credentials.
pub(crate) fn inherit_installer_variables(command: &mut Command) {
    inherit(command, |name| INSTALLER_PREFIXES.iter().any(|prefix| name.to_ascii_uppercase().starts_with(*prefix)));
}

fn inherit(command: &mut Command, is_inherited: impl Fn(&str) -> bool) {
    command.envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(&is_inherited)));
}
