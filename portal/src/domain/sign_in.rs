//! Signing in a device: by approval in a browser (RFC 8628), or with a ticket's code.

use std::collections::BTreeSet;

use common::code::Code;
use common::dates::show_date;
use license::local::MachineId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trine_activation::sign_in::{Account, SignInRequest, SignInStarted, SignInStatus};
use web::secret;

use super::{Actor, Device, Ticket, UID_CHARS, UID_KEY_CHARS};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};
use crate::portal::{Client, Portal};

const EXPIRES_IN_SECONDS: u32 = 600;
const INTERVAL_SECONDS: u32 = 2;
/// Without vowels, a code spells no word. Eight letters have 34 bits.
const CODE_LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
const CODE_LENGTH: usize = 8;
/// Open requests, from one address and in all. The total bounds the chance of guessing a code.
const REQUESTS_MAX: (i64, i64) = (100, 10_000);
/// Devices that are signed in or were removed today: of one user, and of a customer without one.
const DEVICES_MAX: (i64, i64) = (50, 10_000);

/// A device that asks to be signed in.
#[derive(Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub name: String,
    pub address: String,
    key_digest: String,
    token_digest: String,
    machine: Option<MachineId>,
}

impl Applicant {
    fn row(&self) -> Value {
        let mut row = json!(self);
        if let (None, Some(fields)) = (&self.machine, row.as_object_mut()) {
            fields.remove("machine");
        }
        row
    }
}

impl Portal {
    pub(crate) async fn start_sign_in(
        &self,
        client: Client,
        SignInRequest { mut name, key, ticket, machine }: SignInRequest,
    ) -> Result<SignInStarted> {
        let mut checks = Checks::default();
        checks.line("name", &mut name);
        checks.require("key", (32..=128).contains(&key.len()), "Send 32 to 128 random characters.");
        checks.finish()?;
        let device_code = format!("trine_{}", secret::random());
        let applicant = Applicant {
            name,
            address: client.0.to_string(),
            key_digest: secret::hash(&key),
            token_digest: secret::hash(&device_code),
            machine,
        };
        let ticket = match ticket {
            Some(code) => Some(self.ticket_with_code(client, &code).await?),
            None => None,
        };
        let mut tx = self.write(&device_actor(client)).await?;
        let user_code = match ticket {
            Some(id) => tx.sign_in_with_ticket(id, &applicant).await.map(|()| String::new())?,
            None => tx.add_sign_in_request(client, &applicant).await?,
        };
        tx.commit().await?;
        let (expires_in, interval) = (EXPIRES_IN_SECONDS, INTERVAL_SECONDS);
        Ok(SignInStarted { device_code, user_code, expires_in, interval })
    }

    /// Writes nothing, so that polling and a move of many devices cost little.
    pub(crate) async fn sign_in_status(&self, device_code: &str) -> Result<SignInStatus> {
        let (mut tx, digest) = (self.read(&Actor::portal()).await?, secret::hash(device_code));
        let Some(device) = tx.device_with("token_digest", &digest).await? else {
            let sql = "SELECT denied_flag FROM sign_in_requests \
                       WHERE token_digest = $1 AND expires_at > $2";
            return Ok(match tx.number(sql, json!([digest, show_date(tx.now)])).await? {
                None => SignInStatus::Unknown,
                Some(0) => SignInStatus::Pending,
                Some(_) => SignInStatus::Denied,
            });
        };
        let Some(location) = tx.location(device.customer_id).await? else {
            return Ok(SignInStatus::Pending);
        };
        let products = tx.device_products(&device).await?;
        let vendor_root = tx.root_of(location.firm_key_id).await?;
        Ok(SignInStatus::SignedIn(Account {
            user: device.user.unwrap_or_default(),
            customer: device.customer,
            device: device.name,
            products,
            hosts: location.address,
            ca: location.ca,
            vendor_root,
        }))
    }

    pub(crate) async fn sign_out(&self, client: Client, device_code: &str) -> Result<()> {
        let (actor, digest) = (device_actor(client), secret::hash(device_code));
        // An unknown token must not hold up the writers.
        if self.read(&actor).await?.device_with("token_digest", &digest).await?.is_none() {
            return Ok(());
        }
        let mut tx = self.write(&actor).await?;
        if let Some(device) = tx.device_with("token_digest", &digest).await? {
            tx.end_device(&device).await?;
        }
        tx.commit().await
    }

