//! Alarms, and the quota that raises one.

use kvwatch_etcd::wire::etcdserverpb::alarm_request::AlarmAction;
use kvwatch_etcd::wire::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, StatusRequest, TxnRequest,
};
use kvwatch_etcd::{Limits, RequestError};
use kvwatch_tests::etcd::{Client, Local, put_in_txn};
use tonic::{Response, Status};

use super::{Transcript, local, same_as_etcd};

async fn alarm(
    client: &Client,
    action: AlarmAction,
    member_id: u64,
    alarm: AlarmType,
) -> Result<Response<AlarmResponse>, Status> {
    let request = AlarmRequest {
        action: action.into(),
        member_id,
        alarm: alarm.into(),
    };
    client.maintenance().alarm(request).await
}

fn shown(response: AlarmResponse) -> String {
    let alarms = response.alarms.iter();
    let mut alarms: Vec<_> = alarms.map(|alarm| (alarm.alarm, alarm.member_id)).collect();
    alarms.sort_unstable();
    format!("{alarms:?}")
}

async fn list(client: &Client) -> String {
    let listed = alarm(client, AlarmAction::Get, 0, AlarmType::None).await;
    shown(listed.unwrap().into_inner())
}

fn txn(key: &'static str) -> TxnRequest {
    TxnRequest {
        success: vec![put_in_txn(key, "1")],
        ..TxnRequest::default()
    }
}

fn get() -> RangeRequest {
    RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    }
}

fn delete(key: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.into(),
        ..DeleteRangeRequest::default()
    }
}

/// Makes one call of each kind.
async fn calls(client: &Client, told: &mut Transcript, round: i64) {
    fn done<T>(_: T) -> String {
        "done".to_owned()
    }
    told.add(client.put("a", "1").await.map(Response::new), done);
    told.add(client.kv().txn(txn("b")).await, done);
    let mut unused = txn("b");
    std::mem::swap(&mut unused.success, &mut unused.failure);
    told.add(client.kv().txn(unused).await, done);
    let grant = LeaseGrantRequest {
        ttl: 600,
        id: round,
    };
    told.add(client.lease().lease_grant(grant).await, done);
    told.add(client.kv().range(get()).await, done);
    told.add(client.kv().delete_range(delete("b")).await, done);
    let revoke = LeaseRevokeRequest { id: round };
    told.add(client.lease().lease_revoke(revoke).await, done);
    let revision = client.revision().await.unwrap();
    let compaction = CompactionRequest {
        revision,
        physical: true,
    };
    told.add(client.kv().compact(compaction).await, done);
}

#[tokio::test]
async fn alarms_refuse_the_same_calls_as_etcd() {
    use AlarmAction::{Activate, Deactivate, Get};
    let told = same_as_etcd(async |client| {
        let mut told = Transcript::default();
        told.add(alarm(&client, Get, 0, AlarmType::None).await, shown);
        for (round, kind) in [(1, AlarmType::Nospace), (2, AlarmType::Corrupt)] {
            for member in [7, 8, 7] {
                told.add(alarm(&client, Activate, member, kind).await, shown);
            }
            calls(&client, &mut told, 2 * round).await;
            told.add(alarm(&client, Get, 0, AlarmType::Corrupt).await, shown);
            told.add(alarm(&client, Get, 0, AlarmType::None).await, shown);
            let status = client.maintenance().status(StatusRequest {}).await.unwrap();
            let mut errors = status.into_inner().errors;
            errors.sort_unstable();
            told.0.extend(errors);
            for member in [7, 9, 8, 8] {
                told.add(alarm(&client, Deactivate, member, kind).await, shown);
            }
            calls(&client, &mut told, 2 * round + 1).await;
        }
        told
    });
    let told = told.await;
    assert_eq!(told[1], "[(1, 7)]", "{told:#?}");
}

#[tokio::test]
async fn quota_refuses_growth_until_it_is_disarmed() {
    let mut limits = Limits::default();
    limits.store_bytes = 200_000;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    let value = "v".repeat(4096);
    let refused = async {
        for _ in 0..60 {
            client.put("a", &value).await?;
        }
        Ok(())
    };
    let refused: Status = refused.await.unwrap_err();
    assert_eq!(refused.message(), RequestError::NoSpace.message());
    let written = client.revision().await.unwrap();
    assert!((30..60).contains(&written), "{written}");
    assert_eq!(list(&client).await, "[(1, 1)]");
    client.put("b", "1").await.unwrap_err();
    client.kv().delete_range(delete("b")).await.unwrap();
    let compaction = CompactionRequest {
        revision: written,
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    client.put("b", "1").await.unwrap_err();
    let disarmed = alarm(&client, AlarmAction::Deactivate, 1, AlarmType::Nospace).await;
    disarmed.unwrap();
    for _ in 0..20 {
        client.put("a", &value).await.unwrap();
    }
}

#[tokio::test]
async fn alarm_outlives_a_restart() {
    let (local, client) = local().await;
    let raised = alarm(&client, AlarmAction::Activate, 1, AlarmType::Nospace).await;
    raised.unwrap();
    drop(client);
    let local = local.restart().await;
    let client = local.client().await;
    assert_eq!(list(&client).await, "[(1, 1)]");
    client.put("a", "1").await.unwrap_err();
}
