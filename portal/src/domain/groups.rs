//! A customer's groups and their members.

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{Filter, List, Select};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Group {
    pub id: i64,
    pub customer_id: i64,
    pub customer: String,
    pub name: String,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupInput {
    pub customer_id: i64,
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Member {
    pub id: i64,
    pub user_id: i64,
    pub email: String,
    pub name: String,
    pub admin: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberInput {
    /// Also sees the group's tickets that are for admins only.
    #[serde(default)]
    pub admin: bool,
}

impl Tx {
    fn select_groups(&self) -> Select {
        let member = (!self.actor.is_manager()).then_some(self.actor.user.id);
        Select::new(
            "SELECT t.*, c.name AS customer FROM customer_groups t \
             JOIN customers c ON c.id = t.customer_id",
            &self.actor.visible_customers("t.customer_id"),
        )
        .and("t.id IN (SELECT group_id FROM members WHERE user_id = ?)", member)
    }

    pub(crate) async fn groups(&mut self, filter: &Filter) -> Result<List<Group>> {
        let select = self.select_groups().and("t.customer_id = ?", filter.customer_id);
        select.search("t.name", filter).page(self, filter).await
    }

    pub(crate) async fn group(&mut self, id: i64) -> Result<Group> {
        self.select_groups().get(self, "group", id).await
    }

    pub(crate) async fn save_group(
        &mut self,
        id: Option<i64>,
        mut input: GroupInput,
    ) -> Result<Group> {
        self.actor.require_manager()?;
        let mut checks = Checks::default();
        if let Some(id) = id {
            let same = self.group(id).await?.customer_id == input.customer_id;
            checks.require("customer_id", same, "A group cannot move to another customer.");
        }
        self.customer(input.customer_id).await.map_err(|it| it.at("customer_id"))?;
        checks.line("name", &mut input.name);
        let sql = "SELECT id FROM customer_groups WHERE customer_id = $1 AND name = $2";
        let named = self.number(sql, json!([input.customer_id, input.name])).await?;
        checks.require("name", named.is_none() || named == id, "This is already in use.");
        checks.finish()?;
        let id = self.save("customer_group", id, json!(input)).await?;
        self.group(id).await
    }

    pub(crate) async fn delete_group(&mut self, id: i64) -> Result<()> {
        self.actor.require_manager()?;
        let group = self.group(id).await?;
        let sql = "SELECT MIN(id) FROM tickets WHERE group_id = $1";
        if self.number(sql, json!([id])).await?.is_some() {
            return Err(Error::Conflict("This group has tickets. Reassign them first.".into()));
        }
        self.execute("DELETE FROM customer_groups WHERE id = $1", json!([id])).await?;
        self.audit("customer_group.delete", id, json!(group)).await
    }

    pub(crate) async fn members(&mut self, group: i64, filter: &Filter) -> Result<List<Member>> {
        self.group(group).await?;
        let sql = "SELECT t.*, u.email, u.name FROM members t JOIN users u ON u.id = t.user_id";
        Select::new(sql, "TRUE").and("t.group_id = ?", group).page(self, filter).await
    }

    pub(crate) async fn set_member(
        &mut self,
        group: i64,
        user: i64,
        input: MemberInput,
    ) -> Result<()> {
        let customer = self.check_membership(group, user).await?;
        self.changed_customers.insert(customer);
        let sql = "INSERT INTO members (group_id, user_id, admin_flag) VALUES ($1, $2, $3) \
                   ON CONFLICT (user_id, group_id) DO UPDATE SET admin_flag = $3";
        self.execute(sql, json!([group, user, input.admin])).await?;
        let detail = json!({"user_id": user, "admin": input.admin});
        self.audit("customer_group.set_member", group, detail).await
    }

    pub(crate) async fn remove_member(&mut self, group: i64, user: i64) -> Result<()> {
        let customer = self.check_membership(group, user).await?;
        self.changed_customers.insert(customer);
        let sql = "DELETE FROM members WHERE group_id = $1 AND user_id = $2";
        self.execute(sql, json!([group, user])).await?;
        self.audit("customer_group.remove_member", group, json!({"user_id": user})).await
    }

    /// Returns their customer.
    async fn check_membership(&mut self, group: i64, user: i64) -> Result<i64> {
        self.actor.require_manager()?;
        let customer = self.group(group).await?.customer_id;
        self.require_of_customer("users", "user_id", Some(user), customer).await?;
        Ok(customer)
    }

    /// Refuses the id in `field` unless that row of `table` belongs to `customer`.
    pub(super) async fn require_of_customer(
        &mut self,
        table: &str,
        field: &str,
        id: Option<i64>,
        customer: i64,
    ) -> Result<()> {
        let sql = format!("SELECT customer_id FROM {table} WHERE id = $1");
        if id.is_some() && self.number(&sql, json!([id])).await? != Some(customer) {
            return Err(Error::field(field, "Choose one that belongs to this customer."));
        }
        Ok(())
    }
}
