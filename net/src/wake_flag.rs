//! Records which part of a task was woken, so that the other parts need not be polled.
//!
//! A task polls all its parts on each wake-up, and hyper polls a response stream several times per
//! message. That is costly if a poll takes locks or passes through many layers.
//!
//! Invariant: no wake-up is lost. The flag is cleared before its part is polled, and it is read after the
//! task has registered its waker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// A waker that sets a flag and wakes the registered task. The flag is initially set.
pub(crate) struct WakeFlag {
    shared: Arc<Shared>,
    waker: Waker,
}

struct Shared {
    set: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl WakeFlag {
    pub(crate) fn new() -> Self {
        let shared = Arc::new(Shared { set: AtomicBool::new(true), task: AtomicWaker::new() });
        Self { waker: shared.clone().into(), shared }
    }

    /// Calls `poll`, unless it was pending the last time and has not been woken since.
    pub(crate) fn poll<T>(
        &self,
        cx: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.shared.task.register(cx.waker());
        let polled = self.take().map_or(Poll::Pending, |mut cx| poll(&mut cx));
        if polled.is_ready() {
            self.set();
        }
        polled
    }

    /// Clears the flag. If it was set, returns the context to poll with.
    pub(crate) fn take(&self) -> Option<Context<'_>> {
        self.is_set().then(|| self.clear())
    }

    /// Clears the flag, and returns the context to poll with.
    pub(crate) fn clear(&self) -> Context<'_> {
        // A swap rather than a store, so that the poll sees all writes made before the wake-up that it
        // clears.
        self.shared.set.swap(false, Ordering::SeqCst);
        Context::from_waker(&self.waker)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.shared.set.load(Ordering::SeqCst)
    }

    /// Sets the flag without waking the task.
    pub(crate) fn set(&self) {
        self.shared.set.store(true, Ordering::SeqCst);
    }

    /// Wakes the task of `cx` as soon as the flag is set, which may be immediately.
    pub(crate) fn wait(&self, cx: &Context<'_>) {
        self.shared.task.register(cx.waker());
        if self.is_set() {
            cx.waker().wake_by_ref();
        }
    }

    /// Unregisters the task. Wake-ups then only set the flag.
    pub(crate) fn unregister(&self) {
        self.shared.task.take();
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::channel::mpsc;

    use super::*;

    #[test]
    fn a_pending_stream_is_polled_again_only_after_its_wake_up() {
        let (sender, mut items) = mpsc::unbounded();
        let (task, flag, mut polls) = (WakeFlag::new(), WakeFlag::new(), 0);
        let cx = task.take().unwrap();
        let mut next = || {
            let item = flag.poll(&cx, |cx| {
                polls += 1;
                items.poll_next_unpin(cx)
            });
            (item, polls)
        };
        assert_eq!([next(), next()], [(Poll::Pending, 1); 2]);
        assert!(!task.is_set());
        "ab".chars().for_each(|item| sender.unbounded_send(item).unwrap());
        assert!(task.is_set());
        assert_eq!([next(), next()], [(Poll::Ready(Some('a')), 2), (Poll::Ready(Some('b')), 3)]);
        assert_eq!([next(), next()], [(Poll::Pending, 4); 2]);
    }
}
