//! Roles, and how an identity provider's claims map to them.

use serde_json::{Map, Value};

const LOGGED_CHARS_MAX: usize = 1_000;

pub(crate) type Claims = Map<String, Value>;

/// What a person may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// May read every page.
    Viewer,
    /// May also submit changes.
    Operator,
}

/// The values of one claim that grant each role. Anyone else is refused.
#[derive(Debug, Clone)]
pub struct Roles {
    /// The claim's name, or a dotted path such as `realm_access.roles`.
    pub claim: String,
    /// Values that grant [`Role::Operator`].
    pub operators: Vec<String>,
    /// Values that grant [`Role::Viewer`].
    pub viewers: Vec<String>,
}

impl Roles {
    pub(crate) fn of(&self, claims: &Claims) -> Option<Role> {
        let values = match claim(claims, &self.claim)? {
            Value::Array(values) => values.as_slice(),
            value => std::slice::from_ref(value),
        };
        let any = |names: &[String]| names.iter().any(|name| values.iter().any(|it| it == name));
        if any(&self.operators) {
            return Some(Role::Operator);
        }
        any(&self.viewers).then_some(Role::Viewer)
    }

    /// Why [`of`](Self::of) found no role, for the log.
    pub(crate) fn why_none(&self, claims: &Claims) -> String {
        let name = &self.claim;
        if let Some(value) = claim(claims, name) {
            let value: String = value.to_string().chars().take(LOGGED_CHARS_MAX).collect();
            format!("no value of the claim {name} grants a role; it holds {value}")
        } else if claims.get("_claim_names").is_some_and(|names| names.get(name).is_some()) {
            format!(
                "the provider left out the claim {name}, as Entra ID does above 200 groups; \
                 send only the groups assigned to the application, or use app roles"
            )
        } else if name == "email" && claims.contains_key(name) {
            "the provider has not verified the email address".to_owned()
        } else {
            let sent = claims.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            format!(
                "the provider sent no claim {name}, only {sent}; add it to the ID token, \
                 or check --oidc-claim and --oidc-scope"
            )
        }
    }
}

/// The most readable name in the claims, other than the opaque subject.
pub(crate) fn name(claims: &Claims) -> Option<&str> {
    let text = |name| claim(claims, name)?.as_str().filter(|text| !text.is_empty());
    text("email").or_else(|| text("preferred_username"))
}

pub(crate) fn claim<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    // Some providers let users enter any address.
    if name == "email" && claims.get("email_verified") != Some(&Value::Bool(true)) {
        return None;
    }
    claims.get(name).or_else(|| {
        let (outer, inner) = name.split_once('.')?;
        claim(claims.get(outer)?.as_object()?, inner)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn role(claim: &str, claims: Value) -> Option<Role> {
        let (operators, viewers) = (vec!["ops".into()], vec!["staff".into()]);
        Roles { claim: claim.into(), operators, viewers }.of(claims.as_object().unwrap())
    }

    #[test]
    fn the_highest_listed_role_applies() {
        assert_eq!(role("groups", json!({"groups": ["staff", "ops"]})), Some(Role::Operator));
        assert_eq!(role("a.b", json!({"a": {"b": ["staff"]}})), Some(Role::Viewer));
        assert_eq!(role("a.b", json!({"a.b": "staff"})), Some(Role::Viewer));
        assert_eq!(role("groups", json!({"groups": "devops", "roles": "ops"})), None);
    }

    #[test]
    fn only_a_verified_address_counts() {
        assert_eq!(role("email", json!({"email": "ops"})), None);
        assert!(role("email", json!({"email": "ops", "email_verified": true})).is_some());
    }
}
