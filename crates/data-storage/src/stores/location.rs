//! Object store URLs: parses and canonicalizes `SCHEME://BUCKET/PATH`. Any other location is a local path.

use object_store::path::Path;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use url::{Position, Url};

use super::azure;
use super::backends::StoreBackend;
use crate::stores::{gcs, hdfs, s3, web};

/// A parsed location in a remote store.
pub(super) struct RemoteLocation {
    pub(super) backend: &'static StoreBackend,
    /// The canonical scheme and bucket, without a trailing slash: `s3://bucket`.
    pub(super) root: String,
    pub(super) path: Path,
}

/// The characters that are percent-encoded in an HTTP URL.
const URL_ESCAPE_SET: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'`').add(b'{').add(b'}');

/// Returns whether a location is in a remote store. All others are local paths or `file://` URLs.
pub fn is_remote(location: &str) -> bool {
    location.split_once("://").is_some_and(|(scheme, _)| scheme != "file")
}

/// Parses a remote location. Path segments that are empty, `.` or `..` are rejected.
pub(super) fn parse(location: &str) -> Result<RemoteLocation, String> {
    let (scheme, rest) = location.split_once("://").ok_or("not a URL")?;
    let backend = backend_for_scheme(scheme).ok_or_else(|| {
        let schemes: Vec<String> = BACKENDS.iter().map(|backend| format!("{}://", backend.scheme)).collect();
        format!("{scheme}:// is not supported; use a path, file://, {}", schemes.join(", "))
    })?;
    if backend.is_web {
        return parse_web_url(backend, location);
    }
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    let converted = (backend.scheme == azure::BACKEND.scheme).then(|| azure::convert_hadoop_authority(bucket)).flatten();
    let bucket = converted.as_deref().unwrap_or(bucket);
    let is_hdfs = backend.scheme == hdfs::BACKEND.scheme;
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_') || (is_hdfs && c == ':');
    if is_hdfs && bucket.is_empty() {
        return Err(
            "an HDFS location must name its file system; write hdfs://NAMESERVICE/PATH or hdfs://HOST:PORT/PATH".to_owned()
        );
    }
    if bucket.is_empty() || !bucket.chars().all(is_valid_char) {
        return Err(format!("`{bucket}` is not a valid bucket name; expected {}://BUCKET/PATH", backend.scheme));
    }
    let path = Path::parse(key).map_err(|e| e.to_string())?;
    Ok(RemoteLocation { backend, root: format!("{}://{bucket}", backend.scheme), path })
}

/// Parses an HTTP or HTTPS URL, which may have percent-escapes and a port.
fn parse_web_url(backend: &'static StoreBackend, location: &str) -> Result<RemoteLocation, String> {
    let url = Url::parse(location).map_err(|e| e.to_string())?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a URL must not contain a user name or password; configure credentials in SHEAF_STORES".to_owned());
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(
            "URLs with a `?` or `#` are not supported; remove the query string or fragment, or download the file".to_owned()
        );
    }
    // URL parsing removes `.` and `..` segments, so they must be detected in the original string.
    if location.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err("`..` is not allowed".to_owned());
    }
    let path = Path::from_url_path(url.path()).map_err(|e| e.to_string())?;
    Ok(RemoteLocation { backend, root: url[..Position::BeforePath].to_owned(), path })
}

/// Returns the canonical scheme and bucket of a location, without a trailing slash. Returns `None` for a local or
/// invalid location.
pub fn bucket_root(location: &str) -> Option<String> {
    is_remote(location).then(|| parse(location).ok()).flatten().map(|remote| remote.root)
}

/// Returns the canonical location of `path` in the same store as the location `sibling`.
pub fn canonical_location(sibling: &str, path: &Path) -> String {
    match bucket_root(sibling) {
        Some(root) if backend_for_scheme(root.split(':').next().unwrap_or_default()).is_some_and(|backend| backend.is_web) => {
            format!("{root}/{}", utf8_percent_encode(path.as_ref(), URL_ESCAPE_SET))
        }
        Some(root) => format!("{root}/{path}"),
        None => format!("/{path}"),
    }
}

/// All backends.
pub(super) static BACKENDS: [&StoreBackend; 6] =
    [&s3::BACKEND, &gcs::BACKEND, &azure::BACKEND, &hdfs::BACKEND, &web::HTTPS, &web::HTTP];

/// Returns the backend for a URL scheme.
pub(super) fn backend_for_scheme(scheme: &str) -> Option<&'static StoreBackend> {
    BACKENDS.iter().copied().find(|backend| backend.scheme == scheme || backend.scheme_aliases.contains(&scheme))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn canonical(location: &str) -> Result<String, String> {
        parse(location).map(|remote| canonical_location(location, &remote.path))
    }

    #[test]
    fn locations_are_canonicalized() {
        for (location, expected) in [
            ("s3://bucket/a/b.csv", "s3://bucket/a/b.csv"),
            ("s3a://bucket/a/", "s3://bucket/a"),
            ("gcs://bucket/a b", "gs://bucket/a b"),
            ("hdfs://node-1:8020/a/", "hdfs://node-1:8020/a"),
            ("az://box", "az://box/"),
            ("abfss://box@mine.dfs.core.windows.net/a/b.csv", "az://box.mine/a/b.csv"),
            ("wasbs://box@mine.blob.core.windows.net/a", "az://box.mine/a"),
            ("https://Data.Example.org:443/my%20file.csv", "https://data.example.org/my%20file.csv"),
            ("http://127.0.0.1:8000/100%25/ü.csv", "http://127.0.0.1:8000/100%25/%C3%BC.csv"),
        ] {
            assert_eq!(canonical(location).unwrap(), expected);
            assert_eq!(canonical(expected).unwrap(), expected, "canonicalization is idempotent");
        }
    }

    #[test]
    fn invalid_locations_are_rejected_with_a_reason() {
        for (location, expected) in [
            ("ftp://n/x", "ftp:// is not supported; use a path, file://, s3://"),
            ("hdfs:///x", "must name its file system"),
            ("s3:///x", "is not a valid bucket name"),
            ("s3://me@bucket/x", "is not a valid bucket name"),
            ("https://me:secret@host/x", "must not contain a user name"),
            ("https://host/x.csv?token=1", "with a `?`"),
            ("https://host/a/../b", "`..` is not allowed"),
        ] {
            let error = canonical(location).unwrap_err();
            assert!(error.contains(expected), "{location}: {error}");
        }
    }
}
