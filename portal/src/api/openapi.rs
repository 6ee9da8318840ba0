//! The OpenAPI document, built from the table of operations.

use axum::http::Method;
use serde_json::{Value, json};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{OpenApi, PartialSchema, ToSchema};

use super::{Operation, all_operations, hosting, idempotency, reports};
use crate::domain::Filter;
use crate::error::Problem;

type Schemas = Vec<(String, RefOr<Schema>)>;
pub(super) type Describe = fn(&mut Schemas) -> Value;

/// Adds the schemas of `T` and its parts, and returns a reference to it.
pub(super) fn describe<T: ToSchema>(schemas: &mut Schemas) -> Value {
    T::schemas(schemas);
    schemas.push((T::name().into(), T::schema()));
    json!({"$ref": format!("#/components/schemas/{}", T::name())})
}

pub(crate) fn document() -> Value {
    // Routes with handlers of their own are described by utoipa.
    let own = reports::Document::openapi().merge_from(hosting::Document::openapi());
    let own = own.merge_from(super::usage::Document::openapi());
    let mut document = json!(own.merge_from(super::sales_import::Document::openapi()));
    document["info"] = json!({"title": "Trine portal", "version": env!("CARGO_PKG_VERSION")});
    document["security"] = json!([{"key": []}]);
    document["components"]["securitySchemes"]["key"] = json!({"type": "http", "scheme": "bearer"});
    let mut schemas = Schemas::new();
    for operation in all_operations() {
        let method = operation.method.as_str().to_lowercase();
        document["paths"][operation.path][method] = operation.describe(&mut schemas);
    }
    for (name, schema) in schemas {
        document["components"]["schemas"][name] = json!(schema);
    }
    document
}

impl Operation {
    fn describe(&self, schemas: &mut Schemas) -> Value {
        let content = |schema| json!({"application/json": {"schema": schema}});
        let mut success = json!({"description": self.status.canonical_reason()});
        if let Some(schema) = self.output.map(|output| output(schemas)) {
            success["content"] =
                content(if self.filters.is_empty() { schema } else { page(schema) });
        }
        let problem = content(describe::<Problem>(schemas));
        let mut operation = json!({
            "operationId": self.name,
            "summary": self.summary.trim(),
            "tags": [self.path.split('/').nth(2)],
            "security": [{"key": [self.scope]}],
            "parameters": self.parameters(),
            "responses": {
                self.status.as_str(): success,
                "4XX": {"description": "Refused; nothing changed", "content": problem},
                "500": {"description": "Failed; the outcome is unknown", "content": problem},
            },
        });
        if let Some(input) = self.input {
            operation["requestBody"] =
                json!({"required": true, "content": content(input(schemas))});
        }
        operation
    }

    fn parameters(&self) -> Vec<Value> {
        let ids = self.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
        let id = json!({"type": "integer", "format": "int64", "minimum": 1});
        let ids =
            ids.map(|name| json!({"name": name, "in": "path", "required": true, "schema": id}));
        let filter = json!(Filter::schema());
        let filters = self
            .filters
            .iter()
            .map(|name| json!({"name": name, "in": "query", "schema": filter["properties"][name]}));
        let key = json!({
            "name": idempotency::HEADER, "in": "header",
            "description": "A retry with this key returns the first reply and changes nothing.",
            "schema": {"type": "string", "minLength": 1, "maxLength": 255},
        });
        ids.chain(filters).chain((self.method != Method::GET).then_some(key)).collect()
    }
}

fn page(item: Value) -> Value {
    json!({
        "type": "object",
        "required": ["items", "next"],
        "properties": {
            "items": {"type": "array", "items": item, "description": "Newest first."},
            "next": {"type": ["integer", "null"], "description": "The next page's `after`."},
        },
    })
}
