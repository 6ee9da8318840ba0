//! The console's flags for single sign-on.

use clap::Args;
use common::failure::Failure;
use web::{Address, Oidc, OidcFlags};

#[derive(Debug, Args)]
#[command(next_help_heading = "Single sign-on")]
pub(super) struct OidcArgs {
    #[command(flatten)]
    provider: OidcFlags,
    /// A value of that claim that allows changes; repeatable
    #[arg(long, value_name = "VALUE", requires_all = ["oidc_issuer", "listen"])]
    oidc_operator: Vec<String>,
    /// A value of that claim that allows reading; repeatable
    #[arg(long, value_name = "VALUE", requires_all = ["oidc_issuer", "listen"])]
    oidc_viewer: Vec<String>,
}

impl OidcArgs {
    pub(super) fn provider(self, address: &Address) -> Result<Option<Oidc>, Failure> {
        let flags = "--oidc-operator or --oidc-viewer";
        self.provider.provider(address, &self.oidc_operator, &self.oidc_viewer, flags)
    }
}
