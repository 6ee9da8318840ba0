//! Reads group members from LDAP or Active Directory. Nodes never contact the directory.
//!
//! One paged search lists the users; groups are then followed through their `member`,
//! `uniqueMember` and `memberUid` attributes. That needs no `memberOf` overlay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ldap3::adapters::{Adapter, EntriesOnly, PagedResults};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, ldap_escape};
use ledger::policy::is_valid_name;
use license::product::WallTime;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use url::Url;
use zeroize::Zeroizing;

/// Selects the user entries of OpenLDAP and Active Directory.
pub const USER_FILTER: &str = "(|(objectClass=person)(objectClass=posixAccount))";
const GROUP_FILTER: &str = "(|(objectClass=group)(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)(objectClass=groupOfMembers)(objectClass=posixGroup))";
const MEMBER_ATTRIBUTES: &[&str] = &["member", "uniqueMember", "memberUid"];
const STATUS_ATTRIBUTES: &[&str] = &[
    "objectClass",
    "userAccountControl",
    "accountExpires",
    "nsAccountLock",
    "pwdAccountLockedTime",
];

/// The bit of `userAccountControl`.
const ACCOUNT_DISABLED: i64 = 2;
/// OpenLDAP's `pwdAccountLockedTime` for a lock that only an administrator ends.
const LOCKED_PERMANENTLY: &str = "000001010000Z";
/// `accountExpires` counts units of 100 ns from 1601.
const MILLIS_FROM_1601_TO_1970: i64 = 11_644_473_600_000;

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const SYNC_TIMEOUT: Duration = Duration::from_secs(600);
/// Within the default limits of OpenLDAP (500) and Active Directory (1,000).
const PAGE_ENTRIES: i32 = 500;
const ENTRIES_MAX: usize = 1_000_000;

// Result codes of RFC 4511.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;

/// A directory server, and how to search it.
pub struct Directory {
    /// `ldaps://HOST`, or `ldap://HOST` for StartTLS.
    pub url: String,
    /// Skips StartTLS.
    pub plaintext: bool,
    /// The PEM file of the trusted CAs; the system's if `None`.
    pub ca: Option<Vec<u8>>,
    /// The bind DN and password; anonymous if `None`.
    pub login: Option<(String, Zeroizing<String>)>,
    /// Where users, and groups named by `cn`, are searched.
    pub base: String,
    /// Which entries are users.
    pub user_filter: String,
    /// The first of these that an entry has is its login name.
    pub user_attributes: Vec<String>,
}

/// What the directory says about some groups.
#[derive(Debug, Default)]
pub struct Answer {
    /// Each group's members, including disabled accounts, or why it could not be read.
    pub groups: BTreeMap<String, Result<Membership, Error>>,
    /// The login names of all disabled and expired accounts, in lower case.
    pub disabled: BTreeSet<String>,
}

/// The members of one group and its nested groups.
#[derive(Debug, Default)]
pub struct Membership {
    /// Login names.
    pub users: BTreeSet<String>,
    /// Members that are neither users under the base nor groups with members.
    pub skipped: usize,
}

/// Why the directory or a group could not be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is wrong, so a retry cannot help.
    #[error("{0}")]
    Settings(String),
    /// The server failed, refused, or gave an unusable answer.
    #[error("{0}")]
    Server(String),
}

impl From<LdapError> for Error {
    fn from(error: LdapError) -> Self {
        let remedy = match &error {
            LdapError::LdapResult { result } => match result.rc {
                INVALID_CREDENTIALS => "check the bind DN and password",
                SIZE_LIMIT_EXCEEDED => "raise the account's size limit on the server",
                _ => "check the base DN, the account's rights, and that the server offers TLS",
            },
            _ => "check the URL and the server's CA certificate",
        };
        Self::Server(format!("{}; {remedy}", error.to_string().replace(char::is_control, " ")))
    }
}

/// Whether a group's new size suggests a directory fault: it has become empty, or lost more
/// than half of at least ten users. `before` is `None` at the first sync.
pub fn is_suspicious(before: Option<usize>, after: usize) -> bool {
    match after {
        0 => before != Some(0),
        _ => before.is_some_and(|before| before >= 10 && after * 2 < before),
    }
}

impl Directory {
    /// Reads groups, each named by its DN or `cn`. `now` decides which accounts have expired.
    ///
    /// # Errors
    /// The users cannot be listed.
    pub async fn read(&self, groups: &BTreeSet<&str>, now: WallTime) -> Result<Answer, Error> {
        let read = async {
            let mut session = self.connect().await?;
            let disabled = session.list_users(self, now).await?;
            let mut found = Answer { groups: BTreeMap::new(), disabled };
            for group in groups {
                let members = match session.find_group(&self.base, group).await {
                    Ok(dn) => session.expand(dn).await,
                    Err(error) => Err(error),
                };
                found.groups.insert((*group).to_owned(), members);
            }
            // The result is complete, whatever becomes of the connection.
            let _ = session.ldap.with_timeout(REPLY_TIMEOUT).unbind().await;
            Ok(found)
        };
        let late = |_| Error::Server("the sync took over ten minutes; narrow the base DN".into());
        tokio::time::timeout(SYNC_TIMEOUT, read).await.map_err(late)?
    }

