//! An object store on loopback that speaks the parts of the S3, GCS and Azure Blob protocols that a commit uses.
//!
//! It is as strict as the services' references: an upload can be completed only once, and on Azure, writing or deleting
//! a blob discards its uncommitted blocks. It rejects every copy.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use sheaf_data_storage::stores::RemoteStoreConfig;

/// A fault of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFault {
    Delay,
    /// The answer is 503.
    Throttle,
    /// The request takes effect, and then the connection is closed.
    LoseReply,
    /// The answer is 403.
    Refuse,
}

#[derive(Debug, Default)]
pub struct StoreState {
    /// The content and the version of each object.
    pub objects: BTreeMap<String, (Vec<u8>, usize)>,
    /// The parts of the pending uploads, by upload ID or, on Azure, by the name of the blob.
    pub uploads: HashMap<String, HashMap<String, Vec<u8>>>,
    /// The number of requests so far.
    pub requests: usize,
    /// The number of uploads so far, which is the ID of the last one.
    started_uploads: usize,
    /// The faults of future requests, by their number.
    pub faults: BTreeMap<usize, RequestFault>,
    pub ignores_conditions: bool,
}

struct Request {
    method: String,
    key: String,
    query: HashMap<String, String>,
    headers: HashMap<String, String>,
    body: Vec<u8>,
}

/// A status, additional header lines, and a body.
type Response = (u16, String, Vec<u8>);

/// Starts a server with the bucket `SCHEME://lake`.
pub fn start_mock_store(scheme: &str) -> (RemoteStoreConfig, Arc<Mutex<StoreState>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = match scheme {
        "s3" => json!({"access_key": "dummy", "secret_key": "dummy"}),
        "az" => json!({"account": "dummy", "access_key": "ZHVtbXk="}),
        _ => json!({}),
    };
    config["prefix"] = format!("{scheme}://lake").into();
    config["endpoint"] = format!("http://{}", listener.local_addr().unwrap()).into();
    config["allow_http"] = true.into();
    let state = Arc::new(Mutex::new(StoreState::default()));
    let (shared, is_azure) = (Arc::clone(&state), scheme == "az");
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let state = Arc::clone(&shared);
            std::thread::spawn(move || serve(BufReader::new(connection), &state, is_azure));
        }
    });
    (serde_json::from_value(config).unwrap(), state)
}

/// Answers the requests of a connection until it is closed.
fn serve(mut connection: BufReader<TcpStream>, state: &Mutex<StoreState>, is_azure: bool) -> Option<()> {
    loop {
        let request = read_request(&mut connection)?;
        let fault = {
            let state = &mut *state.lock().unwrap();
            state.requests += 1;
            state.faults.remove(&state.requests)
        };
        if fault == Some(RequestFault::Delay) {
            std::thread::sleep(Duration::from_millis(40));
        }
        let (status, headers, body) = match fault {
            Some(RequestFault::Throttle) => reply(503, ""),
            Some(RequestFault::Refuse) => reply(403, ""),
            _ => state.lock().unwrap().answer(&request, is_azure),
        };
        if fault == Some(RequestFault::LoseReply) {
            return None;
        }
        let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\nLast-Modified: {MODIFIED}\r\n{headers}\r\n", body.len());
        connection.get_mut().write_all(&[head.as_bytes(), if request.method == "HEAD" { &[] } else { &body }].concat()).ok()?;
    }
}

/// All objects have one modification time, as those that are written within a second do.
const MODIFIED: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn parse_key(path: &str) -> String {
    decode(path).trim_start_matches("/lake").trim_start_matches('/').to_owned()
}

fn read_request(connection: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut lines = connection.lines().map_while(Result::ok);
    let first_line = lines.next()?;
    let (method, rest) = first_line.split_once(' ')?;
    let target = rest.split(' ').next()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (name.to_owned(), decode(value)));
    let parse_header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: HashMap<String, String> = lines.map_while(parse_header).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    connection.read_exact(&mut body).ok()?;
    Some(Request { method: method.to_owned(), key: parse_key(path), query: query.collect(), headers, body })
}

fn reply(status: u16, body: &str) -> Response {
    (status, String::new(), body.into())
}

/// Returns the texts between `start` and the next `end`.
fn find_all(body: &[u8], start: &str, end: char) -> Vec<String> {
    String::from_utf8_lossy(body).split(start).skip(1).map(|rest| rest.split(end).next().unwrap().to_owned()).collect()
}

