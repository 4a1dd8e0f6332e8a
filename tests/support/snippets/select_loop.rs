use crossbeam_channel::{Receiver, Sender, bounded, never, select};
use kvwatch::{Event, RecvError, Watcher};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

struct Signal(Sender<()>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        _ = self.0.try_send(()); // A full channel already has a signal.
    }
}

/// Handles each event and lag, and then the watcher's end. A message on `stop` drains the watcher.
fn run(watcher: &mut Watcher, mut stop: Receiver<()>, mut handle: impl FnMut(Result<Event, RecvError>)) {
    let (signal, woken) = bounded(1);
    let waker = Waker::from(Arc::new(Signal(signal)));
    waker.wake_by_ref(); // Only a pending poll registers the waker.
    loop {
        select! {
            recv(stop) -> _ => {
                watcher.drain();
                stop = never();
            }
            recv(woken) -> _ => {
                let Poll::Ready(item) = watcher.poll_recv(&mut Context::from_waker(&waker)) else { continue };
                if let Err(RecvError::Closed(_)) = item {
                    return handle(item);
                }
                handle(item);
                waker.wake_by_ref(); // More events may be ready.
            }
        }
    }
}
