//! `etcdserverpb.Auth`. While logins are required, only root changes users, roles and permissions.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::etcd::{Etcd, unexpected_reply};
use crate::error::RequestError;
use crate::rules::{Operation, Reply, auth};
use crate::store::Store;
use crate::system::SystemRecords;
use crate::wire::authpb::{Role, User};
use crate::wire::etcdserverpb::auth_server::Auth;
use crate::wire::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};

impl<S: Store> Etcd<S> {
    async fn change(&self, operation: Operation) -> Result<(), Status> {
        match self.write(operation).await? {
            Reply::System => Ok(()),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// The request of a caller who has the rights of root.
    fn of_root<T>(&self, request: Request<T>) -> Result<T, Status> {
        self.caller(request.metadata())?.check_root()?;
        Ok(request.into_inner())
    }

    /// The hash of a password, or a hash that the client has made.
    async fn hash(&self, password: String, hashed: &str) -> Result<Bytes, Status> {
        if !password.is_empty() || hashed.is_empty() {
            return Ok(self.users.hash(password).await?);
        }
        let hash = BASE64_STANDARD.decode(hashed).ok();
        let hash = hash.filter(|hash| {
            let text = str::from_utf8(hash).ok();
            text.is_some_and(|text| text.parse::<bcrypt::HashParts>().is_ok())
        });
        Ok(hash.ok_or(RequestError::InvalidHash)?.into())
    }
}

#[tonic::async_trait]
impl<S: Store> Auth for Etcd<S> {
    async fn auth_enable(
        &self,
        request: Request<AuthEnableRequest>,
    ) -> Result<Response<AuthEnableResponse>, Status> {
        self.of_root(request)?;
        let (_, has_root) = self.users.fixed();
        self.change(auth::enable(has_root)).await?;
        let header = self.header();
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<AuthDisableRequest>,
    ) -> Result<Response<AuthDisableResponse>, Status> {
        self.of_root(request)?;
        if self.users.fixed().0 {
            return Err(RequestError::FixedLogins.into());
        }
        self.change(auth::disable()).await?;
        self.users.end_sessions();
        let header = self.header();
        Ok(Response::new(AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Result<Response<AuthStatusResponse>, Status> {
        self.of_root(request)?;
        let (enabled, auth_revision) = self.users.state();
        Ok(Response::new(AuthStatusResponse {
            header: self.header(),
            enabled,
            auth_revision,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let AuthenticateRequest { name, password } = request.into_inner();
        let token = self.users.log_in(name, password).await?;
        let header = self.header();
        Ok(Response::new(AuthenticateResponse { header, token }))
    }

    async fn user_add(
        &self,
        request: Request<AuthUserAddRequest>,
    ) -> Result<Response<AuthUserAddResponse>, Status> {
        let request = self.of_root(request)?;
        let AuthUserAddRequest {
            name,
            password,
            options,
            hashed_password,
        } = request;
        if name.is_empty() {
            return Err(RequestError::UserEmpty.into());
        }
        if self.users.roles(&name).is_ok() {
            return Err(RequestError::UserExists.into());
        }
        let options = options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            self.hash(password, &hashed_password).await?
        };
        let user = User {
            name: name.clone().into(),
            password,
            roles: Vec::new(),
            options: Some(options),
        };
        self.change(auth::add_user(name, user)).await?;
        let header = self.header();
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<AuthUserGetRequest>,
    ) -> Result<Response<AuthUserGetResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let AuthUserGetRequest { name } = request.into_inner();
        caller.check_root_or_user(&name)?;
        let roles = self.users.roles(&name)?;
        let header = self.header();
        Ok(Response::new(AuthUserGetResponse { header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<AuthUserListRequest>,
    ) -> Result<Response<AuthUserListResponse>, Status> {
        self.of_root(request)?;
        let users = self.users.names();
        let header = self.header();
        Ok(Response::new(AuthUserListResponse { header, users }))
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> Result<Response<AuthUserDeleteResponse>, Status> {
        let AuthUserDeleteRequest { name } = self.of_root(request)?;
        self.users.check_changeable(&name)?;
        self.change(auth::delete_user(name)).await?;
        let header = self.header();
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        let AuthUserChangePasswordRequest {
            name,
            password,
            hashed_password,
        } = self.of_root(request)?;
        self.users.check_changeable(&name)?;
        self.users.roles(&name)?;
        if password.is_empty() && hashed_password.is_empty() {
            // JSON ignores a misspelled field, and no login accepts an empty password.
            return Err(RequestError::PasswordEmpty.into());
        }
        let hash = self.hash(password, &hashed_password).await?;
        self.change(auth::change_password(name, hash)).await?;
        let header = self.header();
        Ok(Response::new(AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> Result<Response<AuthUserGrantRoleResponse>, Status> {
        let AuthUserGrantRoleRequest { user, role } = self.of_root(request)?;
        self.users.check_changeable(&user)?;
        self.change(auth::grant_role(user, role)).await?;
        let header = self.header();
        Ok(Response::new(AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> Result<Response<AuthUserRevokeRoleResponse>, Status> {
        let AuthUserRevokeRoleRequest { name, role } = self.of_root(request)?;
        self.users.check_changeable(&name)?;
        self.change(auth::revoke_role(name, role)).await?;
        let header = self.header();
        Ok(Response::new(AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<AuthRoleAddRequest>,
    ) -> Result<Response<AuthRoleAddResponse>, Status> {
        let AuthRoleAddRequest { name } = self.of_root(request)?;
        if name.is_empty() {
            return Err(RequestError::RoleEmpty.into());
        }
        self.change(auth::add_role(name)).await?;
        let header = self.header();
        Ok(Response::new(AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<AuthRoleGetRequest>,
    ) -> Result<Response<AuthRoleGetResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let AuthRoleGetRequest { role } = request.into_inner();
        caller.check_root_or_role(&role)?;
        let records = self.store.system_records().current();
        let record = records.get(&format!("{}{role}", SystemRecords::ROLES));
        let record = record.ok_or(RequestError::RoleNotFound)?;
        let role: Role = auth::decode(record.clone())?;
        Ok(Response::new(AuthRoleGetResponse {
            header: self.header(),
            perm: role.key_permission,
        }))
    }

    async fn role_list(
        &self,
        request: Request<AuthRoleListRequest>,
    ) -> Result<Response<AuthRoleListResponse>, Status> {
        self.of_root(request)?;
        let records = self.store.system_records().current();
        let names = records.within(SystemRecords::ROLES);
        Ok(Response::new(AuthRoleListResponse {
            header: self.header(),
            roles: names.map(|(name, _)| name.to_owned()).collect(),
        }))
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> Result<Response<AuthRoleDeleteResponse>, Status> {
        let AuthRoleDeleteRequest { role } = self.of_root(request)?;
        self.change(auth::delete_role(role)).await?;
        let header = self.header();
        Ok(Response::new(AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<AuthRoleGrantPermissionResponse>, Status> {
        let AuthRoleGrantPermissionRequest { name, perm } = self.of_root(request)?;
        let permission = perm.ok_or(RequestError::PermissionNotGiven)?;
        self.change(auth::grant_permission(name, permission))
            .await?;
        let header = self.header();
        Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<AuthRoleRevokePermissionResponse>, Status> {
        let AuthRoleRevokePermissionRequest {
            role,
            key,
            range_end,
        } = self.of_root(request)?;
        self.change(auth::revoke_permission(role, key, range_end))
            .await?;
        let header = self.header();
        Ok(Response::new(AuthRoleRevokePermissionResponse { header }))
    }
}