impl StoreState {
    fn answer(&mut self, request: &Request, is_azure: bool) -> Response {
        let Request { method, key, query, headers, body } = request;
        let (upload, operation) = (query.get("uploadId"), query.get("comp").map(String::as_str));
        let is_conditional = headers.contains_key("if-none-match") || headers.contains_key("x-goog-if-generation-match");
        match (method.as_str(), upload, operation) {
            _ if headers.keys().any(|name| name.ends_with("copy-source")) => reply(400, "a commit must not copy"),
            ("GET", ..) if key.is_empty() => reply(200, &self.list(query, is_azure)),
            ("GET" | "HEAD", ..) => self
                .objects
                .get(key)
                .map_or(reply(404, ""), |(content, version)| (200, format!("ETag: \"{version}\"\r\n"), content.clone())),
            ("POST", ..) if query.contains_key("uploads") => {
                self.started_uploads += 1;
                self.uploads.insert(self.started_uploads.to_string(), HashMap::new());
                reply(
                    200,
                    &format!(
                        "<InitiateMultipartUploadResult><UploadId>{}</UploadId></InitiateMultipartUploadResult>",
                        self.started_uploads
                    ),
                )
            }
            (_, Some(id), _) if !self.uploads.contains_key(id) => reply(404, "<Error><Code>NoSuchUpload</Code></Error>"),
            ("PUT", Some(id), _) => self.add_part(id, &query["partNumber"], body),
            ("PUT", _, Some("block")) => self.add_part(key, &query["blockid"], body),
            ("POST", Some(id), _) => self.complete(key, id, &find_all(body, "<PartNumber>", '<')),
            ("PUT", _, Some("blocklist")) => self.complete(key, key, &find_all(body, "<Uncommitted>", '<')),
            ("DELETE", Some(id), _) => {
                self.uploads.remove(id);
                reply(204, "")
            }
            ("PUT", ..) if is_conditional && !self.ignores_conditions && self.objects.contains_key(key) => {
                reply(if is_azure { 409 } else { 412 }, "")
            }
            ("PUT", ..) => self.put(key, body.clone()),
            ("DELETE", ..) => reply(if self.delete(key) { 204 } else { 404 }, ""),
            ("POST", _, Some("batch")) => {
                let mut answer = String::new();
                for (index, path) in find_all(body, "DELETE ", ' ').iter().enumerate() {
                    self.delete(&parse_key(path));
                    answer += &format!(
                        "--b\r\nContent-Type: application/http\r\nContent-ID: {index}\r\n\r\nHTTP/1.1 202 Accepted\r\nx-ms-version: 1\r\n\r\n"
                    );
                }
                (202, "Content-Type: multipart/mixed; boundary=b\r\n".to_owned(), (answer + "--b--\r\n").into())
            }
            _ => {
                let mut answer = String::new();
                for key in find_all(body, "<Key>", '<') {
                    self.delete(&key);
                    answer += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                reply(200, &format!("<DeleteResult>{answer}</DeleteResult>"))
            }
        }
    }

    fn add_part(&mut self, upload: &str, part: &str, content: &[u8]) -> Response {
        self.uploads.entry(upload.to_owned()).or_default().insert(part.to_owned(), content.to_owned());
        (200, "ETag: \"part\"\r\n".to_owned(), Vec::new())
    }

    fn complete(&mut self, key: &str, upload: &str, parts: &[String]) -> Response {
        let content: Option<Vec<Vec<u8>>> = parts.iter().map(|part| self.uploads.get(upload)?.get(part).cloned()).collect();
        let Some(content) = content else { return reply(400, "<Error><Code>InvalidBlockList</Code></Error>") };
        self.uploads.remove(upload);
        let (status, headers, _) = self.put(key, content.concat());
        (status, headers, "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>".into())
    }

    fn put(&mut self, key: &str, content: Vec<u8>) -> Response {
        self.uploads.remove(key);
        self.objects.insert(key.to_owned(), (content, self.requests));
        (200, format!("ETag: \"{}\"\r\n", self.requests), Vec::new())
    }

    fn delete(&mut self, key: &str) -> bool {
        self.uploads.remove(key);
        self.objects.remove(key).is_some()
    }

    fn list(&self, query: &HashMap<String, String>, is_azure: bool) -> String {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let (mut files, mut directories) = (String::new(), std::collections::BTreeSet::new());
        for (key, (content, version)) in self.objects.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix)) {
            let size = content.len();
            match (key[prefix.len()..].split_once('/').filter(|_| query.contains_key("delimiter")), is_azure) {
                (Some((name, _)), true) => {
                    directories.insert(format!("<BlobPrefix><Name>{prefix}{name}/</Name></BlobPrefix>"));
                }
                (Some((name, _)), false) => {
                    directories.insert(format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"));
                }
                (None, true) => {
                    files += &format!(
                        "<Blob><Name>{key}</Name><Properties><Last-Modified>{MODIFIED}</Last-Modified><Etag>{version}</Etag>\
                         <Content-Length>{size}</Content-Length><Content-Type>x</Content-Type></Properties></Blob>"
                    );
                }
                (None, false) => {
                    files += &format!(
                        "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00Z</LastModified><ETag>\"{version}\"</ETag>\
                         <Size>{size}</Size></Contents>"
                    );
                }
            }
        }
        files.extend(directories);
        match is_azure {
            true => format!("<EnumerationResults><Blobs>{files}</Blobs></EnumerationResults>"),
            false => format!("<ListBucketResult>{files}</ListBucketResult>"),
        }
    }
}
