//! The `sheaf` program.

#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod glibc;

fn main() -> std::process::ExitCode {
    sheaf_client::main()
}
