//! Sessions, kept in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use axum::response::Redirect;

use crate::{Role, Sections, secret};

pub(crate) const COOKIE: &str = "session";
pub(crate) const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// A further login ends that person's oldest session.
const PER_PERSON_MAX: usize = 32;

/// An account that the application keeps, and whose rights it checks on each request.
#[derive(Clone)]
pub struct Account {
    /// The application's id for it.
    pub id: i64,
    /// Lets the application refuse sessions from before a password change.
    pub stamp: String,
    /// Its navigation.
    pub sections: Sections,
}

/// The person who is signed in.
#[derive(Clone)]
pub struct Visitor {
    /// The name to record changes under.
    pub name: String,
    /// What they may do.
    pub role: Role,
    /// Present after a login with a password.
    pub account: Option<Account>,
    /// The value of the `csrf` field that every form must have.
    pub csrf: String,
    expires: SystemTime,
    notice: Arc<Mutex<Option<String>>>,
}

impl Visitor {
    /// Whether they may submit changes.
    pub fn is_operator(&self) -> bool {
        self.role == Role::Operator
    }

    /// Redirects to `path` and shows `notice` there once.
    pub fn done(&self, path: &str, notice: String) -> Redirect {
        *lock(&self.notice) = Some(notice);
        Redirect::to(path)
    }

    pub(crate) fn take_notice(&self) -> Option<String> {
        lock(&self.notice).take()
    }
}

/// Keyed by the digest of the cookie.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<String, Visitor>>);

impl Sessions {
    /// Returns the cookie's value.
    pub(crate) fn start(
        &self,
        name: String,
        role: Role,
        account: Option<Account>,
        now: SystemTime,
    ) -> String {
        let mut sessions = lock(&self.0);
        sessions.retain(|_, visitor| visitor.expires > now);
        let own = sessions.iter().filter(|(_, visitor)| visitor.name == name);
        if own.clone().count() >= PER_PERSON_MAX
            && let Some(oldest) = own.min_by_key(|(_, it)| it.expires).map(|(key, _)| key.clone())
        {
            sessions.remove(&oldest);
        }
        let (cookie, csrf) = (secret::random(), secret::random());
        let visitor =
            Visitor { name, role, account, csrf, expires: now + LIFETIME, notice: Arc::default() };
        sessions.insert(secret::hash(&cookie), visitor);
        cookie
    }

    pub(crate) fn find(&self, cookie: &str, now: SystemTime) -> Option<Visitor> {
        lock(&self.0).get(&secret::hash(cookie)).filter(|visitor| visitor.expires > now).cloned()
    }

    pub(crate) fn end(&self, cookie: &str) {
        lock(&self.0).remove(&secret::hash(cookie));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_session_ends_with_time_or_its_owners_later_logins() {
        let sessions = Sessions::default();
        let start = |name: &str, now| sessions.start(name.into(), Role::Viewer, None, now);
        let (alice, bob) = (start("alice", UNIX_EPOCH), start("bob", UNIX_EPOCH));
        let later = UNIX_EPOCH + LIFETIME / 2;
        for _ in 0..PER_PERSON_MAX {
            start("bob", later);
        }
        assert!(sessions.find(&bob, later).is_none());
        assert!(sessions.find(&alice, later).is_some());
        assert!(sessions.find(&alice, UNIX_EPOCH + LIFETIME).is_none());
    }
}
