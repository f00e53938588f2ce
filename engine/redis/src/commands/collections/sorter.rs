//! [`Sorter`]: sorts a result in bounded memory, and keeps only as many of its elements as were asked for.

use super::sizes::reserve;
use crate::call::{Run, RunError, RunResult};
use crate::limit::Limit;
use std::cmp::Ordering;

/// Surplus elements are dropped only when there are at least this many.
const SURPLUS_MIN: usize = 256;

/// An element of a result. It must own its bytes: a slice of a page would keep the whole page in memory.
pub trait Element {
    /// The bytes that the element has on the heap.
    fn heap_bytes(&self) -> usize;
}

/// The first elements in an order. Equal ones stay in the order in which they were added.
pub struct Sorter<T, F> {
    elements: Vec<T>,
    order: F,
    wanted: usize,
    /// True once the first `wanted` elements are sorted, so that the last of them excludes all greater ones.
    has_bound: bool,
    bytes: usize,
    bytes_max: usize,
}

impl<T: Element, F: Fn(&T, &T) -> Ordering> Sorter<T, F> {
    /// A sorter for the first `wanted` elements, which may take as much memory as a reply.
    pub fn new(run: &Run<'_>, wanted: usize, order: F) -> Self {
        let bytes_max = run.scope.options.reply_bytes_max;
        Sorter { elements: Vec::new(), order, wanted, has_bound: false, bytes: 0, bytes_max }
    }

    /// Fails if `count` elements are too many to add, however small they are.
    pub fn check_count(&self, count: u64) -> RunResult {
        let kept = count.min(self.wanted as u64);
        if kept > (self.bytes_max / size_of::<T>()) as u64 {
            Err(Limit::Sort.into())
        } else {
            Ok(())
        }
    }

    pub fn add(&mut self, element: T) -> RunResult {
        let Some(last) = self.wanted.checked_sub(1) else { return Ok(()) };
        if self.has_bound && (self.order)(&element, &self.elements[last]).is_ge() {
            return Ok(());
        }
        self.bytes += size_of::<T>() + element.heap_bytes();
        self.elements.push(element);
        let surplus = self.elements.len().saturating_sub(self.wanted);
        // Without the slack, a result just below the limit would be sorted again for each element.
        let slack = if surplus > 0 { self.bytes_max / 8 } else { 0 };
        if surplus >= self.wanted.max(SURPLUS_MIN) || self.bytes > self.bytes_max + slack {
            self.drop_surplus()?;
        }
        // The allocator and the sort need about half as much again.
        reserve(self.bytes + self.bytes / 2)
    }

    fn drop_surplus(&mut self) -> RunResult {
        if self.elements.len() > self.wanted {
            self.elements.sort_by(&self.order);
            for dropped in self.elements.drain(self.wanted..) {
                self.bytes -= size_of::<T>() + dropped.heap_bytes();
            }
            self.has_bound = true;
        }
        if self.bytes > self.bytes_max { Err(Limit::Sort.into()) } else { Ok(()) }
    }

    /// The wanted elements, in order.
    pub fn finish(mut self) -> Result<Vec<T>, RunError> {
        self.drop_surplus()?;
        self.elements.sort_by(&self.order);
        Ok(self.elements)
    }
}
