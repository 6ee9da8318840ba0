//! Who acts, what they may do and what they see.

use super::{Ticket, User, among};
use crate::error::{Error, Result};

keywords!(Role {
    Admin = "admin",
    Staff = "staff",
    Reseller = "reseller",
    CustomerAdmin = "customer-admin",
    CustomerUser = "customer-user",
});

keywords!(Right { Create = "create", Cancel = "cancel", Revoke = "revoke" });

keywords!(Scope {
    CatalogRead = "catalog:read",
    CatalogWrite = "catalog:write",
    CustomersRead = "customers:read",
    CustomersWrite = "customers:write",
    TicketsRead = "tickets:read",
    TicketsWrite = "tickets:write",
    ReportsRead = "reports:read",
    ReportsWrite = "reports:write",
    AuditRead = "audit:read",
    Access = "access",
});

#[derive(Debug, Clone)]
pub(crate) struct Actor {
    /// For the audit log.
    pub name: String,
    pub user: User,
    /// Changes with the password and the second factor.
    pub stamp: String,
    /// Limits an API key. A session has all scopes.
    pub(super) scopes: Vec<Scope>,
    pub(super) is_key: bool,
}

impl Actor {
    pub(super) fn new(user: User) -> Self {
        let stamp = web::secret::hash(&format!("{:?} {:?}", user.password_hash, user.totp_secret));
        Self { name: user.email.clone(), user, stamp, scopes: Scope::ALL.into(), is_key: false }
    }

    /// An actor with all rights and no account.
    pub(crate) fn system(name: &str) -> Self {
        Self::new(User {
            id: 0,
            email: name.into(),
            name: name.into(),
            role: Role::Admin,
            customer_id: None,
            customer: None,
            reseller_id: None,
            reseller: None,
            may_create: Vec::new(),
            may_cancel: Vec::new(),
            may_revoke: Vec::new(),
            disabled: false,
            has_password: false,
            has_second_factor: false,
            recovery_codes: Vec::new(),
            totp_secret: None,
            password_hash: None,
        })
    }

    /// The portal itself.
    pub(crate) fn portal() -> Self {
        Self::system("portal")
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.user.role == Role::Admin
    }

    pub(crate) fn is_vendor(&self) -> bool {
        matches!(self.user.role, Role::Admin | Role::Staff)
    }

    pub(crate) fn is_seller(&self) -> bool {
        self.is_vendor() || self.user.role == Role::Reseller
    }

    /// Whether they manage the users and groups of the customers they see.
    pub(crate) fn is_manager(&self) -> bool {
        self.user.role != Role::CustomerUser
    }

    pub(crate) fn may(&self, right: Right, product_group_id: i64) -> bool {
        let groups = match right {
            Right::Create => &self.user.may_create,
            Right::Cancel => &self.user.may_cancel,
            Right::Revoke => &self.user.may_revoke,
        };
        self.is_admin() || groups.contains(&product_group_id)
    }

    /// Whether they may move a ticket without using one of its moves.
    pub(crate) fn moves_freely(&self, ticket: &Ticket) -> bool {
        self.is_vendor() && self.may(Right::Create, ticket.product_group_id)
    }

    pub(crate) fn require(&self, scope: Scope) -> Result<()> {
        permit(self.scopes.contains(&scope), &format!("an API key with the scope {scope}"))
    }

    pub(crate) fn require_admin(&self) -> Result<()> {
        permit(self.is_admin(), "an administrator of the portal")
    }

    pub(crate) fn require_manager(&self) -> Result<()> {
        permit(self.is_manager(), "an administrator of the customer")
    }

    pub(crate) fn require_right(&self, right: Right, product_group_id: i64) -> Result<()> {
        let needed = format!("the right to {right} tickets in this product group");
        permit(self.may(right, product_group_id), &needed)
    }

    /// An SQL condition on `tickets t`.
    pub(crate) fn visible_tickets(&self) -> String {
        let (user, customer) = (self.user.id, self.visible_customers("t.customer_id"));
        match self.user.role {
            Role::Reseller => format!("t.reseller_id = {}", self.user.reseller_id.unwrap_or(0)),
            Role::CustomerUser => format!(
                "{customer} AND (t.user_id = {user} OR EXISTS (SELECT 1 FROM members m \
                 WHERE m.user_id = {user} AND m.group_id = t.group_id \
                 AND (m.admin_flag = 1 OR t.admins_only_flag = 0)))"
            ),
            Role::Admin | Role::Staff | Role::CustomerAdmin => customer,
        }
    }

    /// An SQL condition on a booked line `l` and its ticket `t`. A reseller or a customer's
    /// administrator keeps the lines that were booked for them when a ticket moves on.
    pub(crate) fn visible_sales(&self) -> String {
        let customer = self.visible_customers("l.customer_id");
        match self.user.role {
            Role::Reseller => format!("l.reseller_id = {}", self.user.reseller_id.unwrap_or(0)),
            Role::CustomerUser => format!("{customer} AND {}", self.visible_tickets()),
            Role::Admin | Role::Staff | Role::CustomerAdmin => customer,
        }
    }

    /// An SQL condition on a column of customer ids.
    pub(crate) fn visible_customers(&self, column: &str) -> String {
        match self.user.role {
            Role::Admin | Role::Staff => "TRUE".into(),
            Role::Reseller => format!(
                "{column} IN (SELECT id FROM customers WHERE reseller_id = {})",
                self.user.reseller_id.unwrap_or(0)
            ),
            Role::CustomerAdmin | Role::CustomerUser => {
                format!("{column} = {}", self.user.customer_id.unwrap_or(0))
            }
        }
    }

    /// An SQL condition: the vendor sees all rows, and others those with one of `ids`.
    pub(super) fn vendor_or(&self, column: &str, ids: &[i64]) -> String {
        if self.is_vendor() { "TRUE".into() } else { among(column, ids.iter().copied()) }
    }
}

pub(crate) fn permit(allowed: bool, needed: &str) -> Result<()> {
    if allowed { Ok(()) } else { Err(Error::Forbidden(format!("This needs {needed}."))) }
}
