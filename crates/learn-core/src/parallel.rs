//! Data parallelism on the caller's thread pool. This crate starts no threads: outside a pool, the work runs sequentially.

use rayon::prelude::*;

/// Returns the number of threads in the caller's Rayon pool, or 1 outside a pool.
pub fn count_threads() -> usize {
    if rayon::current_thread_index().is_some() { rayon::current_num_threads() } else { 1 }
}

/// Maps independent items, preserving their order. If `is_large` is true, the work is spread over the caller's Rayon
/// pool.
pub fn map_in_pool<T: Send, U: Send>(items: Vec<T>, is_large: bool, map: impl Fn(T) -> U + Send + Sync) -> Vec<U> {
    if is_large && items.len() > 1 && count_threads() > 1 {
        items.into_par_iter().map(map).collect()
    } else {
        items.into_iter().map(map).collect()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_the_callers_pool_is_used_and_the_order_is_kept() {
        let run = || {
            map_in_pool((0..100).collect(), /* is_large */ true, |item: u32| (item, rayon::current_thread_index().is_some()))
        };
        let expected = |is_in_pool: bool| (0..100).map(|item| (item, is_in_pool)).collect::<Vec<_>>();
        assert_eq!(run(), expected(false));
        assert_eq!(rayon::ThreadPoolBuilder::new().num_threads(3).build().unwrap().install(run), expected(true));
    }
}
