//! The OpenAPI document, generated from the handlers and their types.

use serde_json::{Value, json};
use utoipa::OpenApi;

use crate::{Problem, problem, routes};

#[derive(OpenApi)]
#[openapi(
    info(title = "Trine", description = "Floating-license seats. Durations are in seconds."),
    paths(
        routes::acquire,
        routes::renew,
        routes::release,
        routes::products,
        routes::holders,
        routes::consume
    ),
    components(schemas(Problem))
)]
struct Api;

const COMMON_ERRORS: &[(&str, &str)] = &[
    ("400", "The request is malformed; `field` says where."),
    ("401", "The credentials are missing or rejected."),
    ("403", "The caller's role, the license or the site policy does not allow this."),
    ("429", "The server is overloaded. Send the same request again."),
    (
        "503",
        "A failover or outage is in progress. Send the same request again, with a new Idempotency-Key if the outcome is `refused`.",
    ),
];

const BODY_ERRORS: &[(&str, &str)] = &[
    ("408", "The body did not arrive within 10 seconds."),
    ("413", "The body is longer than 32,768 bytes."),
    ("415", "The content type is not application/json."),
];

/// The agent's or a node's document, in JSON.
pub(crate) fn document(is_agent: bool) -> String {
    let mut api = Api::openapi();
    if !is_agent {
        api.merge(crate::reports::Api::openapi());
    }
    let mut document = json!(api);
    members(&mut document["paths"]).flat_map(members).for_each(add_errors);
    // Declaring the body as an `Option` would also allow `null`.
    document["paths"]["/v1/leases/{id}/renew"]["post"]["requestBody"]["required"] = false.into();
    if !is_agent {
        document["security"] = json!([{"token": []}, {"certificate": []}]);
        let components = &mut document["components"];
        components["securitySchemes"] = json!({
            "token": {"type": "http", "scheme": "bearer"},
            "certificate": {"type": "mutualTLS"},
        });
        if let Some(fields) = components["schemas"]["LeaseRequest"]["properties"].as_object_mut() {
            fields.remove("pid");
        }
    }
    document.to_string()
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}

/// Adds the errors that all operations share, and gives every error its body.
fn add_errors(operation: &mut Value) {
    let of_body = if operation.get("requestBody").is_some() { BODY_ERRORS } else { &[] };
    let Some(responses) = operation["responses"].as_object_mut() else { return };
    for (status, description) in COMMON_ERRORS.iter().chain(of_body) {
        responses.entry(*status).or_insert_with(|| json!({"description": description}));
    }
    for (_, response) in responses.iter_mut().filter(|(status, _)| !status.starts_with('2')) {
        response["content"][problem::MEDIA_TYPE] =
            json!({"schema": {"$ref": "#/components/schemas/Problem"}});
    }
}