    async fn connect(&self) -> Result<Session, Error> {
        let wrong = |message: &str| Error::Settings(message.to_owned());
        let url = Url::parse(&self.url)
            .ok()
            .filter(|url| matches!(url.scheme(), "ldap" | "ldaps") && url.has_host())
            .ok_or_else(|| wrong("write the URL as ldaps://HOST[:PORT] or ldap://HOST[:PORT]"))?;
        if ldap3::parse_filter(&self.user_filter).is_err() {
            return Err(wrong("the user filter is invalid; write one like (objectClass=person)"));
        }
        if self.login.as_ref().is_some_and(|(_, password)| password.is_empty()) {
            return Err(wrong("the password is empty, which servers treat as an anonymous bind"));
        }
        let mut settings =
            LdapConnSettings::new().set_conn_timeout(REPLY_TIMEOUT).set_starttls(!self.plaintext);
        if let Some(pem) = &self.ca {
            let tls = trusting(pem).ok_or_else(|| wrong("the CA file has no PEM certificate"))?;
            settings = settings.set_config(Arc::new(tls));
        }
        let (connection, mut ldap) = LdapConnAsync::from_url_with_settings(settings, &url).await?;
        tokio::spawn(connection.drive());
        if let Some((dn, password)) = &self.login {
            ldap.with_timeout(REPLY_TIMEOUT).simple_bind(dn, password).await?.success()?;
        }
        Ok(Session { ldap, users: BTreeMap::new(), logins: BTreeSet::new() })
    }
}

fn trusting(pem: &[u8]) -> Option<ClientConfig> {
    let (pem, mut roots) = (input::to_pem(pem), RootCertStore::empty());
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.ok()?).ok()?;
    }
    (!roots.is_empty())
        .then(|| ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
}

struct Session {
    ldap: Ldap,
    /// Login names by lower-case DN.
    users: BTreeMap<String, String>,
    /// The same names in lower case.
    logins: BTreeSet<String>,
}

impl Session {
    /// Returns the lower-case names that only disabled accounts have.
    async fn list_users(
        &mut self,
        directory: &Directory,
        now: WallTime,
    ) -> Result<BTreeSet<String>, Error> {
        let names: Vec<&str> = directory.user_attributes.iter().map(String::as_str).collect();
        let Directory { base, user_filter, .. } = directory;
        let mut enabled = BTreeSet::new();
        for entry in self.search(base, user_filter, &[&names, STATUS_ATTRIBUTES].concat()).await? {
            // In Active Directory a computer is also a person. The filter cannot exclude it:
            // OpenLDAP matches nothing if a negated class is unknown.
            if has(&entry, "objectClass", "computer") {
                continue;
            }
            let login = names.iter().find_map(|attribute| values(&entry, attribute).next());
            let login = login.map(|login| common::text::without_invisible(login).into_owned());
            if let Some(login) = login.filter(|login| is_valid_name(login)) {
                enabled.extend((!is_disabled(&entry, now)).then(|| login.to_lowercase()));
                self.logins.insert(login.to_lowercase());
                self.users.insert(entry.dn.to_lowercase(), login);
            }
        }
        Ok(&self.logins - &enabled)
    }

    async fn find_group(&mut self, base: &str, name: &str) -> Result<String, Error> {
        // "1.1" requests no attributes.
        let found = if name.contains('=') {
            Vec::from_iter(self.entry(name, &["1.1"]).await?)
        } else {
            let filter = format!("(&{GROUP_FILTER}(cn={}))", ldap_escape(name));
            self.search(base, &filter, &["1.1"]).await?
        };
        let problem = match &found[..] {
            [group] => return Ok(group.dn.clone()),
            [] => "was not found; check its name, the base DN and the account's rights",
            _ => "is ambiguous; write its full DN in the policy",
        };
        Err(Error::Server(format!("the group {problem}")))
    }

