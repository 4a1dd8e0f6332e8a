//! Hints from the system that the files of a database were written, so that an idle follower can sleep.
//!
//! Only inotify serves: it reports each write at once, and needs no descriptor of the database, whose closing would
//! drop the locks of this process. A hint may come before the commit is visible, so the follower polls after it.

pub(crate) use system::Hints;

#[cfg(any(target_os = "linux", target_os = "android"))]
mod system {
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;
    use std::os::unix::ffi::OsStrExt as _;
    use std::path::Path;
    use std::sync::Arc;
    use std::thread;
    use std::time::Duration;

    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
    use rustix::io::Errno;

    /// Events pile up for this long, so a busy directory costs no more than polling.
    const PAUSE: Duration = Duration::from_millis(1);

    /// Gives hints until it is dropped.
    #[derive(Debug)]
    pub(crate) struct Hints {
        inotify: Arc<OwnedFd>,
        watch: i32,
    }

    impl Hints {
        /// `None` if the system refuses, as when a user has too many watches.
        pub(crate) fn start(database: &Path, hint: impl Fn() + Send + 'static) -> Option<Self> {
            let name = database.file_name()?.as_bytes().to_owned();
            let inotify = Arc::new(inotify::init(CreateFlags::CLOEXEC).ok()?);
            let events = WatchFlags::MODIFY | WatchFlags::MOVE | WatchFlags::DELETE;
            let watch = inotify::add_watch(&*inotify, database.parent()?, events).ok()?;
            let own = Arc::clone(&inotify);
            let thread = thread::Builder::new().name("kvwatch-sqlite-hints".to_owned());
            thread.spawn(move || listen(&own, &name, hint)).ok()?;
            Some(Self { inotify, watch })
        }
    }

    fn listen(inotify: &OwnedFd, name: &[u8], hint: impl Fn()) {
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        loop {
            match events.next() {
                Ok(event) if !event.events().contains(ReadFlags::IGNORED) => {
                    let ending = event.file_name().map(|it| it.to_bytes().strip_prefix(name));
                    // An overflow has no name.
                    if matches!(ending, None | Some(Some(b"" | b"-wal" | b"-journal"))) {
                        hint();
                    }
                }
                Err(Errno::INTR) => {}
                _ => return,
            }
            if events.is_buffer_empty() {
                thread::sleep(PAUSE);
            }
        }
    }

    impl Drop for Hints {
        fn drop(&mut self) {
            // The thread gets `IGNORED`, and ends.
            _ = inotify::remove_watch(&*self.inotify, self.watch);
        }
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
mod system {
    use std::path::Path;

    #[derive(Debug)]
    pub(crate) struct Hints;

    impl Hints {
        pub(crate) fn start(_: &Path, _: impl Fn() + Send + 'static) -> Option<Self> {
            None
        }
    }
}
