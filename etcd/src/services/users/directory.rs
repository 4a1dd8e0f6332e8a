//! The users and their permissions, derived once for each change of the store's records.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;

use super::passwords::Logins;
use super::user::{Access, User};
use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::rules::{Spans, auth};
use crate::store::Store;
use crate::system::{Records, SystemRecords};
use crate::wire::authpb::permission::Type;
use crate::wire::authpb::{self, Role};

/// A store, as far as users need it.
pub(super) trait HasRecords: Send + Sync {
    fn records(&self) -> &SystemRecords;
}

impl<S: Store> HasRecords for S {
    fn records(&self) -> &SystemRecords {
        self.system_records()
    }
}

/// The users after some change of the records.
pub(super) struct Directory {
    /// That of the records.
    version: u64,
    /// Whether a call needs a user.
    pub(super) needs_login: bool,
    /// Counts the changes that clients made to users, roles and permissions.
    pub(super) revision: u64,
    accounts: HashMap<String, Account>,
}

/// A user.
pub(super) struct Account {
    pub(super) secret: Secret,
    /// The first revision that this server has seen with this password. Earlier signed tokens may be of another one.
    pub(super) secret_since: u64,
    pub(super) roles: Vec<String>,
    readable: Spans,
    writable: Spans,
    pub(super) logins: Arc<Logins>,
}

/// What proves that a client is the user.
pub(super) enum Secret {
    /// The passwords of a user that the program set.
    Fixed(Arc<User>),
    /// A bcrypt hash.
    Hash(Bytes),
    /// Only a certificate.
    None,
}

impl Account {
    fn fixed(user: &Arc<User>) -> Self {
        let may_all = |access| user.may(access, &KeyRange::all());
        let is_root = may_all(Access::Read) && may_all(Access::Write);
        Self {
            secret: Secret::Fixed(Arc::clone(user)),
            secret_since: 0,
            roles: is_root.then(|| auth::ROOT.to_owned()).into_iter().collect(),
            readable: Spans::default(),
            writable: Spans::default(),
            logins: Arc::default(),
        }
    }

    /// A user of the store. Permissions of several roles add up.
    fn stored(user: authpb::User, roles: &HashMap<&str, Role>) -> Self {
        let (mut readable, mut writable) = (Spans::default(), Spans::default());
        let granted = user.roles.iter().filter_map(|role| roles.get(&role[..]));
        for permission in granted.flat_map(|role| &role.key_permission) {
            let [mut key, range_end] = [&permission.key, &permission.range_end].map(Bytes::clone);
            // No key is empty, so these are the same ranges.
            if key == "\0" && !range_end.is_empty() {
                key = Bytes::new();
            }
            let keys = KeyRange::from_wire(key, range_end);
            let kind = permission.perm_type;
            if kind == Type::Read as i32 || kind == Type::Readwrite as i32 {
                readable.insert(&keys);
            }
            if kind == Type::Write as i32 || kind == Type::Readwrite as i32 {
                writable.insert(&keys);
            }
        }
        let without_password = user.options.is_some_and(|options| options.no_password);
        Self {
            secret: if without_password {
                Secret::None
            } else {
                Secret::Hash(user.password)
            },
            secret_since: 0,
            roles: user.roles,
            readable,
            writable,
            logins: Arc::default(),
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.roles.iter().any(|role| role == auth::ROOT)
    }

    /// The hash of the password, if the store has one.
    pub(super) fn hash(&self) -> Option<&Bytes> {
        match &self.secret {
            Secret::Hash(hash) => Some(hash),
            Secret::Fixed(_) | Secret::None => None,
        }
    }

    pub(super) fn is_fixed(&self) -> bool {
        matches!(self.secret, Secret::Fixed(_))
    }

    pub(super) fn check(&self, access: Access, keys: &KeyRange) -> Result<(), RequestError> {
        let may = match (&self.secret, access) {
            (Secret::Fixed(user), _) => user.may(access, keys),
            _ if self.is_root() => true,
            (_, Access::Read) => self.readable.covers(keys),
            (_, Access::Write) => self.writable.covers(keys),
        };
        if may {
            Ok(())
        } else {
            Err(RequestError::PermissionDenied)
        }
    }
}

/// The messages in these records. Damaged ones are left out, which permits nothing.
fn decoded<'a, T: Message + Default>(
    records: &'a Records,
    prefix: &'static str,
) -> impl Iterator<Item = (&'a str, T)> {
    let decode = move |(name, record): (_, &Bytes)| match T::decode(record.clone()) {
        Ok(message) => Some((name, message)),
        Err(reason) => {
            tracing::error!(record = format!("{prefix}{name}"), %reason, "a record is damaged");
            None
        }
    };
    records.within(prefix).filter_map(decode)
}

