//! Random changes of users and roles, which etcd and our server answer alike.
//!
//! Each key has one `range_end`. Of several permissions that begin with one key, etcd 3.4.23 updates only the
//! first, and adds the others again.

use std::fmt::Debug;

use kvwatch_etcd::wire::authpb::{Permission, UserAddOptions};
use kvwatch_etcd::wire::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use kvwatch_tests::Rng;
use kvwatch_tests::etcd::{Client, EtcdProcess, ServerProcess};
use tonic::{Code, Response, Status};

use super::PROGRAM;

const CALLS: usize = 2000;
const NAMES: [&str; 5] = ["", "a", "b", "c", "root"];
const RANGES: [[&str; 2]; 4] = [["k", ""], ["l", "m"], ["m", "\0"], ["", "\0"]];

/// The answer without its header, or the code and the message of the refusal.
fn answer<T: Debug>(answered: Result<Response<T>, Status>) -> Result<String, (Code, String)> {
    match answered {
        Ok(response) => {
            let text = format!("{:?}", response.into_inner());
            // The header comes first.
            let rest = text.split_once(" }), ").map_or("", |(_, rest)| rest);
            Ok(rest.to_owned())
        }
        Err(status) => Err((status.code(), status.message().to_owned())),
    }
}

async fn call(client: &Client, kind: u64, picks: [u64; 3]) -> Result<String, (Code, String)> {
    let mut auth = client.auth();
    let pick = |nth: usize| NAMES[picks[nth] as usize % NAMES.len()].to_owned();
    let [name, role] = [pick(0), pick(1)];
    let [key, range_end] = RANGES[picks[2] as usize % RANGES.len()].map(Into::into);
    match kind {
        0 => {
            let no_password = !picks[2].is_multiple_of(4);
            answer(
                auth.user_add(AuthUserAddRequest {
                    name,
                    password: "secret".to_owned(),
                    options: Some(UserAddOptions { no_password }),
                    ..AuthUserAddRequest::default()
                })
                .await,
            )
        }
        1 => answer(auth.user_get(AuthUserGetRequest { name }).await),
        2 => answer(auth.user_list(AuthUserListRequest {}).await),
        3 => answer(auth.user_delete(AuthUserDeleteRequest { name }).await),
        4 => {
            let request = AuthUserChangePasswordRequest {
                name,
                password: "other".to_owned(),
                ..AuthUserChangePasswordRequest::default()
            };
            answer(auth.user_change_password(request).await)
        }
        5 | 6 => {
            let request = AuthUserGrantRoleRequest { user: name, role };
            answer(auth.user_grant_role(request).await)
        }
        7 => answer(
            auth.user_revoke_role(AuthUserRevokeRoleRequest { name, role })
                .await,
        ),
        8 | 9 => answer(auth.role_add(AuthRoleAddRequest { name: role }).await),
        10 => answer(auth.role_get(AuthRoleGetRequest { role }).await),
        11 => answer(auth.role_list(AuthRoleListRequest {}).await),
        12 => answer(auth.role_delete(AuthRoleDeleteRequest { role }).await),
        13..=15 => {
            let permission = Permission {
                perm_type: (picks[0] % 3) as i32,
                key,
                range_end,
            };
            let request = AuthRoleGrantPermissionRequest {
                name: role,
                perm: Some(permission),
            };
            answer(auth.role_grant_permission(request).await)
        }
        _ => {
            let request = AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            answer(auth.role_revoke_permission(request).await)
        }
    }
}

#[tokio::test]
async fn random_changes_are_answered_as_by_etcd() {
    let cheap = ["--bcrypt-cost", "4"];
    let ours = ServerProcess::start(PROGRAM, &cheap);
    let etcd = EtcdProcess::start_with("http", &cheap);
    let (ours, etcd) = (
        Client::connect(ours.address()).await,
        Client::connect(etcd.address()).await,
    );
    let mut rng = Rng::new(45);
    let mut successes = 0;
    for nth in 0..CALLS {
        let kind = rng.next_below(17);
        let picks = [(); 3].map(|()| rng.next_below(60));
        let answers = tokio::join!(call(&ours, kind, picks), call(&etcd, kind, picks));
        assert_eq!(answers.0, answers.1, "call {nth}: {kind} {picks:?}");
        successes += usize::from(answers.0.is_ok());
    }
    assert!(successes > CALLS / 5, "{successes}");
}
