//! The command-line flags for single sign-on, apart from those that name an application's roles.

use std::path::{Path, PathBuf};

use clap::Args;
use common::failure::Failure;
use common::files;

use crate::{Address, Oidc, OidcConfig, Roles};

const SECRET_BYTES_MAX: u64 = 4_096;
const CA_BYTES_MAX: u64 = 1 << 20;

#[expect(missing_docs, reason = "clap would show it as the description of each command")]
#[derive(Debug, Args)]
#[group(requires_all = ["oidc_issuer", "oidc_client_id"])]
pub struct OidcFlags {
    /// The OpenID Connect issuer; register this site's URL/login/callback with it
    #[arg(long, value_name = "URL")]
    oidc_issuer: Option<String>,
    /// This site's client id
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// File with the client secret; omit it for a public client
    #[arg(long, value_name = "FILE")]
    oidc_secret_file: Option<PathBuf>,
    /// CA certificates to trust for the provider, instead of the system's (PEM)
    #[arg(long, value_name = "FILE")]
    oidc_ca: Option<PathBuf>,
    /// A scope to request beyond openid, profile and email; repeatable
    #[arg(long, value_name = "SCOPE")]
    oidc_scope: Vec<String>,
    /// The claim that decides the role, such as roles, email or realm_access.roles
    #[arg(long, value_name = "NAME", default_value = "groups")]
    oidc_claim: String,
}

impl OidcFlags {
    /// `operators` and `viewers` are the values of the claim that grant each role, and
    /// `role_flags` names the flags that set them.
    pub fn provider(
        &self,
        address: &Address,
        operators: &[String],
        viewers: &[String],
        role_flags: &str,
    ) -> Result<Option<Oidc>, Failure> {
        let Some((issuer, client_id)) = self.oidc_issuer.clone().zip(self.oidc_client_id.clone())
        else {
            return Ok(None);
        };
        // An unset shell variable must not admit those whose claim is empty.
        let [operators, viewers] = [operators, viewers]
            .map(|values| Vec::from_iter(values.iter().filter(|it| !it.is_empty()).cloned()));
        if operators.is_empty() && viewers.is_empty() {
            return Err(Failure::usage("nobody would be allowed to sign in")
                .next(format!("name a group with {role_flags}")));
        }
        let config = OidcConfig {
            issuer,
            client_id,
            client_secret: self.oidc_secret_file.as_deref().map(read_secret).transpose()?,
            ca: self.oidc_ca.as_deref().map(read_ca).transpose()?,
            scopes: self.oidc_scope.clone(),
            roles: Roles { claim: self.oidc_claim.clone(), operators, viewers },
        };
        Oidc::new(config, address).map(Some).map_err(Failure::usage)
    }
}

fn read_secret(path: &Path) -> Result<String, Failure> {
    let text = files::read_text("client secret", path, SECRET_BYTES_MAX)?;
    if text.trim().lines().count() != 1 {
        return Err(Failure::usage(format!("{} must hold the secret on one line", path.display())));
    }
    Ok(text.trim().to_owned())
}

fn read_ca(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(input::to_pem(&files::read_raw("provider's CA", path, CA_BYTES_MAX)?).into_bytes())
}
