//! The binary under test. It calls the client's `main`, so that `cargo test` does not need a separate build of `sheaf`.

fn main() -> std::process::ExitCode {
    sheaf_client::main()
}
