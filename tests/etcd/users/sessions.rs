//! What changes of users mean to those who are logged in, and users that the program sets.

use futures::{StreamExt, stream};
use kvwatch_etcd::wire::authpb::permission::Type;
use kvwatch_etcd::wire::authpb::{Permission, UserAddOptions};
use kvwatch_etcd::wire::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserListRequest, HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest,
};
use kvwatch_etcd::{RequestError, User};
use kvwatch_tests::etcd::{Client, Local};
use tokio::sync::mpsc;
use tonic::Status;

use crate::permissions::log_in;

fn refused<T: std::fmt::Debug>(answer: Result<T, Status>, error: RequestError) {
    let status = answer.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (error.code(), error.message())
    );
}

async fn put(client: &Client, key: &'static str, lease: i64) -> Result<(), Status> {
    let request = client.request(PutRequest {
        key: key.into(),
        lease,
        ..PutRequest::default()
    });
    client.kv().put(request).await.map(drop)
}

async fn add_user(client: &Client, name: &str, password: &str) -> Result<(), Status> {
    let request = client.request(AuthUserAddRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        ..AuthUserAddRequest::default()
    });
    client.auth().user_add(request).await.map(drop)
}

async fn grant(client: &Client, user: &str, role: &str) {
    let [user, role] = [user, role].map(str::to_owned);
    let request = client.request(AuthUserGrantRoleRequest { user, role });
    client.auth().user_grant_role(request).await.unwrap();
}

/// Adds a role that may use this key.
async fn add_role(client: &Client, name: &str, key: &'static str) {
    let name = name.to_owned();
    let role = client.request(AuthRoleAddRequest { name: name.clone() });
    client.auth().role_add(role).await.unwrap();
    let permission = Permission {
        perm_type: Type::Readwrite.into(),
        key: key.into(),
        ..Permission::default()
    };
    let permission = client.request(AuthRoleGrantPermissionRequest {
        name,
        perm: Some(permission),
    });
    client
        .auth()
        .role_grant_permission(permission)
        .await
        .unwrap();
}

/// A server with logins, and root logged in.
async fn server() -> (Local, Client) {
    let local = Local::start(1000, |builder| builder.password_cost(4)).await;
    let client = local.client().await;
    add_user(&client, "root", "secret").await.unwrap();
    refused(
        client.auth().auth_enable(AuthEnableRequest {}).await,
        RequestError::RootRoleMissing,
    );
    grant(&client, "root", "root").await;
    client
        .auth()
        .auth_enable(AuthEnableRequest {})
        .await
        .unwrap();
    let token = log_in(&client, "root", "secret").await.unwrap();
    (local, client.with_token(&token))
}

#[tokio::test]
async fn open_sessions_and_streams_notice_changes() {
    let (_local, root) = server().await;
    add_role(&root, "writer", "a").await;
    add_user(&root, "anna", "secret").await.unwrap();
    let token = log_in(&root, "anna", "secret").await.unwrap();
    let anna = root.with_token(&token);
    refused(put(&anna, "a", 0).await, RequestError::PermissionDenied);
    grant(&root, "anna", "writer").await;
    let lease = root.request(LeaseGrantRequest { id: 7, ttl: 3600 });
    root.lease().lease_grant(lease).await.unwrap();
    put(&anna, "a", 7).await.unwrap();

    let (renew, renewals) = mpsc::unbounded_channel();
    let renewals = stream::unfold(renewals, async |mut renewals| {
        Some((renewals.recv().await?, renewals))
    });
    let opened = anna.lease().lease_keep_alive(anna.request(renewals)).await;
    let mut answers = opened.unwrap().into_inner();
    renew.send(LeaseKeepAliveRequest { id: 7 }).unwrap();
    assert_eq!(answers.next().await.unwrap().unwrap().ttl, 3600);
    let revoke = root.request(AuthRoleRevokePermissionRequest {
        role: "writer".to_owned(),
        key: "a".into(),
        ..AuthRoleRevokePermissionRequest::default()
    });
    root.auth().role_revoke_permission(revoke).await.unwrap();
    renew.send(LeaseKeepAliveRequest { id: 7 }).unwrap();
    refused(
        answers.next().await.unwrap(),
        RequestError::PermissionDenied,
    );
    refused(put(&anna, "a", 0).await, RequestError::PermissionDenied);

    let password = root.request(AuthUserChangePasswordRequest {
        name: "anna".to_owned(),
        password: "other".to_owned(),
        ..AuthUserChangePasswordRequest::default()
    });
    root.auth().user_change_password(password).await.unwrap();
    refused(put(&anna, "a", 0).await, RequestError::InvalidToken);
    refused(
        log_in(&root, "anna", "secret").await,
        RequestError::AuthFailed,
    );
    log_in(&root, "anna", "other").await.unwrap();

    let disable = root.request(AuthDisableRequest {});
    root.auth().auth_disable(disable).await.unwrap();
    put(&anna, "a", 0).await.unwrap();
    let open = root.with_token("made up");
    open.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
    refused(put(&root, "a", 0).await, RequestError::InvalidToken);
}

