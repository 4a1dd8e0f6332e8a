//! Watchers with timeouts on the clock of a runtime.

/// Makes a `WatchStream` and `wait_for` for a runtime. Receives pass through `$in_turn`, which may let
/// other tasks run; `$timeout` limits a future.
macro_rules! timed {
    ($(#[$docs:meta])* $in_turn:path, $timeout:path) => {
        $(#[$docs])*
        #[derive(Debug)]
        #[must_use = "a stream that is dropped unregisters its watcher"]
        pub struct WatchStream {
            stream: stream::WatchStream,
        }

        impl WatchStream {
            /// Wraps a watcher. Nothing is taken from it before the first poll.
            pub fn new(watcher: Watcher) -> Self {
                watcher.into_stream().into()
            }

            /// Waits for the next event, like [`Watcher::recv_async`].
            ///
            /// # Errors
            /// As [`Watcher::recv`].
            pub async fn recv(&mut self) -> Result<Event, RecvError> {
                $in_turn(self.stream.recv()).await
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
                let received = $timeout(timeout, self.recv()).await;
                Ok(received.map_err(|_| RecvTimeoutError::Timeout)??)
            }

            /// Waits for events and takes all available ones, like [`Watcher::recv_batch_async`].
            ///
            /// # Errors
            /// As [`Watcher::recv_batch`].
            pub async fn recv_batch(&mut self) -> Result<Batch<'_>, RecvError> {
                $in_turn(self.stream.recv_batch()).await
            }

            /// Like [`recv_batch`](Self::recv_batch), but waits at most `timeout`.
            ///
            /// # Errors
            /// As [`recv_timeout`](Self::recv_timeout).
            pub async fn recv_batch_timeout(
                &mut self,
                timeout: Duration,
            ) -> Result<Batch<'_>, RecvTimeoutError> {
                let received = $timeout(timeout, self.recv_batch()).await;
                Ok(received.map_err(|_| RecvTimeoutError::Timeout)??)
            }

            /// Turns this into a stream of batches.
            pub fn batches(self) -> BatchStream {
                self.stream.batches().into()
            }

            /// Turns this into a stream of transactions, like [`Watcher::transactions`].
            pub fn transactions(self) -> BatchStream {
                self.stream.transactions().into()
            }

            /// Borrows the watcher, for example for its progress, its ID or a
            /// [`Closer`](crate::Closer).
            pub fn get_ref(&self) -> &Watcher {
                self.stream.get_ref()
            }

            /// Mutably borrows the watcher. Its receive methods can be mixed freely with the stream.
            pub fn get_mut(&mut self) -> &mut Watcher {
                self.stream.get_mut()
            }

            /// Returns the watcher, with all events not yet received.
            pub fn into_inner(self) -> Watcher {
                self.stream.into_inner()
            }
        }

        impl From<Watcher> for WatchStream {
            fn from(watcher: Watcher) -> Self {
                Self::new(watcher)
            }
        }

        impl From<stream::WatchStream> for WatchStream {
            fn from(stream: stream::WatchStream) -> Self {
                Self { stream }
            }
        }

        $crate::timed::in_turn!(WatchStream, Event, $in_turn);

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

/// Makes a wrapper of a stream a stream of the same items, each of which passes through `$in_turn`.
macro_rules! in_turn {
    ($type:ty, $item:ty, $in_turn:path) => {
        impl Stream for $type {
            type Item = Result<$item, RecvError>;

            fn poll_next(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Self::Item>> {
                let next = poll_fn(|cx| Pin::new(&mut self.stream).poll_next(cx));
                pin!($in_turn(next)).poll(cx)
            }
        }

        impl FusedStream for $type {
            fn is_terminated(&self) -> bool {
                self.stream.is_terminated()
            }
        }
    };
}

pub(crate) use {in_turn, timed};
