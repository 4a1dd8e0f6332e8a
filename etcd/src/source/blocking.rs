//! A source for programs without an async runtime. Its driver brings a single-threaded tokio runtime.

use std::fmt;

use kvwatch::Hub;
use tokio::runtime::{Builder, Runtime};

use super::driver::SourceDriver;
use super::error::{ConnectError, SourceEnd};
use super::handle::SourceHandle;
use super::options::EtcdSource;

/// A [`SourceDriver`] with a runtime of its own: from [`EtcdSource::connect_blocking`]. Run it on a thread.
///
/// While it does not run, or if it is dropped, the same holds as for a [`SourceDriver`].
///
/// ```no_run
/// use kvwatch::Selector;
/// use kvwatch_etcd::source::EtcdSource;
///
/// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
/// let (hub, _source, driver) = source.connect_blocking()?;
/// let mut watcher = hub.watch(Selector::all())?;
/// std::thread::spawn(move || {
///     for event in watcher.iter() {
///         println!("{event:?}");
///     }
/// });
/// // The program lasts as long as its source.
/// println!("{}", driver.run());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a source follows etcd only while its driver runs"]
pub struct BlockingDriver {
    // The driver is dropped first, because its connections need the runtime to close.
    driver: SourceDriver,
    runtime: Runtime,
}

impl EtcdSource {
    /// [`connect`](Self::connect) for programs without a runtime: blocks this thread, and starts none but
    /// the engine's. The handle's futures can run on any executor while the driver runs:
    ///
    /// ```no_run
    /// use kvwatch_etcd::source::EtcdSource;
    ///
    /// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
    /// let (hub, source, driver) = source.connect_blocking()?;
    /// std::thread::spawn(|| driver.run());
    ///
    /// let mut watcher = hub.watch("app/port")?;
    /// let revision = futures::executor::block_on(source.sync())?;
    /// println!("nothing is missing up to {revision}: {:?}", watcher.try_recv());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// See [`ConnectError`].
    ///
    /// # Panics
    /// Within an async runtime: use [`connect`](Self::connect) there.
    pub fn connect_blocking(self) -> Result<(Hub, SourceHandle, BlockingDriver), ConnectError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(ConnectError::Runtime)?;
        let (hub, source, driver) = runtime.block_on(self.connect())?;
        Ok((hub, source, BlockingDriver { driver, runtime }))
    }
}

impl BlockingDriver {
    /// Follows etcd until the source is closed, on this thread.
    ///
    /// # Panics
    /// Within an async runtime.
    pub fn run(self) -> SourceEnd {
        self.runtime.block_on(self.driver.run())
    }
}

impl fmt::Debug for BlockingDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BlockingDriver").field(&self.driver).finish()
    }
}