    /// The open request with this code. Wrong codes are limited by user and by address.
    pub(crate) async fn applicant(
        &self,
        tx: &mut Tx,
        client: Client,
        typed: &str,
    ) -> Result<Applicant> {
        let user = ("user code", tx.actor.user.id);
        self.guesses.check(user).and_then(|()| self.guesses.check(client))?;
        let sql = "SELECT * FROM sign_in_requests \
                   WHERE user_code = $1 AND denied_flag = 0 AND expires_at > $2";
        let found = tx.first(sql, json!([normal_code(typed), show_date(tx.now)])).await?;
        found.ok_or_else(|| {
            self.guesses.fail(user);
            self.guesses.fail(client);
            let message =
                "This code is wrong, used or expired. Check it, or sign in again on the device.";
            Error::field("code", message)
        })
    }
}

impl Tx {
    async fn add_sign_in_request(
        &mut self,
        client: Client,
        applicant: &Applicant,
    ) -> Result<String> {
        // The oldest give way, because refusing new ones would let a flood stop all sign-ins.
        let sql = "DELETE FROM sign_in_requests WHERE expires_at <= $1 \
                   OR id <= (SELECT MAX(id) FROM sign_in_requests) - $2";
        self.execute(sql, json!([show_date(self.now), REQUESTS_MAX.1 - 1])).await?;
        let sql = "SELECT COUNT(*) FROM sign_in_requests";
        let (network, by_network) = (client.network(), format!("{sql} WHERE network = $1"));
        if self.number(&by_network, json!([network])).await? >= Some(REQUESTS_MAX.0) {
            return Err(Error::RateLimited { seconds: EXPIRES_IN_SECONDS.into() });
        }
        let mut code = new_code()?;
        while self.number(&format!("{sql} WHERE user_code = $1"), json!([code])).await? > Some(0) {
            code = new_code()?;
        }
        let mut row = applicant.row();
        (row["user_code"], row["denied"]) = (json!(code), json!(false));
        row["network"] = json!(network);
        row["expires_at"] = self.after(EXPIRES_IN_SECONDS.into()).into();
        self.insert("sign_in_requests", row).await?;
        Ok(code)
    }

    pub(crate) async fn deny_sign_in(&mut self, applicant: &Applicant) -> Result<()> {
        let sql = "UPDATE sign_in_requests SET denied_flag = 1 WHERE token_digest = $1";
        self.execute(sql, json!([applicant.token_digest])).await
    }

    /// Signs the device in as the actor.
    pub(crate) async fn approve_sign_in(&mut self, applicant: &Applicant) -> Result<()> {
        let Some(customer) = self.actor.user.customer_id else {
            return Err(Error::Forbidden("Only a customer's user can sign in a device.".into()));
        };
        let sql = "DELETE FROM sign_in_requests WHERE token_digest = $1";
        self.execute(sql, json!([applicant.token_digest])).await?;
        // A user may use an unassigned ticket without seeing it.
        let (user, system) = (self.actor.user.id, Actor::system(&self.actor.name));
        let actor = std::mem::replace(&mut self.actor, system);
        let added = self.add_device(applicant, customer, Some(user), None).await;
        self.actor = actor;
        added
    }

    async fn sign_in_with_ticket(&mut self, id: i64, applicant: &Applicant) -> Result<()> {
        let ticket = self.ticket(id).await?;
        let is_disabled = match ticket.user_id {
            Some(user) => self.user(user).await?.disabled,
            None => false,
        };
        let (code, problem) = if ticket.terms.hosted.is_none() {
            (
                Code::HostingMismatch,
                "This ticket is not hosted. Activate it on a machine or a server.",
            )
        } else if !ticket.is_valid() {
            return Err(ticket.ended());
        } else if ticket.group_id.is_some() {
            // Otherwise a member who was removed could come back.
            (
                Code::BrowserRequired,
                "This ticket belongs to a group. Sign in with a browser, without the code.",
            )
        } else if is_disabled {
            (Code::UserRemoved, "This ticket's user was removed. Ask your administrator.")
        } else {
            return self.add_device(applicant, ticket.customer_id, ticket.user_id, Some(id)).await;
        };
        Err(Error::conflict(code, problem))
    }

