//! Ranges at every revision, against a map of each.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kvwatch_etcd::wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_tests::etcd::{Client, Local};

type Keys = BTreeMap<Vec<u8>, KeyValue>;

/// Writes three keys many times, and deletes one of them now and then. Returns the keys at each
/// revision from 1 on.
async fn write(client: &Client) -> Vec<Keys> {
    let mut history = vec![Keys::new()];
    for revision in 2..80 {
        let mut keys = history.last().unwrap().clone();
        let key = [b'a' + [0, 1, 0, 2, 0, 0][revision as usize % 6]].to_vec();
        if revision % 7 == 0 && keys.remove(&key).is_some() {
            let delete = DeleteRangeRequest {
                key: key.into(),
                ..DeleteRangeRequest::default()
            };
            client.kv().delete_range(delete).await.unwrap();
        } else {
            let put = PutRequest {
                key: key.clone().into(),
                value: format!("{}", revision * 31 % 17).into(),
                ..PutRequest::default()
            };
            client.kv().put(put.clone()).await.unwrap();
            let kv = keys.entry(key).or_insert_with(|| KeyValue {
                key: put.key,
                create_revision: revision,
                ..KeyValue::default()
            });
            kv.value = put.value;
            kv.mod_revision = revision;
            kv.version += 1;
        }
        history.push(keys);
    }
    history
}

async fn range(client: &Client, request: RangeRequest) -> (Vec<KeyValue>, i64, bool) {
    let answer = client.kv().range(request).await.unwrap().into_inner();
    (answer.kvs, answer.count, answer.more)
}

#[tokio::test]
async fn a_range_has_the_keys_of_its_revision() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let history = write(&client).await;
    for (keys, revision) in history.iter().zip(1..) {
        let all = RangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            revision,
            ..RangeRequest::default()
        };
        let kvs: Vec<_> = keys.values().cloned().collect();
        let count = kvs.len() as i64;
        assert_eq!(
            range(&client, all.clone()).await,
            (kvs.clone(), count, false)
        );
        let count_only = RangeRequest {
            count_only: true,
            ..all.clone()
        };
        assert_eq!(range(&client, count_only).await, (vec![], count, false));
        let keys_only = RangeRequest {
            keys_only: true,
            ..all.clone()
        };
        let without_values = kvs.iter().cloned().map(|kv| KeyValue {
            value: "".into(),
            ..kv
        });
        let without_values = without_values.collect();
        assert_eq!(
            range(&client, keys_only).await,
            (without_values, count, false)
        );
        for limit in 1..4 {
            let limited = RangeRequest {
                limit: limit as i64,
                ..all.clone()
            };
            let first = kvs.iter().take(limit).cloned().collect();
            let more = kvs.len() > limit;
            assert_eq!(range(&client, limited).await, (first, count, more));
        }
        let one = RangeRequest {
            range_end: "".into(),
            ..all
        };
        let one = range(&client, one).await.0;
        assert_eq!(one, keys.get(&b"a"[..]).cloned().as_slice());
    }
}

#[tokio::test]
async fn a_range_is_bounded_and_sorted_as_asked() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let history = write(&client).await;
    let kvs: Vec<_> = history.last().unwrap().values().cloned().collect();
    let all = || RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        ..RangeRequest::default()
    };
    type IsWithin = fn(&KeyValue, i64) -> bool;
    type By = fn(&KeyValue) -> (i64, Vec<u8>);
    let targets: [(SortTarget, By); 5] = [
        (SortTarget::Key, |kv| (0, kv.key.to_vec())),
        (SortTarget::Version, |kv| (kv.version, vec![])),
        (SortTarget::Create, |kv| (kv.create_revision, vec![])),
        (SortTarget::Mod, |kv| (kv.mod_revision, vec![])),
        (SortTarget::Value, |kv| (0, kv.value.to_vec())),
    ];
    for (target, by) in targets {
        let mut sorted = kvs.clone();
        sorted.sort_by_key(by);
        let mut request = all();
        request.set_sort_target(target);
        for order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
            request.set_sort_order(order);
            if order == SortOrder::Descend {
                // Equal keys stay in their order.
                sorted.clone_from(&kvs);
                sorted.sort_by_key(|kv| Reverse(by(kv)));
            }
            assert_eq!(
                range(&client, request.clone()).await.0,
                sorted,
                "{target:?}"
            );
            request.limit = 1;
            let mut first = sorted.clone();
            if order == SortOrder::None {
                // As at etcd, only the limit and one more key are read before they are sorted.
                first = kvs[..2].to_vec();
                first.sort_by_key(by);
            }
            first.truncate(1);
            let limited = range(&client, request.clone()).await;
            assert_eq!(limited, (first, 3, true), "{target:?}");
            request.limit = 0;
        }
    }
    for bound in kvs
        .iter()
        .flat_map(|kv| [kv.create_revision, kv.mod_revision])
    {
        let bounds: [(RangeRequest, IsWithin); 4] = [
            (
                RangeRequest {
                    min_mod_revision: bound,
                    ..all()
                },
                |kv, bound| kv.mod_revision >= bound,
            ),
            (
                RangeRequest {
                    max_mod_revision: bound,
                    ..all()
                },
                |kv, bound| kv.mod_revision <= bound,
            ),
            (
                RangeRequest {
                    min_create_revision: bound,
                    ..all()
                },
                |kv, bound| kv.create_revision >= bound,
            ),
            (
                RangeRequest {
                    max_create_revision: bound,
                    ..all()
                },
                |kv, bound| kv.create_revision <= bound,
            ),
        ];
        for (request, is_within) in bounds {
            let within = kvs.iter().filter(|kv| is_within(kv, bound)).cloned();
            let within: Vec<_> = within.collect();
            assert_eq!(range(&client, request.clone()).await, (within, 3, false));
        }
    }
}
