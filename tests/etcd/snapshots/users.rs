//! Random changes of users and roles.

use kvwatch_etcd::wire::authpb::{Permission, UserAddOptions};
use kvwatch_etcd::wire::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
    AuthUserRevokeRoleRequest,
};
use kvwatch_tests::Rng;
use kvwatch_tests::etcd::Client;
use tonic::Code;

/// The roles of each user, and the permissions of each role.
#[derive(Debug, PartialEq)]
pub(super) struct Users {
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<Permission>)>,
}

/// Makes one change, which may be refused.
pub(super) async fn change(client: &Client, rng: &mut Rng) -> Code {
    let mut auth = client.auth();
    let user = format!("user{}", rng.next_below(8));
    let role = format!("role{}", rng.next_below(8));
    let key = vec![b'a' + rng.next_below(4) as u8];
    let range_end = [&b""[..], b"\0", b"x"][rng.next_below(3) as usize].to_vec();
    let outcome = match rng.next_below(20) {
        0..4 => {
            // A password would take its time to hash.
            let options = Some(UserAddOptions { no_password: true });
            let request = AuthUserAddRequest {
                name: user,
                options,
                ..AuthUserAddRequest::default()
            };
            auth.user_add(request).await.map(drop)
        }
        4..8 => {
            let request = AuthRoleAddRequest { name: role };
            auth.role_add(request).await.map(drop)
        }
        8..12 => {
            let request = AuthUserGrantRoleRequest { user, role };
            auth.user_grant_role(request).await.map(drop)
        }
        12 => {
            let request = AuthUserRevokeRoleRequest { name: user, role };
            auth.user_revoke_role(request).await.map(drop)
        }
        13 => {
            let request = AuthUserDeleteRequest { name: user };
            auth.user_delete(request).await.map(drop)
        }
        14 => {
            let request = AuthRoleDeleteRequest { role };
            auth.role_delete(request).await.map(drop)
        }
        other => {
            let request = AuthRoleRevokePermissionRequest {
                role: role.clone(),
                key: key.clone().into(),
                range_end: range_end.clone().into(),
            };
            let revoked = auth.role_revoke_permission(request).await.map(drop);
            if other == 15 {
                revoked
            } else {
                // etcd can keep two permissions for one range, so the old one is gone by now.
                let perm = Permission {
                    perm_type: rng.next_below(3) as i32,
                    key: key.into(),
                    range_end: range_end.into(),
                };
                let request = AuthRoleGrantPermissionRequest {
                    name: role,
                    perm: Some(perm),
                };
                auth.role_grant_permission(request).await.map(drop)
            }
        }
    };
    outcome.map_or_else(|refused| refused.code(), |()| Code::Ok)
}

/// All users and roles.
pub(super) async fn users(client: &Client) -> Users {
    let mut auth = client.auth();
    let (mut users, mut roles) = (Vec::new(), Vec::new());
    let listed = auth.user_list(AuthUserListRequest {}).await.unwrap();
    for name in listed.into_inner().users {
        let request = AuthUserGetRequest { name: name.clone() };
        let user = auth.user_get(request).await.unwrap().into_inner();
        users.push((name, user.roles));
    }
    let listed = auth.role_list(AuthRoleListRequest {}).await.unwrap();
    for name in listed.into_inner().roles {
        let request = AuthRoleGetRequest { role: name.clone() };
        let role = auth.role_get(request).await.unwrap().into_inner();
        roles.push((name, role.perm));
    }
    Users { users, roles }
}