    /// A device that signs in again keeps its place and its tickets, unless it changes hands.
    async fn add_device(
        &mut self,
        applicant: &Applicant,
        customer: i64,
        user: Option<i64>,
        ticket: Option<i64>,
    ) -> Result<()> {
        let mut known =
            self.device_with_key(&applicant.key_digest, applicant.machine.as_ref()).await?;
        let prefix = &applicant.key_digest[..UID_KEY_CHARS];
        if known.is_none() {
            known = self.device_with("key_digest", prefix).await?;
        }
        if let Some(other) = known.take_if(|it| {
            it.customer_id != customer || it.user_id.zip(user).is_some_and(|(old, new)| old != new)
        }) {
            self.end_device(&other).await?;
        }
        let mut row = applicant.row();
        row["signed_in_at"] = show_date(self.now).into();
        (row["sent_hash"], row["superseded"]) = (Value::Null, json!(false));
        row["user_id"] = json!(user.or(known.as_ref().and_then(|it| it.user_id)));
        let was_approved = known.as_ref().is_some_and(|it| it.approved);
        row["approved"] = json!(ticket.is_none() || was_approved);
        if !was_approved {
            row["approved_ms"] = json!(self.now.0);
        }
        let id = match known {
            Some(known) => self.update("devices", known.id, row).await.map(|()| known.id)?,
            None => {
                self.require_room_for_device(customer, user).await?;
                row["uid"] =
                    format!("{prefix}{}", &secret::random()[UID_KEY_CHARS..UID_CHARS]).into();
                row["customer_id"] = customer.into();
                self.insert("devices", row).await?
            }
        };
        if let Some(ticket) = ticket {
            self.give_ticket(id, ticket).await?;
        }
        let device = self.device(id).await?;
        self.supersede_devices(&device).await?;
        self.require_license(&device, ticket).await?;
        self.audit("device.sign_in", id, json!(device)).await?;
        self.changed_customers.insert(customer);
        Ok(())
    }

    async fn require_room_for_device(&mut self, customer: i64, user: Option<i64>) -> Result<()> {
        let (owner, most) = match user {
            Some(user) => (format!("user_id = {user}"), DEVICES_MAX.0),
            None => (format!("user_id IS NULL AND customer_id = {customer}"), DEVICES_MAX.1),
        };
        let sql = format!(
            "SELECT COUNT(*) FROM devices WHERE {owner} AND (removed_at IS NULL OR removed_at > $1)"
        );
        if self.number(&sql, json!([self.today()])).await? < Some(most) {
            return Ok(());
        }
        Err(Error::conflict(
            Code::TooManySignIns,
            format!(
                "{most} devices are signed in or were removed today. Remove some, and try tomorrow."
            ),
        ))
    }

    /// Refuses a sign-in that would not give the device this ticket, or any.
    async fn require_license(&mut self, device: &Device, ticket: Option<i64>) -> Result<()> {
        let [usable, full] = self.device_tickets(device).await?;
        let is_wanted = |it: &Ticket| ticket.is_none_or(|id| id == it.id);
        if !usable.iter().any(is_wanted) {
            return Err(match full.into_iter().find(is_wanted) {
                Some(ticket) => {
                    let places = self.personal_places(&ticket).await?;
                    let why = format!(
                        "The personal license for {} is on {} devices already. Sign out on one, \
                         or remove one under Devices in the portal.",
                        ticket.product,
                        if places == 3 { "three".into() } else { places.to_string() },
                    );
                    Error::conflict(Code::TooManyDevices, why)
                }
                None => {
                    let why = "You have no hosted license. Ask your administrator to assign one.";
                    Error::conflict(Code::NoHostedLicense, why)
                }
            });
        }
        if self.location(device.customer_id).await?.is_none() {
            let why = "The vendor has no cluster for this license yet. Try again later.";
            return Err(Error::conflict(Code::HostingNotReady, why));
        }
        Ok(())
    }

    async fn device_products(&mut self, device: &Device) -> Result<Vec<String>> {
        let [usable, _] = self.device_tickets(device).await?;
        let names = usable.iter().flat_map(Ticket::products).map(|name| name.to_ascii_lowercase());
        let priced = usable.iter().flat_map(|it| it.terms.addendum().prices.into_keys());
        Ok(BTreeSet::from_iter(names.chain(priced)).into_iter().collect())
    }
}

fn device_actor(client: Client) -> Actor {
    Actor::system(&format!("device {}", client.0))
}

fn new_code() -> Result<String> {
    let mut code = String::new();
    for _ in 0..CODE_LENGTH {
        let random = getrandom::u32().map_err(Error::internal)? as usize;
        code.push(CODE_LETTERS[random % CODE_LETTERS.len()].into());
    }
    Ok(normal_code(&code))
}

/// `WDJB-MJHT`, whatever the label, case and separators of `typed`.
fn normal_code(typed: &str) -> String {
    let letters: Vec<_> =
        input::to_code(typed, CODE_LENGTH).chars().take(CODE_LENGTH + 1).collect();
    letters.chunks(CODE_LENGTH / 2).map(String::from_iter).collect::<Vec<_>>().join("-")
}
