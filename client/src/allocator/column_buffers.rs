//! The global allocator: `malloc`, with cache coloring and prefaulting for buffers of the size of a column.
//!
//! * **Coloring.** The columns of a shard have nearly a power of two of bytes and are allocated one after another, so
//!   the values of a row would compete for a few sets of the CPU cache. Padding moves each column to other sets.
//! * **Prefaulting.** A column is filled at once. Mapping its fresh pages with one system call takes a third less time
//!   than a page fault for each.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;

/// The sizes of the buffers. Larger ones often have spare capacity, which must not become resident.
const COLUMN_BYTES: RangeInclusive<usize> = 128 << 10..=1 << 20;
/// About seven cache lines with the header of `malloc`, which is more than a kernel reads ahead in one column.
const PADDING_BYTES: usize = 400;

struct ColumnAllocator;

#[global_allocator]
static ALLOCATOR: ColumnAllocator = ColumnAllocator;

// SAFETY: every call goes to `System`, with a layout that is at least as large and depends only on the caller's layout.
unsafe impl GlobalAlloc for ColumnAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let buffer = unsafe { System.alloc(pad(layout)) };
        if COLUMN_BYTES.contains(&layout.size()) && !buffer.is_null() {
            prefault(buffer, layout.size());
        }
        buffer
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { System.alloc_zeroed(pad(layout)) }
    }

    unsafe fn dealloc(&self, buffer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(buffer, pad(layout)) }
    }

    unsafe fn realloc(&self, buffer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // The caller guarantees that the new size is valid for this alignment.
        unsafe { System.realloc(buffer, pad(layout), pad(Layout::from_size_align_unchecked(new_size, layout.align())).size()) }
    }
}

#[inline(always)]
fn pad(layout: Layout) -> Layout {
    if !COLUMN_BYTES.contains(&layout.size()) {
        return layout;
    }
    Layout::from_size_align(layout.size() + PADDING_BYTES, layout.align()).unwrap_or(layout)
}

/// Maps those pages of a buffer that are not resident.
#[cold]
fn prefault(buffer: *mut u8, bytes: usize) {
    let start = find_page(buffer);
    // SAFETY: this advice changes no byte. If it fails, as it does before Linux 5.14, the pages are mapped on first use.
    unsafe { libc::madvise(start, buffer.addr() + bytes - start.addr(), libc::MADV_POPULATE_WRITE) };
}

/// Returns the start of the page that contains an address.
fn find_page(address: *mut u8) -> *mut libc::c_void {
    // SAFETY: the call only reads a constant of the process.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    address.map_addr(|address| address & page_bytes.wrapping_neg()).cast()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_resident(address: *mut u8) -> bool {
        let mut flags = 0;
        // SAFETY: the call writes one byte for one page.
        unsafe { libc::mincore(find_page(address), 1, &raw mut flags) == 0 && flags & 1 == 1 }
    }

    #[test]
    fn resizing_across_the_limits_keeps_values_and_alignment() {
        #[derive(Clone, Copy)]
        #[repr(align(128))]
        struct AlignedValue(usize);

        let [low, high] = [COLUMN_BYTES.start(), COLUMN_BYTES.end()].map(|bytes| bytes / size_of::<AlignedValue>());
        let mut values = Vec::with_capacity(low);
        for count in [low, high, high + 1, high, low - 1, low, 1] {
            values.truncate(count);
            values.reserve_exact(count - values.len());
            values.extend((values.len()..count).map(AlignedValue));
            values.shrink_to_fit();
            assert!(values.as_ptr().is_aligned() && values.iter().map(|value| value.0).eq(0..count), "{count}");
        }
    }

    #[test]
    fn prefaulting_maps_a_buffer_and_keeps_its_neighbors() {
        // `malloc` always takes fresh pages for this size.
        let mut bytes = vec![0u8; 64 << 20];
        let buffer = (8 << 20) + 5..(24 << 20) + 5;
        bytes[buffer.start - 1] = 7;
        bytes[buffer.end] = 9;
        prefault(&raw mut bytes[buffer.start], buffer.len());
        // SAFETY: an empty range only tests whether the kernel knows the advice.
        let is_supported = unsafe { libc::madvise(std::ptr::null_mut(), 0, libc::MADV_POPULATE_WRITE) } == 0;
        assert!(!is_supported || buffer.clone().step_by(4_096).all(|index| is_resident(&raw mut bytes[index])));
        assert_eq!([bytes[buffer.start - 1], bytes[buffer.start], bytes[buffer.end]], [7, 0, 9]);
    }
}
