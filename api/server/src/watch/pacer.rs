//! Wakes watches in batches. Consensus shares the run queue, and a wait behind thousands of watches would cause an election.
//!
//! A watch has at most one place in the queue, so one that waits long sends all its new messages in one write.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::yield_now};
use tokio_util::sync::CancellationToken;

/// Maximum number of watches that are woken at once.
const BATCH_MAX: usize = 64;

/// The queue of the watches that have something to send.
#[derive(Default)]
pub(super) struct Pacer {
    /// `None` unless [`Pacer::run`] serves it.
    queue: Mutex<Option<VecDeque<Arc<Turn>>>>,
    queued: Notify,
}

/// The waker of one watch.
pub(super) struct Turn {
    pacer: Arc<Pacer>,
    task: AtomicWaker,
    is_queued: AtomicBool,
}

impl Pacer {
    pub(super) fn new_turn(self: &Arc<Self>) -> Arc<Turn> {
        Arc::new(Turn {
            pacer: Arc::clone(self),
            task: AtomicWaker::new(),
            is_queued: AtomicBool::new(false),
        })
    }

    /// Serves the queue until `stop`. Watches are then woken at once, so that they can end.
    pub(super) async fn run(self: Arc<Self>, stop: CancellationToken) {
        *self.queue.lock() = Some(VecDeque::new());
        let serve = async {
            loop {
                match self.wake_batch() {
                    true => yield_now().await,
                    false => self.queued.notified().await,
                }
            }
        };
        stop.run_until_cancelled(serve).await;
        let left = self.queue.lock().take();
        left.into_iter().flatten().for_each(Turn::begin);
    }

    /// Returns false if no watch was waiting.
    fn wake_batch(&self) -> bool {
        let take = |queue: &mut VecDeque<_>| Vec::from_iter(queue.drain(..queue.len().min(BATCH_MAX)));
        let batch = self.queue.lock().as_mut().map(take).unwrap_or_default();
        let is_empty = batch.is_empty();
        batch.into_iter().for_each(Turn::begin);
        !is_empty
    }
}

impl Turn {
    /// Returns a waker that wakes `task` by way of the queue.
    pub(super) fn waker(self: &Arc<Self>, task: &Waker) -> Waker {
        self.task.register(task);
        Waker::from(Arc::clone(self))
    }

    fn begin(self: Arc<Self>) {
        self.is_queued.store(false, Ordering::SeqCst);
        self.task.wake();
    }
}

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        // Each turn holds a reference. So few watches fit into one batch anyway.
        if Arc::strong_count(&self.pacer) <= BATCH_MAX {
            return self.task.wake();
        }
        if self.is_queued.swap(true, Ordering::SeqCst) {
            return;
        }
        let is_served = (self.pacer.queue.lock().as_mut()).map(|queue| queue.push_back(Arc::clone(&self)));
        match is_served {
            Some(()) => self.pacer.queued.notify_one(),
            None => self.begin(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Woken = Arc<Mutex<Vec<usize>>>;

    struct Task(usize, Woken);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }

    /// Starts a pacer. Returns the wakers of so many watches, and the list of those that it has woken.
    async fn start(watches: usize, stop: &CancellationToken) -> (Vec<Waker>, Woken) {
        let (pacer, woken) = (Arc::new(Pacer::default()), Woken::default());
        tokio::spawn(Arc::clone(&pacer).run(stop.clone()));
        yield_now().await;
        let task = |number| Waker::from(Arc::new(Task(number, Arc::clone(&woken))));
        let wakers = (0..watches).map(|number| pacer.new_turn().waker(&task(number)));
        (wakers.collect(), woken)
    }

    #[tokio::test]
    async fn few_watches_are_woken_at_once() {
        let (wakers, woken) = start(3, &CancellationToken::new()).await;
        wakers.iter().for_each(Waker::wake_by_ref);
        assert_eq!(*woken.lock(), [0, 1, 2]);
    }

    #[tokio::test]
    async fn many_watches_are_woken_in_order_and_other_tasks_run_between_their_batches() {
        let (wakers, woken) = start(10 * BATCH_MAX, &CancellationToken::new()).await;
        wakers.iter().chain(&wakers).for_each(Waker::wake_by_ref);
        let queued = Vec::from_iter(0..wakers.len());
        for _ in 0..20 {
            let before = woken.lock().len();
            yield_now().await;
            assert!(woken.lock().len() - before <= 2 * BATCH_MAX);
        }
        assert_eq!(*woken.lock(), queued);
    }

    #[tokio::test]
    async fn a_stop_wakes_the_queued_watches_and_later_ones() {
        let stop = CancellationToken::new();
        let (mut wakers, woken) = start(10 * BATCH_MAX, &stop).await;
        let last = wakers.pop().unwrap();
        wakers.iter().for_each(Waker::wake_by_ref);
        stop.cancel();
        yield_now().await;
        last.wake_by_ref();
        assert_eq!(*woken.lock(), Vec::from_iter(0..10 * BATCH_MAX));
    }
}