impl Directory {
    /// A fixed user hides one of the store that has its name.
    fn new(records: &Records, fixed: &[Arc<User>]) -> Self {
        let roles: HashMap<_, _> = decoded(records, SystemRecords::ROLES).collect();
        let users = decoded(records, SystemRecords::USERS);
        let stored = users.map(|(name, user)| (name.to_owned(), Account::stored(user, &roles)));
        let mut accounts: HashMap<_, _> = stored.collect();
        let named = |user: &Arc<User>| (user.name().to_owned(), Account::fixed(user));
        accounts.extend(fixed.iter().map(named));
        Self {
            version: records.version,
            needs_login: !fixed.is_empty()
                || auth::is_enabled(records.get(SystemRecords::AUTH_ENABLED)),
            revision: auth::revision(records.get(SystemRecords::AUTH_REVISION)),
            accounts,
        }
    }

    pub(super) fn account(&self, name: &str) -> Option<&Account> {
        self.accounts.get(name)
    }

    /// The names of all users, ascending.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.accounts.keys().cloned().collect();
        names.sort_unstable();
        names
    }
}

/// The current directory.
pub(super) struct Directories {
    store: Arc<dyn HasRecords>,
    fixed: Vec<Arc<User>>,
    /// The records' version at which calls need no user, and 1 more: 0 stands for none.
    open: AtomicU64,
    current: RwLock<Arc<Directory>>,
    /// Held while a directory is made, which takes milliseconds if there are thousands of users.
    making: Mutex<()>,
}

impl Directories {
    pub(super) fn new(store: Arc<dyn HasRecords>, fixed: Vec<Arc<User>>) -> Self {
        let accounts = fixed.iter();
        let accounts = accounts.map(|user| (user.name().to_owned(), Account::fixed(user)));
        let outdated = Directory {
            version: u64::MAX,
            needs_login: true,
            revision: 0,
            accounts: accounts.collect(),
        };
        Self {
            store,
            fixed,
            open: AtomicU64::new(0),
            current: RwLock::new(Arc::new(outdated)),
            making: Mutex::default(),
        }
    }

    /// Whether calls need no user.
    pub(super) fn is_open(&self) -> bool {
        let version = self.store.records().version();
        if self.open.load(Ordering::Relaxed) == version + 1 {
            return true;
        }
        !self.current().needs_login
    }

    /// The directory of the latest records.
    pub(super) fn current(&self) -> Arc<Directory> {
        let records = self.store.records();
        let latest = || {
            let current = self.current.read();
            (current.version == records.version()).then(|| Arc::clone(&current))
        };
        if let Some(current) = latest() {
            return current;
        }
        let _making = self.making.lock();
        if let Some(current) = latest() {
            return current;
        }
        let mut next = Directory::new(&records.current(), &self.fixed);
        let before = Arc::clone(&self.current.read());
        for (name, account) in &mut next.accounts {
            let before = before.account(name);
            if let Some(before) = before {
                account.logins = Arc::clone(&before.logins);
            }
            let same = before.filter(|before| before.hash() == account.hash());
            account.secret_since = same.map_or(next.revision, |same| same.secret_since);
        }
        let open = if next.needs_login {
            0
        } else {
            next.version + 1
        };
        self.open.store(open, Ordering::Relaxed);
        let next = Arc::new(next);
        *self.current.write() = Arc::clone(&next);
        next
    }

    /// Whether there are fixed users, and whether one of them may do everything.
    pub(super) fn fixed(&self) -> (bool, bool) {
        let is_root = |user: &Arc<User>| Account::fixed(user).is_root();
        (!self.fixed.is_empty(), self.fixed.iter().any(is_root))
    }
}
