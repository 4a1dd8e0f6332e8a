//! The keys of `--jwt-key-url`, which follow the provider. One task does all downloads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch_http::text_file;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::download::Location;
use super::jwks::{self, Readers};
use super::key_set::{Document, KeySet};
use crate::error::Error;
use crate::terminal::say;

const REFRESH: Duration = Duration::from_secs(5 * 60);

/// The time until the next download after one without keys. It doubles with each failure.
const RETRY: Duration = Duration::from_secs(3);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// The least time between two downloads, because anybody can send an unknown `kid`.
const PAUSE: Duration = Duration::from_secs(2);

/// How long keys stay valid after their last download.
const GRACE: Duration = Duration::from_secs(60 * 60);

pub(super) struct KeyUrl {
    pub(super) keys: KeySet,
    /// Why the last download has failed.
    failure: Mutex<Option<String>>,
    /// Closes after the next download that has not begun yet.
    next: Mutex<watch::Sender<()>>,
    wanted: Notify,
    is_starting: watch::Sender<bool>,
}

impl KeyUrl {
    /// Downloads the keys now, and again until the runtime ends.
    pub(super) async fn start(location: Location) -> Result<Arc<Self>, Error> {
        let document = download_usable(&location).await.map_err(named)?;
        let url = Arc::new(Self::new(document));
        tokio::spawn(Arc::clone(&url).follow(location));
        Ok(url)
    }

    /// Starts without keys, and retries until the provider has some. See [`Self::wait_for_keys`].
    pub(super) fn start_waiting(location: Location) -> Arc<Self> {
        let url = Arc::new(Self::new(Document::default()));
        url.is_starting.send_replace(true);
        tokio::spawn(Arc::clone(&url).retry_then_follow(location));
        url
    }

    /// Returns once the first download has brought keys.
    pub(super) async fn wait_for_keys(&self) {
        let mut is_starting = self.is_starting.subscribe();
        let _started = is_starting.wait_for(|is_starting| !is_starting).await;
    }

    async fn retry_then_follow(self: Arc<Self>, location: Location) {
        let mut said = String::new();
        let document = loop {
            match download_usable(&location).await {
                Ok(document) => break document,
                Err(reason) if reason == said => {}
                Err(reason) => {
                    say(format_args!(
                        "waiting, because of {}",
                        named(reason.clone())
                    ));
                    said = reason;
                }
            }
            sleep(PAUSE).await;
        };
        self.keys.replace(document.keys);
        self.is_starting.send_replace(false);
        self.follow(location).await;
    }

    fn new(document: Document) -> Self {
        Self {
            keys: KeySet::new(document.keys),
            failure: Mutex::default(),
            next: Mutex::default(),
            wanted: Notify::new(),
            is_starting: watch::Sender::new(false),
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failure.lock().is_some() || self.keys.is_empty()
    }

    /// Waits for a download that begins after this call. No request waits for a provider that is failing.
    pub(super) async fn refresh(&self) {
        if self.is_failing() {
            return;
        }
        let mut done = self.next.lock().subscribe();
        self.wanted.notify_one();
        let _closed = done.changed().await;
    }

    async fn follow(self: Arc<Self>, location: Location) {
        let mut confirmed = Instant::now();
        let mut retry = None;
        loop {
            let longer = retry.map_or(RETRY, |last: Duration| LONGEST_RETRY.min(last * 2));
            retry = self.is_failing().then_some(longer);
            let interval = retry.unwrap_or(REFRESH);
            let _elapsed = timeout(interval - PAUSE, self.wait_for_request()).await;
            let waiting = std::mem::take(&mut *self.next.lock());
            match download(&location).await {
                Ok(document) => {
                    confirmed = Instant::now();
                    self.accept(document);
                }
                Err(reason) => self.fail(reason, confirmed.elapsed()),
            }
            drop(waiting);
            sleep(PAUSE).await;
        }
    }

    async fn wait_for_request(&self) {
        // A notification may be left from a request that the last download has served.
        while self.next.lock().is_closed() {
            self.wanted.notified().await;
        }
    }

    fn accept(&self, document: Document) {
        let has_changed = !self.keys.equals(&document.keys);
        let summary = document.summary();
        // The keys come first: without a failure, a token with an unknown key is refused for good.
        self.keys.replace(document.keys);
        let had_failed = self.failure.lock().take().is_some();
        if has_changed || had_failed {
            say(named(format!("read again, {summary}")));
        }
    }

    fn fail(&self, reason: String, age: Duration) {
        let previous = self.failure.lock().replace(reason.clone());
        if age >= GRACE && !self.keys.is_empty() {
            self.keys.replace(Vec::new());
            say(named(format!("{reason}; its last keys have expired")));
        } else if previous.as_ref() != Some(&reason) {
            let minutes = GRACE.saturating_sub(age).as_secs() / 60;
            say(named(format!(
                "{reason}; its last keys stay valid for {minutes} minutes"
            )));
        }
    }
}

async fn download(location: &Location) -> Result<Document, String> {
    let text = text_file::decode_lossy(&location.get().await?);
    jwks::parse(&text, Readers::Everybody)
}

/// Downloads the first keys, and logs their number. A document without keys is an error.
async fn download_usable(location: &Location) -> Result<Document, String> {
    let document = download(location).await?;
    if document.keys.is_empty() {
        return Err(document.summary());
    }
    say(named(document.summary()));
    Ok(document)
}

/// Leaves the URL out, because its query may have a secret.
pub(super) fn named(text: String) -> String {
    format!("--jwt-key-url: {text}")
}

#[cfg(test)]
mod tests {
    use super::super::key::Key;
    use super::*;

    #[test]
    fn keys_outlast_only_a_short_outage() {
        let document = || Document::from_iter([Ok(Key::secret("a"))]);
        let url = KeyUrl::new(document());
        url.fail("down".to_owned(), GRACE - RETRY);
        assert!(url.is_failing() && !url.keys.is_empty());
        url.fail("down".to_owned(), GRACE);
        assert!(url.keys.is_empty());
        url.accept(document());
        assert!(!url.is_failing());
    }
}
