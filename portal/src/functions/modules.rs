//! The stored modules. No page or route returns a module's content.

use common::dates::show_date;
use common::text::product_name;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::json;
use trine_activation::File;
use utoipa::ToSchema;

use super::runtime::Program;
use crate::db::Tx;
use crate::domain::{Filter, List, Select};
use crate::error::{Error, Result};

pub(crate) const MODULE_BYTES_MAX: usize = 8 << 20;
const SELECT: &str = "SELECT id, product, sha256, functions_json, uploaded_at FROM modules t";

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Module {
    pub id: i64,
    pub product: String,
    pub sha256: String,
    /// What a seat holder can call.
    pub functions: Vec<String>,
    pub uploaded_at: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ModuleInput {
    /// The name that applications request.
    pub product: String,
    /// WebAssembly in the binary or text format, at most 8 MiB.
    pub content: File,
}

/// What a call needs to know of a module.
#[derive(Deserialize)]
pub(super) struct Stored {
    pub id: i64,
    pub sha256: String,
    pub secret: String,
    functions: Vec<String>,
}

impl Tx {
    pub(crate) async fn modules(&mut self, filter: &Filter) -> Result<List<Module>> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").search("product", filter).page(self, filter).await
    }

    async fn module(&mut self, id: i64) -> Result<Module> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").get(self, "module", id).await
    }

    /// Replaces the product's module, unless the new one cannot be called.
    pub(crate) async fn save_module(&mut self, input: ModuleInput) -> Result<Module> {
        self.actor.require_admin()?;
        let product = product_name(&input.product).map_err(|why| Error::field("product", why))?;
        let bytes = &input.content.0;
        if bytes.len() > MODULE_BYTES_MAX {
            return Err(Error::field("content", "Use at most 8 MiB."));
        }
        let sha256 = hex::encode(digest(&SHA256, bytes));
        // An editor may have saved the text format as UTF-16, or with a byte order mark.
        let bytes = if bytes.starts_with(b"\0asm") { bytes.into() } else { input::to_utf8(bytes) };
        let functions = crate::portal::compute(|| Program::compile(&bytes)?.check());
        let functions = functions.map_err(|why| Error::field("content", why))?;
        let mut row = json!({
            "product": product, "content": File(bytes.into()), "sha256": sha256,
            "functions": functions, "uploaded_at": show_date(self.now),
        });
        let known =
            self.number("SELECT id FROM modules WHERE product = $1", json!([product])).await?;
        let id = if let Some(id) = known {
            self.update("modules", id, row).await?;
            id
        } else {
            row["secret"] = web::secret::random().into();
            self.insert("modules", row).await?
        };
        self.audit("module.upload", id, json!({"product": product, "sha256": sha256})).await?;
        self.module(id).await
    }

    pub(crate) async fn delete_module(&mut self, id: i64) -> Result<()> {
        let module = self.module(id).await?;
        self.execute("DELETE FROM modules WHERE id = $1", json!([id])).await?;
        self.audit("module.delete", id, json!({"product": module.product})).await
    }

    /// The product's module, if it has this function.
    pub(super) async fn module_with(&mut self, product: &str, function: &str) -> Result<Stored> {
        let product = product_name(product).map_err(|why| Error::field("product", why))?;
        let sql = "SELECT id, sha256, secret, functions_json FROM modules WHERE product = $1";
        let module: Option<Stored> = self.first(sql, json!([product])).await?;
        let module = module
            .ok_or(Error::NotFound("module: the vendor has uploaded none for this product"))?;
        let has_function = module.functions.iter().any(|name| name == function);
        has_function.then_some(module).ok_or(Error::NotFound("function in this product's module"))
    }

    pub(super) async fn module_content(&mut self, id: i64) -> Result<Vec<u8>> {
        let sql = "SELECT content FROM modules WHERE id = $1";
        Ok(self.column::<File>(sql, json!([id])).await?.pop().ok_or(Error::NotFound("module"))?.0)
    }
}
