//! `trine.v2.Entitlements`: holders and waiters, terms in force, named users and emergency mode.

use ledger::Ledger;
use ledger::command::{Command, NamedUser, Refusal, Requester, RuleRefusal, StartEmergency};
use ledger::name::Name;
use ledger::view::{Entitlement, Filter, Priced, Service};
use license::addendum::Addendum;
use license::model::Station;
use license::product::LicenseId;
use tonic::{Request, Response, Status};
use wire::v2::{self, entitlements_server};

use super::{Cluster, envelope, show};
use crate::api::{convert, error, origin};

const PAGE_MAX: usize = 1_000;
const SEARCH_BYTES_MAX: usize = 128;

#[tonic::async_trait]
impl entitlements_server::Entitlements for Cluster {
    async fn list_holders(
        &self,
        request: Request<v2::ListSeatsRequest>,
    ) -> Result<Response<v2::ListHoldersReply>, Status> {
        let filter = self.seat_filter(request)?;
        let (as_of, page) = self.read(|ledger| ledger.holders(&filter)).await?;
        let holders = page.items.into_iter().map(holder);
        Ok(Response::new(v2::ListHoldersReply {
            as_of,
            holders: holders.collect(),
            filters_names: true,
            next: page.next,
        }))
    }

    async fn list_waiters(
        &self,
        request: Request<v2::ListSeatsRequest>,
    ) -> Result<Response<v2::ListWaitersReply>, Status> {
        let filter = self.seat_filter(request)?;
        let (as_of, page) = self.read(|ledger| ledger.queue(&filter)).await?;
        let waiters = page.items.into_iter().map(|queued| v2::QueuedRequest {
            waiter: Some(show::waiter(queued.waiter)),
            checkout: Some(checkout(
                queued.requester,
                queued.count,
                queued.borrowed,
                queued.project,
                queued.priced,
            )),
        });
        Ok(Response::new(v2::ListWaitersReply {
            as_of,
            waiters: waiters.collect(),
            filters_names: true,
            next: page.next,
        }))
    }

    async fn list_terms(
        &self,
        request: Request<v2::ListTermsRequest>,
    ) -> Result<Response<v2::ListTermsReply>, Status> {
        self.operator(&request)?;
        let show = |ledger: &Ledger, id: &LicenseId| {
            let left_out = ledger.left_out(*id).iter().map(|it| it.bare().to_string()).collect();
            let units_missing = ledger.units_missing(*id, 86_400_000);
            Some(v2::LicenseTerms { left_out, units_missing, ..terms(&ledger.entitlement(*id)?) })
        };
        if request.get_ref().short_only {
            let short = |ledger: &Ledger| {
                let recent =
                    ledger.short_licenses().filter(|id| ledger.units_missing(**id, 60_000) > 0);
                recent.filter_map(|id| show(ledger, id)).take(1_000).collect()
            };
            let (as_of, licenses) = self.read(short).await?;
            return Ok(Response::new(v2::ListTermsReply { as_of, licenses, next: String::new() }));
        }
        let (as_of, licenses, next) = self.list(request.into_inner().page, show).await?;
        Ok(Response::new(v2::ListTermsReply { as_of, licenses, next }))
    }

    async fn start_emergency(
        &self,
        request: Request<v2::StartEmergencyRequest>,
    ) -> Result<Response<v2::StartEmergencyReply>, Status> {
        let by = self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let start = StartEmergency { license, by: by.clone() };
        let reply = self.command(Command::StartEmergency(start)).await?;
        tracing::info!(%by, %license, "emergency mode started");
        let end = self.service.peek(|ledger| ledger.entitlement(license)?.emergency_end);
        let end_ms = end.ok_or_else(|| self.unknown_license(license))?.0;
        Ok(Response::new(v2::StartEmergencyReply { envelope: envelope(&reply), end_ms }))
    }

    async fn list_named_users(
        &self,
        request: Request<v2::ListNamedUsersRequest>,
    ) -> Result<Response<v2::ListNamedUsersReply>, Status> {
        self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let after = origin::name("cursor", &request.get_ref().cursor)
            .map_err(|error| self.errors.to_status(error))?;
        let query = |ledger: &Ledger| {
            let account = ledger.entitlement(license)?.terms.account().map(str::to_owned);
            let name = |label| ledger.machine_name(account.as_deref(), label);
            let users =
                ledger.named_users(license, after.as_ref()).map(|(user, machines)| v2::NamedUser {
                    user: user.to_string(),
                    last_use_ms: ledger.last_use(license, user).map(|date| date.0),
                    machines: machines
                        .iter()
                        .filter(|it| it.as_str() != ledger::view::CONTAINERS)
                        .map(name)
                        .map(Name::to_string)
                        .collect(),
                });
            Some(users.take(PAGE_MAX).collect::<Vec<_>>())
        };
        let (as_of, users) = self.read(query).await?;
        let users = users.ok_or_else(|| self.unknown_license(license))?;
        let next = text(users.get(PAGE_MAX - 1).map(|last| &last.user));
        Ok(Response::new(v2::ListNamedUsersReply { as_of, users, next }))
    }

