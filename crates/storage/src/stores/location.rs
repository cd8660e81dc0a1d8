//! Object store URLs: parses and canonicalizes `SCHEME://BUCKET/PATH`. Any other location is a local path.

use object_store::path::Path;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use url::{Position, Url};

use super::azure;
use super::kinds::{self, Kind};

/// A parsed location in a remote store.
pub(super) struct Remote {
    pub(super) kind: &'static Kind,
    /// The canonical scheme and bucket, without a trailing slash: `s3://bucket`.
    pub(super) root: String,
    pub(super) path: Path,
}

/// The characters that are percent-encoded in an HTTP URL.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'`').add(b'{').add(b'}');

/// Returns whether a location is in a remote store. All others are local paths or `file://` URLs.
pub fn is_remote(location: &str) -> bool {
    location.split_once("://").is_some_and(|(scheme, _)| scheme != "file")
}

/// Parses a remote location. Path segments that are empty, `.` or `..` are rejected.
pub(super) fn parse(location: &str) -> Result<Remote, String> {
    let (scheme, rest) = location.split_once("://").ok_or("not a URL")?;
    let kind = kinds::of(scheme).ok_or_else(|| {
        let known: Vec<String> = kinds::ALL.iter().map(|kind| format!("{}://", kind.scheme)).collect();
        format!("{scheme}:// is not supported; use a path, file://, {}", known.join(", "))
    })?;
    if kind.is_web {
        return web(kind, location);
    }
    let (place, key) = rest.split_once('/').unwrap_or((rest, ""));
    let converted = (kind.scheme == azure::KIND.scheme).then(|| azure::convert_hadoop_authority(place)).flatten();
    let place = converted.as_deref().unwrap_or(place);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    if place.is_empty() || !place.chars().all(plain) {
        return Err(format!("`{place}` is not a valid bucket name; expected {}://BUCKET/PATH", kind.scheme));
    }
    let path = Path::parse(key).map_err(|e| e.to_string())?;
    Ok(Remote { kind, root: format!("{}://{place}", kind.scheme), path })
}

/// Parses an HTTP or HTTPS URL, which may have percent-escapes and a port.
fn web(kind: &'static Kind, location: &str) -> Result<Remote, String> {
    let url = Url::parse(location).map_err(|e| e.to_string())?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a URL must not contain a user name or password; configure credentials in SHEAF_STORES".to_owned());
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err("URLs with a `?` or `#` are not supported; remove the query string or fragment, or download the file".to_owned());
    }
    // URL parsing removes `.` and `..` segments, so they must be detected in the original string.
    if location.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err("`..` is not allowed".to_owned());
    }
    let path = Path::from_url_path(url.path()).map_err(|e| e.to_string())?;
    Ok(Remote { kind, root: url[..Position::BeforePath].to_owned(), path })
}

/// Returns the canonical scheme and bucket of a location, without a trailing slash. Returns `None` for a local or
/// invalid location.
pub fn root(location: &str) -> Option<String> {
    is_remote(location).then(|| parse(location).ok()).flatten().map(|remote| remote.root)
}

/// Returns the canonical location of `path` in the same store as the location `sibling`.
pub fn locate(like: &str, path: &Path) -> String {
    match root(like) {
        Some(root) if kinds::of(root.split(':').next().unwrap_or_default()).is_some_and(|kind| kind.is_web) => {
            format!("{root}/{}", utf8_percent_encode(path.as_ref(), ESCAPED))
        }
        Some(root) => format!("{root}/{path}"),
        None => format!("/{path}"),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn canonical(location: &str) -> Result<String, String> {
        parse(location).map(|remote| locate(location, &remote.path))
    }

    #[test]
    fn locations_have_one_name() {
        for (given, expected) in [
            ("s3://bucket/a/b.csv", "s3://bucket/a/b.csv"),
            ("s3a://bucket/a/", "s3://bucket/a"),
            ("gcs://bucket/a b", "gs://bucket/a b"),
            ("az://box", "az://box/"),
            ("abfss://box@mine.dfs.core.windows.net/a/b.csv", "az://box.mine/a/b.csv"),
            ("wasbs://box@mine.blob.core.windows.net/a", "az://box.mine/a"),
            ("https://Data.Example.org:443/my%20file.csv", "https://data.example.org/my%20file.csv"),
            ("http://127.0.0.1:8000/100%25/ü.csv", "http://127.0.0.1:8000/100%25/%C3%BC.csv"),
        ] {
            assert_eq!(canonical(given).unwrap(), expected);
            assert_eq!(canonical(expected).unwrap(), expected, "canonicalization is idempotent");
        }
    }

    #[test]
    fn what_is_no_location_is_refused_with_the_reason() {
        for (given, expected) in [
            ("hdfs://n/x", "hdfs:// is not supported; use a path, file://, s3://"),
            ("s3:///x", "is not a valid bucket name"),
            ("s3://me@bucket/x", "is not a valid bucket name"),
            ("https://me:secret@host/x", "must not contain a user name"),
            ("https://host/x.csv?token=1", "with a `?`"),
            ("https://host/a/../b", "`..` is not allowed"),
        ] {
            let refused = canonical(given).unwrap_err();
            assert!(refused.contains(expected), "{given}: {refused}");
        }
    }
}