/// A snapshot and the hash of everything cover the hashes of passwords, too.
#[tokio::test]
async fn access_to_all_keys_is_not_root() {
    let (_local, root) = server().await;
    add_role(&root, "all", "a").await;
    let permission = root.request(AuthRoleGrantPermissionRequest {
        name: "all".to_owned(),
        perm: Some(Permission {
            perm_type: Type::Readwrite.into(),
            key: "\0".into(),
            range_end: "\0".into(),
        }),
    });
    root.auth().role_grant_permission(permission).await.unwrap();
    add_user(&root, "anna", "secret").await.unwrap();
    grant(&root, "anna", "all").await;
    let anna = root.with_token(&log_in(&root, "anna", "secret").await.unwrap());
    put(&anna, "any", 0).await.unwrap();
    let hash = anna.maintenance().hash(anna.request(HashRequest {})).await;
    refused(hash, RequestError::PermissionDenied);
    refused(
        add_user(&anna, "eve", "secret").await,
        RequestError::PermissionDenied,
    );
}

/// The bcrypt hash of `secret`, as base64.
const HASH: &str =
    "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUycjlPZkpuZkNzZG5lQVhBR0huUzRVcEZGUDhXSXJX";

#[tokio::test]
async fn hashes_of_passwords_are_taken_as_they_are() {
    let (_local, root) = server().await;
    for (name, hashed, is_right) in [
        ("anna", HASH, true),
        ("eve", "$2a$04$not in base64", false),
        ("eve", "c2VjcmV0", false),
    ] {
        let add = root.request(AuthUserAddRequest {
            name: name.to_owned(),
            options: Some(UserAddOptions::default()),
            hashed_password: hashed.to_owned(),
            ..AuthUserAddRequest::default()
        });
        let added = root.auth().user_add(add).await;
        if is_right {
            added.unwrap();
        } else {
            refused(added, RequestError::InvalidHash);
        }
    }
    log_in(&root, "anna", "secret").await.unwrap();
}

/// They require logins from the start, and the users of the store join them.
#[tokio::test]
async fn fixed_users_stay_as_the_program_set_them() {
    let admin = User::new("admin", "secret").allow_all();
    let limited = User::new("limited", "secret");
    let local = Local::start(1000, |builder| {
        builder.user(admin).user(limited).password_cost(4)
    })
    .await;
    let client = local.client().await;
    let limited = client.with_token(&log_in(&client, "limited", "secret").await.unwrap());
    refused(
        add_user(&limited, "anna", "secret").await,
        RequestError::PermissionDenied,
    );
    let admin = client.with_token(&log_in(&client, "admin", "secret").await.unwrap());
    add_user(&admin, "anna", "secret").await.unwrap();
    refused(
        add_user(&admin, "limited", "secret").await,
        RequestError::UserExists,
    );
    log_in(&client, "anna", "secret").await.unwrap();
    let list = admin.request(AuthUserListRequest {});
    let users = admin
        .auth()
        .user_list(list)
        .await
        .unwrap()
        .into_inner()
        .users;
    assert_eq!(users, ["admin", "anna", "limited"]);
    let delete = admin.request(AuthUserDeleteRequest {
        name: "limited".to_owned(),
    });
    refused(
        admin.auth().user_delete(delete).await,
        RequestError::FixedUser,
    );
    let disable = admin.request(AuthDisableRequest {});
    refused(
        admin.auth().auth_disable(disable).await,
        RequestError::FixedLogins,
    );
    let enable = admin.request(AuthEnableRequest {});
    admin.auth().auth_enable(enable).await.unwrap();
    let status = admin.request(AuthStatusRequest {});
    let status = admin.auth().auth_status(status).await.unwrap().into_inner();
    assert_eq!((status.enabled, status.auth_revision), (true, 2));
}
