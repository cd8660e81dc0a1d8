//! What a server counts; `model` is a reference as it was started with.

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
            requests: e.named("serve_requests", "Requests to be scored, by the status of their answers", ["model", "code"]),
            rows: e.named("serve_rows", "Rows that were scored", ["model"]),
            seconds: e.named("serve_request_seconds", "Time from a request's head to its answer", ["model"]),
            version: e.named("serve_model_version", "The version that answers", ["model"]),
            figures: Figures::new(&mut e),
            exposition: e,
        }
    }
}
