//! `v3electionpb.Election`.

use kvwatch_etcd::wire::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::Client;
use tokio::task::JoinHandle;
use tonic::{Response, Status, Streaming};

use super::{Transcript, grant, keys, local, revoke, same_as_etcd, until_keys};

fn campaign(
    client: &Client,
    lease: i64,
    value: &'static str,
) -> JoinHandle<Result<Response<CampaignResponse>, Status>> {
    let client = client.clone();
    let (name, value) = ("e".into(), value.into());
    let request = CampaignRequest { name, lease, value };
    tokio::spawn(async move {
        let won = tokio::time::timeout(HANG, async { client.election().campaign(request).await });
        won.await.expect("a leader in time")
    })
}

/// Without the header: etcd's is that of the first write.
fn shown(response: CampaignResponse) -> String {
    let leader = response.leader.unwrap();
    let key = leader.key.escape_ascii();
    format!("{key} from {} with {}", leader.rev, leader.lease)
}

async fn next(leaders: &mut Streaming<LeaderResponse>) -> String {
    let next = tokio::time::timeout(HANG, leaders.message()).await;
    leader(next.expect("a leader in time").unwrap().unwrap())
}

fn leader(response: LeaderResponse) -> String {
    let kv = response.kv.unwrap();
    let [key, value] = [kv.key.escape_ascii(), kv.value.escape_ascii()];
    format!("{key} is {value} at {}", kv.mod_revision)
}

fn name() -> LeaderRequest {
    LeaderRequest { name: "e".into() }
}

#[tokio::test]
async fn answers_elections_as_etcd() {
    let told = same_as_etcd(async |client| {
        let mut told = Transcript::default();
        let mut election = client.election();
        told.add(election.leader(name()).await, leader);
        told.add(campaign(&client, 7, "a").await.unwrap(), shown);
        let nobody = ProclaimRequest::default();
        told.add(election.proclaim(nobody).await, |_| "proclaimed".into());
        told.add(election.resign(ResignRequest::default()).await, |_| {
            "resigned".into()
        });
        for lease in [7, 8] {
            grant(&client, lease).await;
        }
        let won = campaign(&client, 7, "a")
            .await
            .unwrap()
            .unwrap()
            .into_inner();
        let first = won.leader.clone();
        told.0.push(shown(won));
        told.add(campaign(&client, 7, "b").await.unwrap(), shown);
        told.add(election.leader(name()).await, leader);
        let proclaim = |leader: Option<LeaderKey>, value: &'static str| {
            let value = value.into();
            ProclaimRequest { leader, value }
        };
        let answer = election.proclaim(proclaim(first.clone(), "c")).await;
        told.add(answer, |answer| {
            format!("at {}", answer.header.unwrap().revision)
        });
        let next = campaign(&client, 8, "d");
        until_keys(&client, &["e/7", "e/8"]).await;
        told.add(election.leader(name()).await, leader);
        let resign = ResignRequest {
            leader: first.clone(),
        };
        for _ in 0..2 {
            let answer = election.resign(resign.clone()).await;
            told.add(answer, |answer| {
                format!("at {}", answer.header.unwrap().revision)
            });
        }
        told.add(next.await.unwrap(), shown);
        let answer = election.proclaim(proclaim(first, "x")).await;
        told.add(answer, |_| "proclaimed".into());
        told.add(election.leader(name()).await, leader);
        told
    });
    let told = told.await;
    assert_eq!(told.last().unwrap(), "e/8 is d at 5", "{told:#?}");
}

#[tokio::test]
async fn observes_leaders_as_etcd() {
    let told = same_as_etcd(async |client| {
        let mut told = Transcript::default();
        for lease in [7, 8, 9] {
            grant(&client, lease).await;
        }
        let before = campaign(&client, 7, "a").await.unwrap().unwrap();
        let mut leaders = client
            .election()
            .observe(name())
            .await
            .unwrap()
            .into_inner();
        told.0.push(next(&mut leaders).await);
        let proclaim = ProclaimRequest {
            leader: before.into_inner().leader,
            value: "b".into(),
        };
        client.election().proclaim(proclaim).await.unwrap();
        told.0.push(next(&mut leaders).await);
        let second = campaign(&client, 8, "c");
        until_keys(&client, &["e/7", "e/8"]).await;
        revoke(&client, 7).await;
        told.0.push(next(&mut leaders).await);
        second.await.unwrap().unwrap();
        revoke(&client, 8).await;
        campaign(&client, 9, "d").await.unwrap().unwrap();
        told.0.push(next(&mut leaders).await);
        told
    });
    let told = told.await;
    assert_eq!(
        told,
        [
            "e/7 is a at 2",
            "e/7 is b at 3",
            "e/8 is c at 4",
            "e/9 is d at 7"
        ]
    );
}

#[tokio::test]
async fn cancelled_campaign_leaves_no_key() {
    let (_local, client) = local().await;
    for lease in [7, 8] {
        grant(&client, lease).await;
    }
    campaign(&client, 7, "a").await.unwrap().unwrap();
    let cancelled = campaign(&client, 8, "b");
    until_keys(&client, &["e/7", "e/8"]).await;
    cancelled.abort();
    until_keys(&client, &["e/7"]).await;
    assert_eq!(keys(&client).await, ["e/7"]);
}

#[tokio::test]
async fn candidate_without_its_lease_never_leads() {
    let (_local, client) = local().await;
    for lease in [7, 8] {
        grant(&client, lease).await;
    }
    campaign(&client, 7, "a").await.unwrap().unwrap();
    let candidate = campaign(&client, 8, "b");
    until_keys(&client, &["e/7", "e/8"]).await;
    revoke(&client, 8).await;
    let refused = candidate.await.unwrap().unwrap_err();
    assert_eq!(refused.message(), "election: not leader");
}
