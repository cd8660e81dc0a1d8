//! Panic hook that saves the message of a failed assertion, so that it can be repeated after the cluster's long logs.

use std::cell::RefCell;
use std::sync::Once;

/// The number of leading lines of a panic message to save. Some messages end with all the logs.
const MAX_SAVED_LINES: usize = 12;

thread_local! {
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Starts recording the panics of all threads.
pub(super) fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            LAST_PANIC.set(panic.to_string().lines().take(MAX_SAVED_LINES).collect::<Vec<_>>().join("\n"));
            previous(panic);
        }));
    });
}

/// Returns the last panic of this thread.
pub(super) fn take_last_panic() -> String {
    LAST_PANIC.take()
}
