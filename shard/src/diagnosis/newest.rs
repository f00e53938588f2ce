//! A list that forgets its oldest items.

use parking_lot::Mutex;
use std::collections::VecDeque;

/// The last `MAX` items that were added, by any thread.
#[derive(Debug)]
pub struct Newest<T, const MAX: usize>(Mutex<VecDeque<T>>);

impl<T, const MAX: usize> Default for Newest<T, MAX> {
    fn default() -> Self {
        Newest(Mutex::default())
    }
}

impl<T: Clone, const MAX: usize> Newest<T, MAX> {
    /// Adds an item.
    pub fn push(&self, item: T) {
        let mut items = self.0.lock();
        if items.len() == MAX {
            items.pop_front();
        }
        items.push_back(item);
    }

    /// All items, the oldest first.
    pub fn all(&self) -> Vec<T> {
        self.0.lock().iter().cloned().collect()
    }

    /// Forgets all items.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