    async fn expand(&mut self, group: String) -> Result<Membership, Error> {
        let mut found = Membership::default();
        let (mut pending, mut seen) = (vec![group], BTreeSet::new());
        while let Some(dn) = pending.pop() {
            if !seen.insert(dn.to_lowercase()) {
                continue;
            }
            if let Some(login) = self.users.get(&dn.to_lowercase()) {
                found.users.insert(login.clone());
                continue;
            }
            let Some(entry) = self.entry(&dn, MEMBER_ATTRIBUTES).await? else {
                found.skipped += 1;
                continue;
            };
            // A DN has many spellings; the server has now given its own.
            if let Some(login) = self.users.get(&entry.dn.to_lowercase()) {
                found.users.insert(login.clone());
                continue;
            }
            let (known, unknown): (Vec<_>, Vec<_>) = values(&entry, "memberUid")
                .cloned()
                .partition(|login| self.logins.contains(&login.to_lowercase()));
            found.users.extend(known);
            found.skipped += unknown.len() + usize::from(entry.attrs.is_empty() && seen.len() > 1);
            pending.extend(self.member_dns(entry).await?);
        }
        Ok(found)
    }

    /// Active Directory returns long lists in ranges, such as `member;range=0-1499`. The
    /// last range ends with `*`.
    async fn member_dns(&mut self, mut entry: SearchEntry) -> Result<Vec<String>, Error> {
        // A uniqueMember may end with an identifier such as #'0101'B.
        let unique = values(&entry, "uniqueMember").filter_map(|value| value.split("#'").next());
        let mut dns: Vec<String> = unique.map(str::to_owned).collect();
        loop {
            dns.extend(values(&entry, "member").cloned());
            let Some(end) = range_end(&entry).filter(|end| *end < ENTRIES_MAX) else {
                return Ok(dns);
            };
            let next = self.entry(&entry.dn, &[&format!("member;range={}-*", end + 1)]).await?;
            let incomplete = format!("the member list of {:?} is incomplete; try again", entry.dn);
            entry =
                next.filter(|next| range_end(next) > Some(end)).ok_or(Error::Server(incomplete))?;
        }
    }

    /// `None` if the entry was deleted or is on another server.
    async fn entry(&mut self, dn: &str, attributes: &[&str]) -> Result<Option<SearchEntry>, Error> {
        let ldap = self.ldap.with_timeout(REPLY_TIMEOUT);
        let result = ldap.search(dn, Scope::Base, "(objectClass=*)", attributes).await?;
        if matches!(result.1.rc, NO_SUCH_OBJECT | REFERRAL) {
            return Ok(None);
        }
        Ok(result.success()?.0.pop().map(SearchEntry::construct))
    }

    async fn search(
        &mut self,
        base: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<SearchEntry>, Error> {
        let adapters: Vec<Box<dyn Adapter<_, _>>> =
            vec![Box::new(EntriesOnly::new()), Box::new(PagedResults::new(PAGE_ENTRIES))];
        let ldap = self.ldap.with_timeout(REPLY_TIMEOUT);
        let mut stream =
            ldap.streaming_search_with(adapters, base, Scope::Subtree, filter, attributes).await?;
        let mut entries = Vec::new();
        while let Some(entry) = stream.next().await? {
            if entries.len() == ENTRIES_MAX {
                return Err(Error::Server(format!(
                    "over {ENTRIES_MAX} entries match; narrow the base DN"
                )));
            }
            entries.push(SearchEntry::construct(entry));
        }
        stream.finish().await.success()?;
        Ok(entries)
    }
}

/// Whether Active Directory, 389 Directory Server or OpenLDAP has closed an account. A
/// lockout after wrong passwords does not count.
fn is_disabled(entry: &SearchEntry, now: WallTime) -> bool {
    let number = |name| values(entry, name).find_map(|it| it.parse::<i64>().ok()).unwrap_or(0);
    let expires = number("accountExpires");
    number("userAccountControl") & ACCOUNT_DISABLED != 0
        || (expires > 0 && expires / 10_000 - MILLIS_FROM_1601_TO_1970 <= now.0)
        || has(entry, "nsAccountLock", "true")
        || has(entry, "pwdAccountLockedTime", LOCKED_PERMANENTLY)
}

fn has(entry: &SearchEntry, name: &str, value: &str) -> bool {
    values(entry, name).any(|it| it.eq_ignore_ascii_case(value))
}

/// The values of an attribute, in any case and with any options.
fn values<'a>(entry: &'a SearchEntry, name: &'a str) -> impl Iterator<Item = &'a String> {
    let is_named =
        move |key: &str| key.split(';').next().is_some_and(|it| it.eq_ignore_ascii_case(name));
    entry.attrs.iter().filter(move |(key, _)| is_named(key)).flat_map(|(_, values)| values)
}

/// The last index of a ranged member list; `usize::MAX` for its final range.
fn range_end(entry: &SearchEntry) -> Option<usize> {
    let end = |key: &String| {
        let key = key.to_ascii_lowercase();
        let (_, end) = key.strip_prefix("member;range=")?.split_once('-')?;
        Some(end.parse().unwrap_or(usize::MAX))
    };
    entry.attrs.keys().filter_map(end).max()
}
