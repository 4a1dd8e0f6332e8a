//! The options of a watch.

use kvwatch::{Filter, Revision, WatchOptions};

use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::services::event_cache::{CacheHandle, WatchClass};
use crate::wire::etcdserverpb::WatchCreateRequest;
use crate::wire::etcdserverpb::watch_create_request::FilterType;

/// The options of a create request, apart from its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CreateOptions {
    /// 0: the next revision.
    pub(crate) start: Revision,
    pub(crate) prev_kv: bool,
    pub(crate) fragment: bool,
    pub(crate) progress: bool,
    no_put: bool,
    no_delete: bool,
}

/// What decides how the events of a watch are sent.
pub(crate) struct WatchSettings {
    pub(crate) id: i64,
    pub(crate) options: CreateOptions,
    /// The bytes that may wait for the client.
    pub(crate) waiting_bytes: usize,
    pub(crate) cache: CacheHandle,
}

impl CreateOptions {
    pub(crate) fn of(request: &WatchCreateRequest) -> Result<Self, RequestError> {
        let start = Revision::try_from(request.start_revision);
        let has = |filter: FilterType| request.filters.contains(&filter.into());
        Ok(Self {
            start: start.map_err(|_| RequestError::NegativeStart)?,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress: request.progress_notify,
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
        })
    }

    /// `None` if the request filters all events out.
    pub(crate) fn filter(&self) -> Option<Filter> {
        match (self.no_put, self.no_delete) {
            (false, false) => Some(Filter::All),
            (false, true) => Some(Filter::Puts),
            (true, false) => Some(Filter::Deletes),
            (true, true) => None,
        }
    }

    /// The options of the watcher, whose queue holds up to `waiting_bytes`.
    pub(crate) fn watch_options(&self, waiting_bytes: usize) -> WatchOptions {
        let options = WatchOptions::new()
            .prev_value(self.prev_kv)
            .filter(self.filter().unwrap_or_default())
            .capacity_bytes(waiting_bytes);
        match self.start {
            0 => options,
            start => options.start_revision(start),
        }
    }

    /// The class of watches that receive the same events.
    pub(crate) fn class(&self, keys: KeyRange) -> WatchClass {
        WatchClass {
            keys,
            filter: self.filter().unwrap_or_default(),
            prev_kv: self.prev_kv,
        }
    }
}

impl WatchSettings {
    /// The request for a watch with the same events, from this revision on.
    pub(crate) fn request_from(&self, start: Revision) -> WatchCreateRequest {
        let (key, range_end) = self.cache.keys().to_wire();
        let CreateOptions {
            no_put, no_delete, ..
        } = self.options;
        let filters = [
            (no_put, FilterType::Noput),
            (no_delete, FilterType::Nodelete),
        ];
        let filters = filters.into_iter().filter(|filter| filter.0);
        WatchCreateRequest {
            key,
            range_end,
            start_revision: start.cast_signed(),
            filters: filters.map(|filter| filter.1.into()).collect(),
            prev_kv: self.options.prev_kv,
            ..WatchCreateRequest::default()
        }
    }
}
