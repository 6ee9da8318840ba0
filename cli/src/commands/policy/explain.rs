//! `trine policy explain`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use common::failure::Failure;
use common::text::parse_product;
use license::product::{FirmCode, ProductName, Version};
use policy::{Compiled, Context, Who};

use super::{Call, connect, read};

/// Explain why a requester is allowed or denied a product
///
/// Lists the matching groups and rules. Attributes that you leave out match no rule, but
/// without --version the rules of all versions match. Seats in use are not considered.
/// The exit code is 0 for either answer.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy explain cad-pro --user alice --machine ws7 --address 10.1.0.7
  trine policy explain cad-pro --user alice --authenticated user
  trine policy explain cad-pro --user alice --file policy.toml")]
pub(super) struct Explain {
    /// The product
    #[arg(value_parser = parse_product)]
    product: ProductName,
    /// The requester's user name
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The requester's machine name
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// The requester's IP address
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// The name of the requester's certificate or token
    #[arg(long, value_name = "NAME")]
    credential: Option<String>,
    /// The version that the request states
    #[arg(long, value_parser = Version::of_program)]
    version: Option<Version>,
    /// The product's firm code [default: that of its licenses]
    #[arg(long, value_name = "CODE")]
    vendor: Option<u32>,
    /// Treat these as authenticated rather than claimed
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    authenticated: Vec<Attribute>,
    /// Use this file instead of the policy in force; only LDAP groups and vendors then need the cluster
    #[arg(long)]
    file: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, ValueEnum)]
enum Attribute {
    User,
    Machine,
}

impl Explain {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let current = async { admin::policy::current(&connect(call).await?.operator()).await };
        let (policy, named) = match self.file.as_deref().map(read).transpose()? {
            Some(file) if file.0.groups.iter().all(|group| group.ldap.is_none()) => file,
            Some((policy, named)) => {
                (policy::Policy { directory: current.await?.policy.directory, ..policy }, named)
            }
            None => current.await.map(|it| (it.policy, it.licenses))?,
        };
        let subject = self.credential.as_deref().map(policy::subject).unwrap_or_default();
        let who = Who {
            subject: &subject,
            user: self.user.as_deref(),
            machine: self.machine.as_deref(),
            address: self.address,
            user_authenticated: self.authenticated.contains(&Attribute::User),
            machine_authenticated: self.authenticated.contains(&Attribute::Machine),
        };
        let licenses = match self.file {
            Some(_) => Vec::new(),
            None => {
                let connection = connect(call).await?;
                connection
                    .operator()
                    .list_terms()
                    .await
                    .map_err(|it| connection.unread(&it))?
                    .licenses
            }
        };
        let (pools, vendor) = admin::policy::token_pools(licenses.iter(), &self.product);
        let mut vendor = self.vendor.map(FirmCode).or(vendor);
        if vendor.is_none() && admin::policy::vendors(&policy).next().is_some() {
            let found = async {
                admin::policy::vendor(&connect(call).await?.operator(), &policy, &self.product)
                    .await
            };
            vendor = found.await.map_err(|why| why.next("without a cluster, add --vendor CODE"))?;
        }
        let context = Context { vendor, version: self.version, ..Context::default() };
        let policy = Compiled::new(Arc::new(policy), named);
        let paying = admin::policy::paying_licenses(licenses.iter(), &self.product);
        let found = policy::explain(&policy, &who, &self.product, context)
            .in_pools(&policy, &who, &pools, context)
            .on_licenses(&policy, &who, &self.product, &paying);
        call.console.result(&found, |page| {
            let verdict = if found.allowed { "Allowed" } else { "Denied" };
            page.line(format_args!("{verdict}: {}", found.reason));
            let groups =
                if found.groups.is_empty() { "none".to_owned() } else { found.groups.join(", ") };
            let borrow = if found.may_borrow { "yes, if the license permits" } else { "no" };
            let mut facts = vec![
                ("groups", groups),
                ("priority", found.priority.to_string()),
                ("may borrow", borrow.to_owned()),
            ];
            facts.extend(found.facts());
            facts.extend(found.rules.iter().map(|rule| ("matches", rule.clone())));
            page.facts(&facts);
            if found.allowed {
                page.line(
                    "A request also needs a license with a free seat not reserved for others.",
                );
            }
        })
    }
}
