//! Size limits of responses. Each list that users can grow has a budget, so that a page loads at most 500 kB.

use serde_json::{Value, json};

/// Returns the leading `items` that fit in `kilobytes` of JSON, and the `total` number of items.
pub fn limit_list(kilobytes: usize, mut items: Vec<Value>) -> Value {
    let (total, mut bytes) = (items.len(), 0);
    let overflow = items.iter().position(|item| {
        bytes += item.to_string().len() + 1;
        bytes > kilobytes * 1000
    });
    items.truncate(overflow.unwrap_or(total));
    json!({"items": items, "total": total})
}
