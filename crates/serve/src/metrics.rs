//! Prometheus metrics of the model server. The `model` label is the reference that the server was started with.

use sheaf_runtime::metrics::{Count, Exposition, Figures, Level, Named, Spans};

pub struct Metrics {
    pub requests: Named<Count, 2>,
    pub rows: Named<Count, 1>,
    pub seconds: Named<Spans, 1>,
    pub version: Named<Level, 1>,
    pub figures: Figures,
    pub exposition: Exposition,
}

impl Metrics {
    pub fn new() -> Self {
        let mut e = Exposition::new("serve");
        Self {
            requests: e.named("serve_requests", "Scoring requests, by response status code", ["model", "code"]),
            rows: e.named("serve_rows", "Rows scored", ["model"]),
            seconds: e.named("serve_request_seconds", "Time from receiving a request's headers to its response", ["model"]),
            version: e.named("serve_model_version", "The model version currently served", ["model"]),
            figures: Figures::new(&mut e),
            exposition: e,
        }
    }
}
