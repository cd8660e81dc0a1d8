//! Fuzz target: request bodies of the model server, which runs in this process on its own loopback port.
//!
//! The first byte of an input selects the route and the content type. Every request must get a response that is not a
//! server error.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, BooleanArray, DictionaryArray, Float64Array, Int64Array, RecordBatch};
use arrow::datatypes::Int8Type;
use arrow::ipc::writer::StreamWriter;
use serde_json::json;
use sheaf_model_interop::import as importer;
use sheaf_model_interop::import::ImportOptions;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_serve::{ModelServer, ServeOptions};
use sheaf_model_spec::user_code::UserCodeRunner;

use super::{FuzzTarget, InputParser, ScratchStore, copy_seeds, model_import};

pub(super) const TARGET: FuzzTarget = FuzzTarget { name: "http_body", seeds: build_seeds, tokens: TOKENS, open };

/// The path and the content type for inputs that start with `0`, `1`, `2` and `3`.
const ROUTES: [(&str, &str); 4] = [
    ("/invocations", "application/json"),
    ("/v2/models/m/infer", "application/json"),
    ("/invocations", "text/csv"),
    ("/invocations", "application/vnd.apache.arrow.stream"),
];

const SEEDS: &[&[u8]] = &[
    br#"0{"dataframe_records":[{"amount":1.5,"ratio":NaN,"seen":17,"visits":2,"member":true,"town":"York"}]}"#,
    br#"0{"dataframe_split":{"columns":["amount","ratio","seen","visits","member","town"],"data":[[1,2,3,4,false,"Bath"]]}}"#,
    br#"0{"inputs":{"amount":[1,2],"ratio":[null,"0.5"],"seen":[1,2],"visits":[0,1],"member":[0,1],"town":["Ube",null]}}"#,
    br#"0[[1,2,3,4,1,"York"],[1,2,3,4,0,"Ube"]]"#,
    br#"1{"id":"a","inputs":[{"name":"x","shape":[1,6],"datatype":"BYTES","data":[[1,2,3,4,1,"York"]]}],"outputs":[]}"#,
    b"2amount,ratio,seen,visits,member,town\n1.5,,17,2,1,York\n-3,NA,4,0,0,\"Bath\"\n",
];

const TOKENS: &[&str] = &[
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    "\"",
    "\\",
    "{\"a\":",
    "{}",
    "[]",
    "[[]]",
    "null",
    "true",
    "NaN",
    "Infinity",
    "\\ud800",
    "\"params\"",
    "\"instances\"",
    "\"name\"",
    "\"town\"",
    "\n",
    ";",
    "-",
    ".",
    "e",
];

fn build_seeds() -> Vec<Vec<u8>> {
    let numbers = || Arc::new(Float64Array::from(vec![Some(0.5), None])) as ArrayRef;
    let batch = RecordBatch::try_from_iter([
        ("amount", numbers()),
        ("ratio", numbers()),
        ("seen", Arc::new(Int64Array::from(vec![1, 2])) as ArrayRef),
        ("visits", numbers()),
        ("member", Arc::new(BooleanArray::from(vec![true, false])) as ArrayRef),
        ("town", Arc::new(["York", "Bath"].into_iter().collect::<DictionaryArray<Int8Type>>()) as ArrayRef),
    ])
    .unwrap();
    let mut stream = StreamWriter::try_new(b"3".to_vec(), &batch.schema()).unwrap();
    stream.write(&batch).unwrap();
    copy_seeds(SEEDS).into_iter().chain([stream.into_inner().unwrap()]).collect()
}

fn open() -> InputParser {
    let scratch = ScratchStore::new();
    let address = scratch.block_on(start_server(&scratch));
    let mut connection = BufReader::new(TcpStream::connect(address).unwrap());
    Box::new(move |input| {
        // The server runs for as long as the closure owns its runtime.
        let _server = &scratch;
        let (route, body) = input.split_first().unwrap_or((&0, input));
        let (status, response) = post(&mut connection, ROUTES[usize::from(*route) % ROUTES.len()], body);
        assert!(status < 500, "the server responded with {status}: {response}");
        if status == 200 { Ok(()) } else { Err(response.replace('"', " ")) }
    })
}

async fn start_server(scratch: &ScratchStore) -> SocketAddr {
    let registry = ModelRegistry::new(scratch.stores.clone(), scratch.root.display().to_string());
    let towns = ["Bath", "São Paulo", "Ube", "York", "Ålesund"].map(str::to_owned).to_vec();
    let options = ImportOptions { categories: [("town".to_owned(), towns)].into(), ..ImportOptions::default() };
    let imported = importer::import(&model_import::read_fixture("xgb-town.json"), "m", &options).unwrap();
    let document = registry.documents().put(&imported.artifact).await.unwrap();
    let origin = serde_json::from_value(json!({"library": imported.library, "file": "m.json", "sha256": document})).unwrap();
    let record = imported.record(origin, document, "2026-01-01T00:00:00Z".to_owned()).unwrap();
    registry.publish("m", record).await.unwrap();
    let hour = Duration::from_secs(3600);
    let options = ServeOptions {
        models: vec!["m@latest".to_owned()],
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        tls: None,
        token_file: None,
        max_body_bytes: 1 << 20,
        max_rate: None,
        threads: 1,
        reload_interval: hour,
        monitor: Some(false),
        monitor_interval: hour,
        alerts: None,
        user_code: UserCodeRunner::default(),
    };
    let server = ModelServer::start(registry, options).await.unwrap();
    let address = server.address;
    tokio::spawn(server.run(std::future::pending()));
    address
}

/// Sends one request and returns the status and the body of the response.
fn post(connection: &mut BufReader<TcpStream>, (path, content_type): (&str, &str), body: &[u8]) -> (u16, String) {
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    connection.get_mut().write_all(&[head.as_bytes(), body].concat()).unwrap();
    let lines: Vec<String> = connection.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let status_line = lines.first().expect("no response; the server closes the connection when a handler panics");
    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut response = vec![0; length.parse().unwrap()];
    connection.read_exact(&mut response).unwrap();
    (status_line.split(' ').nth(1).unwrap().parse().unwrap(), String::from_utf8_lossy(&response).into_owned())
}