    async fn add_named_user(
        &self,
        mut request: Request<v2::NamedUserRequest>,
    ) -> Result<Response<v2::NamedUserReply>, Status> {
        let user = common::text::without_invisible(&request.get_ref().user).trim().to_owned();
        if let Some(user) = Name::parse(&user).ok().filter(|it| !it.is_one_user()) {
            return Err(self.invalid(RuleRefusal::NotOneUser { user }.to_string()));
        }
        request.get_mut().user = user;
        self.change_named_user(request, Command::AddNamedUser, "added").await
    }

    async fn remove_named_user(
        &self,
        request: Request<v2::NamedUserRequest>,
    ) -> Result<Response<v2::NamedUserReply>, Status> {
        self.change_named_user(request, Command::RemoveNamedUser, "removed").await
    }
}

impl Cluster {
    fn seat_filter(&self, request: Request<v2::ListSeatsRequest>) -> Result<Filter, Status> {
        self.operator(&request)?;
        let v2::ListSeatsRequest {
            product,
            search,
            borrowed_only,
            limit,
            cursor,
            user,
            machine,
            name_prefix,
            account,
        } = request.into_inner();
        let texts = [
            ("search", &search),
            ("user", &user),
            ("machine", &machine),
            ("name_prefix", &name_prefix),
        ];
        if let Some((field, _)) = texts.iter().find(|(_, text)| text.len() > SEARCH_BYTES_MAX) {
            return Err(self.invalid(format!("{field} is longer than {SEARCH_BYTES_MAX} bytes")));
        }
        let account = self.parsed(convert::account(&account))?;
        let product = (!product.is_empty()).then(|| convert::pool(&product)).transpose();
        let product = self.parsed(product)?.map(|pool| match (pool.account(), &account) {
            (None, Some(account)) => pool.in_account(Some(account.as_str())),
            _ => pool,
        });
        let limit = PAGE_MAX.min(limit as usize);
        let prefix = name_prefix;
        Ok(Filter { product, search, borrowed_only, user, machine, prefix, account, cursor, limit })
    }

    async fn change_named_user(
        &self,
        request: Request<v2::NamedUserRequest>,
        command: fn(NamedUser) -> Command,
        done: &str,
    ) -> Result<Response<v2::NamedUserReply>, Status> {
        let by = self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let user = Name::parse(&request.get_ref().user)
            .map_err(|why| self.invalid(format!("user: {why}")))?;
        let reply = self
            .command(command(NamedUser { license, user: user.clone(), by: by.clone() }))
            .await?;
        tracing::info!(%by, %license, %user, "named user {done}");
        Ok(Response::new(v2::NamedUserReply { envelope: envelope(&reply) }))
    }

    fn unknown_license(&self, license: LicenseId) -> Status {
        self.errors.to_status(error::refused_here(&Refusal::UnknownLicense { license }))
    }
}

pub(super) fn holder(holder: ledger::view::HolderView) -> v2::Holder {
    let tokens =
        holder.payments.iter().map(|it| (it.pool.bare().to_string(), it.tokens())).collect();
    let checkout = checkout(
        holder.requester,
        holder.count,
        holder.flags.borrowed,
        holder.project,
        holder.priced,
    );
    v2::Holder {
        seat: Some(show::seat(holder.seat)),
        checkout: Some(v2::Checkout { tokens, ..checkout }),
        overdraft: holder.flags.overdraft,
        emergency: holder.flags.emergency,
        lingering: holder.flags.lingering,
        idle_since_ms: holder.idle_since.map(|since| since.0),
        reclaiming: holder.reclaiming,
        station: text(holder.station),
    }
}

fn checkout(
    requester: Requester,
    count: u32,
    borrowed: bool,
    project: Option<Name>,
    priced: Option<Priced>,
) -> v2::Checkout {
    v2::Checkout {
        count,
        user: text(requester.user),
        user_authenticated: requester.user_authenticated,
        machine: text(requester.machine),
        machine_authenticated: requester.machine_authenticated,
        address: text(requester.address),
        borrowed,
        project: text(project),
        paid_for: text(priced.map(|it| it.product.bare())),
        tokens: Default::default(),
    }
}

fn terms(license: &Entitlement) -> v2::LicenseTerms {
    let Entitlement { terms, model, .. } = license;
    let Addendum { licensee, fields, prices, .. } = terms.addendum();
    v2::LicenseTerms {
        licensee,
        fields,
        prices,
        left_out: Vec::new(),
        units_missing: 0,
        expired: license.service == Service::Expired,
        license: terms.license.to_string(),
        product: terms.pool().to_string(),
        display_name: terms.display_name(),
        station: text(
            model.station.map(|station| if station == Station::User { "user" } else { "machine" }),
        ),
        borrow_max_ms: model.borrow_max_ms,
        units: model.units,
        units_used: license.units_used,
        named_users: model.named_users.map(|named| named.users),
        named_users_assigned: license.named_users,
        devices_per_user: model.named_users.map_or(0, |named| named.devices),
        usage_period_ms: model.usage_period_ms,
        usage_period_end_ms: license.usage_period_end.map(|end| end.0),
        trial: model.trial,
        maintenance_until_ms: model.maintenance_until.map(|end| end.0),
        linger_ms: model.linger_ms,
        idle_timeout_min_ms: model.idle_timeout_min_ms,
        overdraft: model.overdraft,
        outage_tolerance_ms: model.outage_tolerance_ms,
        emergencies_left: license.emergencies_left,
        emergency_end_ms: license.emergency_end.map(|end| end.0),
    }
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}
