//! The cost of a watch: memory, latency, and the threads that do the work.
//!
//! # Memory
//!
//! | part | bound | default |
//! | --- | --- | --- |
//! | history | [`history_events`](crate::Builder::history_events), [`history_bytes`](crate::Builder::history_bytes) | 65,536 events, 32 MiB |
//! | ingress | [`ingress_capacity`](crate::Builder::ingress_capacity), [`ingress_bytes`](crate::Builder::ingress_bytes) | 4,096 messages, 8 MiB |
//! | queue of each watcher | [`queue_capacity`](crate::Builder::queue_capacity), [`queue_bytes`](crate::Builder::queue_bytes) | 256 events, 1 MiB |
//!
//! A watcher allocates its queue when the first event arrives. Watchers of the same keys share the events in
//! their queues.
//!
//! Keys and values of up to 512 bytes are copied once, at publish time. Longer ones are shared and
//! never copied. An [`Event`](crate::Event) keeps its neighbours in memory, so convert it with
//! [`to_change`](crate::Event::to_change) for long-term storage.
//!
//! # A slow watcher
//!
//! A slow watcher delays neither the publisher nor other watchers. Once its queue is full, it catches
//! up from the history at its own pace, and then returns to live events. If the history no longer has
//! its next event, it reads the store's log ([`Replay`](crate::Replay)) or gets a
//! [`Lagged`](crate::Lagged). With [`Overflow::Cancel`](crate::Overflow::Cancel) it ends instead.
//! A watcher that starts in the past is behind from its start, and queues nothing until it has caught
//! up: receive from it soon. [`Hub::watchers`](crate::Hub::watchers) shows which watchers are behind.
//!
//! # The publishing thread
//!
//! [`publish`](crate::Publisher::publish) waits only while the ingress is full, which happens when the
//! dispatcher falls behind.
//!
//! A publish often dispatches its own events and wakes up to two threads and 256 tasks, because that is
//! faster than waking the dispatcher's thread. **Wakers therefore run inside `publish`, and must return
//! promptly.** Without the feature `tokio`, a publish on one of tokio's threads leaves tasks to the dispatcher's thread.
//!
//! Above about 100,000 events per second, a publish only appends. The watcher that got events last then dispatches,
//! and may call other wakers. It spins between events, and so keeps one core busy. A task yields before each spin, which
//! takes at most 10 µs.
//!
//! Dispatching can take a while if many watchers match. To keep it off the commit path, set
//! [`Builder::inline_dispatch(false)`](crate::Builder::inline_dispatch). The dispatcher's thread then
//! does all the work.
//!
//! # Cost per event
//!
//! | watched | work per event |
//! | --- | --- |
//! | nothing that matches | a check of a few counters; no thread wakes |
//! | keys | one hash lookup |
//! | prefixes | one hash lookup per distinct prefix length |
//! | ranges | a tree search |
//!
//! A [`Filter`](crate::Filter) applies before an event is queued, so filtered events use no capacity
//! and wake nobody.
//!
//! `make bench` measures these costs against other crates, and `make memory` measures the memory per
//! watcher.
