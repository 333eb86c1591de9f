//! Passes results from consensus to the tasks that wait for them.
//!
//! The API runs on a runtime of its own. Waking one of its tasks from outside wakes one of its threads, which may take
//! the core from the sender. So the results of a round cross together, and are handed out on the other side.

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A task that waits for a result.
pub(crate) struct Waiter<T> {
    sender: oneshot::Sender<T>,
    runtime: Handle,
}

impl<T> Waiter<T> {
    /// Returns a waiter for the current task, and the receiver of its result.
    pub(crate) fn new() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let runtime = Handle::current();
        (Self { sender, runtime }, receiver)
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.sender.is_closed()
    }
}

/// Gives each waiter its result. Those on this runtime get it at once, and never wait for another runtime.
pub(crate) fn reply_to_all<T: Send + 'static>(replies: impl IntoIterator<Item = (Waiter<T>, T)>) {
    let mut replies = Vec::from_iter(replies);
    while let Some((first, _)) = replies.first() {
        let runtime = first.runtime.clone();
        let batch = Vec::from_iter(replies.extract_if(.., |(waiter, _)| waiter.runtime.id() == runtime.id()));
        if batch.len() == 1 || runtime.id() == Handle::current().id() {
            send(batch);
        } else {
            runtime.spawn(async move { send(batch) });
        }
    }
}

fn send<T>(replies: Vec<(Waiter<T>, T)>) {
    for (waiter, result) in replies {
        // The waiter may have given up.
        waiter.sender.send(result).ok();
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn waiter_on(runtime: &Runtime) -> (Waiter<u32>, oneshot::Receiver<u32>) {
        let _entered = runtime.enter();
        Waiter::new()
    }

    #[test]
    fn stalled_runtime_delays_only_its_own_waiters_and_gets_one_task() {
        let [own, stalled] = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());
        let waiting = [&stalled, &own, &stalled, &own].map(waiter_on);
        let (waiters, mut receivers): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
        let mut results = || Vec::from_iter(receivers.iter_mut().map(|receiver| receiver.try_recv().ok()));

        own.block_on(async { reply_to_all(waiters.into_iter().zip(0..)) });
        assert_eq!(results(), [None, Some(1), None, Some(3)]);
        assert_eq!(stalled.metrics().num_alive_tasks(), 1);

        stalled.block_on(tokio::task::yield_now());
        assert_eq!(results(), [Some(0), None, Some(2), None]);
    }
}
