//! Users, their roles and their rights.

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{Filter, List, Role, Scope, Select};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct User {
    pub id: i64,
    pub email: String,
    pub name: String,
    pub role: Role,
    pub customer_id: Option<i64>,
    pub customer: Option<String>,
    pub reseller_id: Option<i64>,
    pub reseller: Option<String>,
    pub may_create: Vec<i64>,
    pub may_cancel: Vec<i64>,
    pub may_revoke: Vec<i64>,
    pub disabled: bool,
    pub has_password: bool,
    pub has_second_factor: bool,
    /// The hashes of the unused ones.
    #[serde(skip_serializing)]
    pub recovery_codes: Vec<String>,
    #[serde(skip_serializing)]
    pub(super) totp_secret: Option<String>,
    #[serde(skip_serializing)]
    pub(super) password_hash: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UserInput {
    pub email: String,
    #[serde(default)]
    pub name: String,
    pub role: Role,
    /// For the two customer roles.
    pub customer_id: Option<i64>,
    /// For the reseller role.
    pub reseller_id: Option<i64>,
    /// Product groups in which the user may create, change and refill tickets.
    #[serde(default)]
    pub may_create: Vec<i64>,
    /// Product groups in which the user may cancel and resume subscriptions.
    #[serde(default)]
    pub may_cancel: Vec<i64>,
    /// Product groups in which the user may revoke tickets.
    #[serde(default)]
    pub may_revoke: Vec<i64>,
    /// Also stops the user's sessions and API keys.
    #[serde(default)]
    pub disabled: bool,
}

impl User {
    /// The product groups in which the user has any right.
    pub(super) fn product_groups(&self) -> Vec<i64> {
        [&self.may_create[..], &self.may_cancel, &self.may_revoke].concat()
    }

    pub(super) fn is_privileged(&self) -> bool {
        self.customer_id.is_none() || !self.product_groups().is_empty()
    }
}

impl UserInput {
    fn is_of_customer(&self) -> bool {
        matches!(self.role, Role::CustomerAdmin | Role::CustomerUser)
    }

    fn rights(&self) -> [(&'static str, &[i64]); 3] {
        [
            ("may_create", &self.may_create),
            ("may_cancel", &self.may_cancel),
            ("may_revoke", &self.may_revoke),
        ]
    }

    fn check(&mut self, before: Option<&User>) -> Result<()> {
        let mut checks = Checks::default();
        check_email(&mut checks, "email", &mut self.email);
        if !self.name.is_empty() {
            checks.line("name", &mut self.name);
        }
        for (field, id, needed) in [
            ("customer_id", self.customer_id, self.is_of_customer()),
            ("reseller_id", self.reseller_id, self.role == Role::Reseller),
        ] {
            let message =
                if needed { "This role needs one." } else { "Leave this out for this role." };
            checks.require(field, id.is_some() == needed, message);
        }
        let stays = before.is_none_or(|before| before.customer_id == self.customer_id);
        checks.require(
            "customer_id",
            stays,
            "A user cannot join or leave a customer. Add a new user.",
        );
        for (field, groups) in self.rights() {
            checks.require(field, groups.len() <= 1000, "Choose at most 1000 product groups.");
        }
        checks.finish()
    }
}

pub(super) fn check_email(checks: &mut Checks, field: &str, email: &mut String) {
    *email = normal_email(email);
    checks.line(field, email);
    let parts: Vec<_> = email.split('@').collect();
    let valid = parts.len() == 2 && !parts.contains(&"") && !email.contains(char::is_whitespace);
    checks.require(field, valid, "Enter an address such as name@example.com.");
}

pub(super) fn normal_email(email: &str) -> String {
    email.trim().to_lowercase()
}

impl Tx {
    fn select_users(&self) -> Select {
        let mut visible = format!("t.id = {}", self.actor.user.id);
        if self.actor.is_manager() {
            visible = format!("{visible} OR {}", self.actor.visible_customers("t.customer_id"));
        }
        Select::new(
            "SELECT t.*, c.name AS customer, r.name AS reseller, \
             CAST(t.totp_secret IS NOT NULL AS INTEGER) AS has_second_factor_flag, \
             CAST(t.password_hash IS NOT NULL AS INTEGER) AS has_password_flag FROM users t \
             LEFT JOIN customers c ON c.id = t.customer_id \
             LEFT JOIN resellers r ON r.id = t.reseller_id",
            &visible,
        )
    }

    pub(crate) async fn users(&mut self, filter: &Filter) -> Result<List<User>> {
        self.select_users()
            .and("t.customer_id = ?", filter.customer_id)
            .and("t.reseller_id = ?", filter.reseller_id)
            .search("t.email || ' ' || t.name", filter)
            .page(self, filter)
            .await
    }

    pub(crate) async fn user(&mut self, id: i64) -> Result<User> {
        self.select_users().get(self, "user", id).await
    }

    /// The users with this address: one for each of its customers, after any of the vendor's.
    pub(super) async fn users_with(&mut self, email: &str) -> Result<Vec<User>> {
        let (select, filter) = (self.select_users(), Filter::default());
        let mut users: Vec<User> =
            select.and("t.email = ?", normal_email(email)).page(self, &filter).await?.items;
        users.sort_by_key(|user| user.customer_id);
        Ok(users)
    }

    /// The vendor's or a reseller's user with this address.
    pub(super) async fn seller_with(&mut self, email: &str) -> Result<Option<User>> {
        Ok(self.users_with(email).await?.into_iter().find(|user| user.customer_id.is_none()))
    }

    /// The user whom an administrator means by an address.
    pub(crate) async fn user_id(&mut self, email: &str) -> Result<Option<i64>> {
        match self.users_with(email).await?.as_slice() {
            [User { customer_id: Some(_), .. }, _, ..] => {
                let why = "Several customers have this address. Send `user_id` to the API instead.";
                Err(Error::field("email", why))
            }
            users => Ok(users.first().map(|user| user.id)),
        }
    }

    pub(crate) async fn first_admin(&mut self) -> Result<Option<i64>> {
        let sql = "SELECT MIN(id) FROM users WHERE role = 'admin' AND disabled_flag = 0";
        self.number(sql, json!([])).await
    }

    pub(crate) async fn save_user(
        &mut self,
        id: Option<i64>,
        mut input: UserInput,
    ) -> Result<User> {
        let has_rights = input.rights().iter().any(|(_, groups)| !groups.is_empty());
        let privileged = has_rights || !input.is_of_customer();
        self.require_user_manager(privileged)?;
        let before = match id {
            Some(id) => Some(self.managed_user(id).await?),
            None => None,
        };
        input.check(before.as_ref())?;
        if let Some(customer) = input.customer_id {
            self.customer(customer).await.map_err(|it| it.at("customer_id"))?;
        }
        if let Some(reseller) = input.reseller_id {
            self.reseller(reseller).await.map_err(|it| it.at("reseller_id"))?;
        }
        for (field, groups) in input.rights() {
            for group in groups {
                self.product_group(*group).await.map_err(|it| it.at(field))?;
            }
        }
        // Each customer has its own user for an address, and learns nothing of the others.
        let customer = input.customer_id.map_or(String::new(), |id| format!(" {id}"));
        let key = format!("{}{customer}", input.email);
        let taken = self.require_unique("users", id, "login_key", &key).await;
        taken.map_err(|error| match error {
            Error::Invalid(errors) => Error::field("email", &errors[0].message),
            other => other,
        })?;
        let mut row = json!(input);
        row["login_key"] = key.into();
        let (action, id) = match id {
            Some(id) => self.update("users", id, row).await.map(|()| ("user.update", id))?,
            None => ("user.create", self.insert("users", row).await?),
        };
        self.audit(action, id, json!(input)).await?;
        if let Some(customer) = input.customer_id {
            self.changed_customers.insert(customer);
        }
        if input.disabled {
            self.end_devices_of(id).await?;
        }
        if let Some(before) = before {
            if before.role == Role::Admin && self.first_admin().await?.is_none() {
                let field = if input.disabled { "disabled" } else { "role" };
                return Err(Error::field(
                    field,
                    "This is the last administrator. Add another first.",
                ));
            }
            // An open link may have gone to the wrong address, or be known to a lesser manager.
            if input.disabled || input.email != before.email || privileged != before.is_privileged()
            {
                self.withdraw_links(id).await?;
            }
        }
        self.user(id).await
    }

    /// A user whom the actor may change or invite.
    pub(super) async fn managed_user(&mut self, id: i64) -> Result<User> {
        let user = self.user(id).await?;
        self.require_user_manager(user.is_privileged())?;
        Ok(user)
    }

    /// Whoever manages an account can take it over, and would gain its rights.
    fn require_user_manager(&self, privileged: bool) -> Result<()> {
        if privileged {
            self.actor.require_admin()?;
            self.actor.require(Scope::Access)?;
        }
        self.actor.require_manager()
    }
}
