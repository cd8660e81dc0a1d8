//! Secret references: `${secret:NAME}` in a connection that the cluster stores, which a node resolves each time it connects.
//!
//! The *source* of a node's secrets is a directory with one file per name, or a program that prints the secret that its argument
//! names. Nothing is cached, so a rotated secret needs no restart.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// The environment variable that names the source.
pub const SECRETS_VARIABLE: &str = "SHEAF_SECRETS";
/// The source without that variable, which is where Docker mounts secrets.
pub const DEFAULT_SOURCE: &str = "/run/secrets";

const REFERENCE_START: &str = "${secret:";
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces each reference in a text by the result of `look_up`. A user or a password in a URL is percent-encoded.
pub(crate) fn substitute(text: &str, look_up: &mut dyn FnMut(&str) -> String) -> Result<String, String> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, reference)) = rest.split_once(REFERENCE_START) {
        let is_valid = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphanumeric())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let (name, after) = reference.split_once('}').filter(|(name, _)| is_valid(name)).ok_or_else(|| {
            "a secret reference is malformed; write ${secret:NAME}, with a name of letters, digits, `.`, `_` and `-`".to_owned()
        })?;
        result.push_str(before);

        let is_in_authority = result.split_once("://").is_some_and(|(_, authority)| !authority.contains(['/', '@', '?']));
        let secret = look_up(name);
        match is_in_authority && after.contains('@') {
            true => result.extend(utf8_percent_encode(&secret, NON_ALPHANUMERIC)),
            false => result.push_str(&secret),
        }
        rest = after;
    }
    Ok(result + rest)
}

/// Reads a secret, without a final line break. The error is the reason, which has no part of any secret.
pub(crate) async fn read_secret(source: &Path, name: &str) -> Result<String, String> {
    let is_program = tokio::fs::metadata(source).await.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
    let bytes = if is_program {
        let mut command = tokio::process::Command::new(source);
        let output = command.arg(name).stdin(Stdio::null()).kill_on_drop(true).output();
        let output =
            tokio::time::timeout(PROGRAM_TIMEOUT, output).await.map_err(|_| "the program did not finish in time".to_owned())?;
        let output = output.map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!("the program ended with {}", output.status));
        }
        output.stdout
    } else {
        tokio::fs::read(source.join(name)).await.map_err(|error| error.to_string())?
    };
    let text = String::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned())?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn only_the_user_and_the_password_of_a_url_are_encoded() {
        let resolve = |text: &str| substitute(text, &mut |name| format!("{name}@/"));
        assert_eq!(resolve("pg://${secret:u}:${secret:p}@db/x?k=${secret:k}").unwrap(), "pg://u%40%2F:p%40%2F@db/x?k=k@/");
        assert_eq!(resolve("${secret:uri}").unwrap(), "uri@/");
        for malformed in ["${secret:../x}", "${secret:-x}", "${secret:}", "${secret:x"] {
            assert!(resolve(malformed).is_err(), "{malformed}");
        }
    }

    #[tokio::test]
    async fn a_source_is_a_directory_or_a_program() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("pg"), "two words\n").unwrap();
        assert_eq!(read_secret(directory.path(), "pg").await.unwrap(), "two words");
        assert!(read_secret(directory.path(), "absent").await.is_err());
        assert_eq!(read_secret(Path::new("/bin/echo"), "pg").await.unwrap(), "pg");
        assert!(read_secret(Path::new("/bin/false"), "pg").await.is_err());
    }
}
