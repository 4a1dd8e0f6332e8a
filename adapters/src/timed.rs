//! Watchers with timeouts on the clock of a runtime.

/// Makes a `WatchStream` and `wait_for` for a runtime. Receives pass through `$in_turn`, which may let
/// other tasks run; `$timeout` limits a future, and `$yield_now` yields once.
macro_rules! timed {
    ($(#[$docs:meta])* $in_turn:path, $timeout:path, $yield_now:path) => {
        $(#[$docs])*
        #[derive(Debug)]
        #[must_use = "a stream that is dropped unregisters its watcher"]
        pub struct WatchStream {
            watcher: Watcher,
        }

        impl WatchStream {
            /// Wraps a watcher. Nothing is taken from it before the first poll.
            pub fn new(watcher: Watcher) -> Self {
                Self { watcher }
            }

            /// Waits for the next event, like [`Watcher::recv_async`].
            ///
            /// # Errors
            /// As [`Watcher::recv`].
            pub async fn recv(&mut self) -> Result<Event, RecvError> {
                $in_turn(self.watcher.recv_async()).await
            }

            /// Waits for the next event, for at most `timeout`. An available event is returned even if
            /// `timeout` is zero.
            ///
            /// Cancel safe: a future that is dropped or times out has received nothing.
            ///
            /// # Errors
            /// [`Timeout`](RecvTimeoutError::Timeout) if no event arrives in time, and the errors of
            /// [`recv`](Self::recv).
            pub async fn recv_timeout(
                &mut self,
                timeout: Duration,
            ) -> Result<Event, RecvTimeoutError> {
                receive_within(timeout, self.recv()).await
            }

            /// Waits for events and takes all available ones, like [`Watcher::recv_batch_async`].
            ///
            /// # Errors
            /// As [`Watcher::recv_batch`].
            pub async fn recv_batch(&mut self) -> Result<Batch<'_>, RecvError> {
                $in_turn(self.watcher.recv_batch_async()).await
            }

            /// Like [`recv_batch`](Self::recv_batch), but waits at most `timeout`.
            ///
            /// # Errors
            /// As [`recv_timeout`](Self::recv_timeout).
            pub async fn recv_batch_timeout(
                &mut self,
                timeout: Duration,
            ) -> Result<Batch<'_>, RecvTimeoutError> {
                receive_within(timeout, self.recv_batch()).await
            }

            /// Borrows the watcher, for example for its progress, its ID or a
            /// [`Closer`](crate::Closer).
            pub fn get_ref(&self) -> &Watcher {
                &self.watcher
            }

            /// Mutably borrows the watcher. Its receive methods can be mixed freely with the stream.
            pub fn get_mut(&mut self) -> &mut Watcher {
                &mut self.watcher
            }

            /// Returns the watcher, with all events not yet received.
            pub fn into_inner(self) -> Watcher {
                self.watcher
            }
        }

        impl From<Watcher> for WatchStream {
            fn from(watcher: Watcher) -> Self {
                Self::new(watcher)
            }
        }

        impl Stream for WatchStream {
            type Item = Result<Event, RecvError>;

            fn poll_next(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Self::Item>> {
                let next = poll_fn(|cx| Pin::new(&mut self.watcher).poll_next(cx));
                pin!($in_turn(next)).poll(cx)
            }
        }

        impl FusedStream for WatchStream {
            fn is_terminated(&self) -> bool {
                self.watcher.is_terminated()
            }
        }

        async fn receive_within<T>(
            timeout: Duration,
            receive: impl Future<Output = Result<T, RecvError>>,
        ) -> Result<T, RecvTimeoutError> {
            let mut receive = pin!(receive);
            if let Ok(received) = $timeout(timeout, receive.as_mut()).await {
                return Ok(received?);
            }
            // A short timeout can expire while a busy watcher only yields. Complete that yield, and poll once more.
            $yield_now().await;
            match poll_fn(|cx| Poll::Ready(receive.as_mut().poll(cx))).await {
                Poll::Ready(received) => Ok(received?),
                Poll::Pending => Err(RecvTimeoutError::Timeout),
            }
        }

        /// Like [`Hub::wait_for_async`], but waits at most `timeout`.
        ///
        /// # Errors
        /// [`Timeout`](WaitError::Timeout) if the timeout expires, and [`Closed`](WaitError::Closed) if
        /// the engine stops before that revision.
        pub async fn wait_for(
            hub: &Hub,
            revision: Revision,
            timeout: Duration,
        ) -> Result<(), WaitError> {
            let waited = $timeout(timeout, hub.wait_for_async(revision)).await;
            waited.unwrap_or(Err(WaitError::Timeout { wanted: revision }))
        }
    };
}

pub(crate) use timed;
