//! The background half of an engine.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use crate::engine::Engine;

/// The background half of an engine. [`run`](Self::run) it on your own thread, or let
/// [`Builder::spawn`](crate::Builder::spawn) do that.
///
/// - **Backpressure:** if the dispatcher is slow or not running, the publisher dispatches by itself. If
///   [`Builder::inline_dispatch`](crate::Builder::inline_dispatch) is off, publishing instead continues until the
///   publisher's queue is full.
/// - **Dropping:** if the dispatcher is dropped before the publisher, every watcher ends with
///   [`EndReason::Failed`](crate::EndReason::Failed), and later publishes fail.
/// - **Shutdown:** once the publisher is gone, [`run`](Self::run) dispatches the remaining events, ends
///   the watchers and returns. Dropping the dispatcher then does the same.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change};
///
/// let (mut publisher, hub, dispatcher) = Builder::new().build()?;
/// let thread = std::thread::spawn(|| dispatcher.run());
/// let mut watcher = hub.watch("app/port")?;
/// publisher.publish(Change::put("app/port", "80"))?;
/// assert_eq!(watcher.recv()?.value().unwrap(), "80");
/// drop(publisher);
/// thread.join().unwrap();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "WatchDispatcher")]
#[must_use = "without a running dispatcher nothing is delivered in the background"]
pub struct Dispatcher {
    engine: Arc<Engine>,
}

impl Dispatcher {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Self { engine }
    }

    /// Dispatches events until the publisher is shut down or dropped. Then delivers the remaining
    /// events to the watchers' queues, ends the watchers and returns.
    ///
    /// The thread sleeps while idle. The only user code that runs on it is wakers and the destructors
    /// of published bytes. A panic in a waker is caught.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # use std::thread;
    /// let (publisher, _hub, dispatcher) = Builder::new().build()?;
    /// let thread = thread::Builder::new().name("watches".into()).spawn(|| dispatcher.run())?;
    /// drop(publisher);
    /// thread.join().unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn run(self) {
        self.engine.scheduler.run_dispatcher();
    }

    /// Like [`run`](Self::run), but as a future, for programs that want no extra thread. It needs no
    /// runtime or timer, and yields to other tasks between polls.
    ///
    /// Dropping the future, polled or not, drops the dispatcher. If the publisher still exists, every
    /// watcher then ends with [`EndReason::Failed`](crate::EndReason::Failed).
    ///
    /// Give the dispatcher a task of its own. Some events are dispatched only when that task runs, and any task that
    /// blocks its thread can keep it from running, even on a multi-threaded runtime. Other tasks must therefore await
    /// events instead of blocking in a receive. A task that calls `try_reserve` in a loop must yield between the
    /// calls. If tasks may block, use [`Builder::spawn`](crate::Builder::spawn).
    ///
    /// If [`inline_dispatch`](crate::Builder::inline_dispatch) is off, only the dispatcher's task frees capacity in
    /// the publisher's queue. Other tasks of the same runtime must then publish with the async methods, such as
    /// [`publish_async`](crate::Publisher::publish_async). For a task that publishes, this is the cheapest setup: on
    /// tokio, the dispatcher and then a watcher run on the publisher's worker thread as soon as the publishing task
    /// yields.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change};
    /// use std::future::poll_fn;
    ///
    /// # futures::executor::block_on(async {
    /// let (mut publisher, hub, dispatcher) = Builder::new().build()?;
    /// let mut watcher = hub.watch("a")?;
    /// let serve = async move {
    ///     publisher.publish(Change::put("a", "1")).unwrap();
    ///     let event = poll_fn(|cx| watcher.poll_recv(cx)).await;
    ///     assert_eq!(event.unwrap().revision(), 1);
    /// };
    /// futures::join!(dispatcher.run_async(), serve);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub async fn run_async(self) {
        poll_fn(|cx| self.engine.scheduler.poll_dispatcher(cx)).await;
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        if self.engine.pipeline().ended().is_none() {
            self.engine.scheduler.abandon();
        }
    }
}

impl fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dispatcher").field(&self.engine).finish()
    }
}
