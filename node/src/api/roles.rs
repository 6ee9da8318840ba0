//! The access control tables: which roles may make each call, and each call's request size limit.

use super::cluster::{enroll, recovery};
use super::diagnostics;
use crate::net::identity::Role;

/// One call of the client listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The gRPC service's full name, as in a request path.
    pub service: &'static str,
    /// The method's name, such as `Acquire`.
    pub name: &'static str,
    /// The roles that may make the call. An empty list means that it needs no credential.
    pub roles: &'static [Role],
}

/// The size limit of a seat request. An acquire with the longest names has 17,000 bytes in JSON.
pub(crate) const SEAT_REQUEST_BYTES: u32 = 32_768;
/// The size limit of a production line's request. 256 station entries have 42,000 bytes in JSON.
pub(crate) const DEVICE_REQUEST_BYTES: u32 = 64 * 1_024;

const LICENSING: &str = "trine.v1.Licensing";
const LICENSING_V2: &str = "trine.v2.Licensing";
const ENTITLEMENTS: &str = "trine.v2.Entitlements";
const ENROLLMENT: &str = "trine.v2.Enrollment";
const CREDENTIALS: &str = "trine.v2.Credentials";
const CLUSTER: &str = "trine.v1.Cluster";
const CLUSTER_V2: &str = "trine.v2.Cluster";
const REPORTS: &str = "trine.v2.Reports";
const DEVICES: &str = "trine.v2.Devices";
const DEVICE_ADMIN: &str = "trine.v2.DeviceAdmin";
const DIAGNOSTICS: &str = "trine.v2.Diagnostics";
const BACKUPS: &str = "trine.v2.Backups";
const POLICY: &str = "trine.v2.SitePolicy";
const CATALOG: &str = "trine.v2.Catalog";
const ACCOUNTS: &str = "trine.v2.Accounts";
const SITE: &str = "trine.v2.Site";
const SOURCES: &str = "trine.v2.Sources";
const FREEZE: &str = "trine.v2.Freeze";
const PRODUCT_FREEZE: &str = "trine.v2.ProductFreeze";
const CALLERS: &str = "trine.v2.Callers";
const JOINING: &str = "trine.v2.Joining";
const REFLECTION: &str = "grpc.reflection.v1.ServerReflection";
const REFLECTION_ALPHA: &str = "grpc.reflection.v1alpha.ServerReflection";
const HEALTH: &str = "grpc.health.v1.Health";
const REST: &str = "REST";

/// The roles of a call that needs no credential.
const PUBLIC: &[Role] = &[];
/// Any authenticated client. Operators may also take seats, to test a license by hand.
const ANYONE: &[Role] = &[Role::Application, Role::Operator];
const OPERATORS: &[Role] = &[Role::Operator];

const fn call(service: &'static str, name: &'static str, roles: &'static [Role]) -> Call {
    Call { service, name, roles }
}

/// Trine's gRPC calls. Nodes make none of them: the client listener refuses a node's certificate
/// before it consults this table.
pub const CALLS: &[Call] = &[
    call(LICENSING, "Clock", ANYONE),
    call(LICENSING, "Acquire", ANYONE),
    call(LICENSING, "Renew", ANYONE),
    call(LICENSING, "Release", ANYONE),
    call(LICENSING, "Cancel", ANYONE),
    call(LICENSING, "Session", ANYONE),
    call(LICENSING_V2, "Acquire", ANYONE),
    call(LICENSING_V2, "Renew", ANYONE),
    call(LICENSING_V2, "Release", ANYONE),
    call(LICENSING_V2, "Consume", ANYONE),
    call(LICENSING_V2, "ConsumeWithProof", ANYONE),
    call(LICENSING_V2, "Session", ANYONE),
    call(LICENSING_V2, "ContentKey", ANYONE),
    call(CATALOG, "Products", ANYONE),
    call(CATALOG, "Holders", ANYONE),
    call(SOURCES, "CheckAcquire", ANYONE),
    call(SOURCES, "ListServers", ANYONE),
    call(ENROLLMENT, "GetEnrollment", OPERATORS),
    call(ENROLLMENT, "InstallEnrollment", OPERATORS),
    call(CREDENTIALS, "GetRenewal", ANYONE),
    call(CREDENTIALS, "PublishRenewal", OPERATORS),
    call(CREDENTIALS, "ListExpiring", OPERATORS),
    call(CALLERS, "ListCallers", OPERATORS),
    call(CALLERS, "RevokeName", OPERATORS),
    call(CALLERS, "ListRevokedNames", OPERATORS),
    call(JOINING, "GetAuthorities", PUBLIC),
    call(JOINING, "Join", PUBLIC),
    call(JOINING, "AddJoinCode", OPERATORS),
    call(JOINING, "ListJoinCodes", OPERATORS),
    call(JOINING, "EndJoinCodes", OPERATORS),
    call(JOINING, "ListMachines", OPERATORS),
    call(JOINING, "RemoveMachines", OPERATORS),
    call(JOINING, "AllowMachines", OPERATORS),
    call(JOINING, "GetAdmission", OPERATORS),
    call(CLUSTER, "Init", OPERATORS),
    call(CLUSTER, "Status", OPERATORS),
    call(CLUSTER, "NodeStatus", OPERATORS),
    call(CLUSTER, "Upgrade", OPERATORS),
    call(CLUSTER, "Seats", OPERATORS),
    call(CLUSTER, "Revoke", OPERATORS),
    call(CLUSTER, "RequestLicense", OPERATORS),
    call(CLUSTER, "InstallLicense", OPERATORS),
    call(CLUSTER, "ListLicenses", OPERATORS),
    call(CLUSTER, "WithdrawShare", OPERATORS),
    call(CLUSTER, "TransferLeader", OPERATORS),
    call(CLUSTER, "ReplaceNode", OPERATORS),
    call(CLUSTER, "RepairLicense", OPERATORS),
    call(CLUSTER, "IssueToken", OPERATORS),
    call(CLUSTER, "RevokeToken", OPERATORS),
    call(CLUSTER, "ListTokens", OPERATORS),
    call(CLUSTER, "ResetClock", OPERATORS),
    call(CLUSTER, "RevokeCertificate", OPERATORS),
    call(CLUSTER, "ListRevoked", OPERATORS),
    call(CLUSTER, "UsagePages", OPERATORS),
    call(CLUSTER, "SetUsageRetention", OPERATORS),
    call(CLUSTER, "Backup", OPERATORS),
    call(CLUSTER, "BeginRestore", OPERATORS),
    call(CLUSTER, "RestorePart", OPERATORS),
    call(CLUSTER, "FinishRestore", OPERATORS),
    call(CLUSTER, "ListTrust", OPERATORS),
    call(CLUSTER, "AddTrust", OPERATORS),
    call(CLUSTER, "RemoveTrust", OPERATORS),
    call(ENTITLEMENTS, "ListHolders", OPERATORS),
    call(ENTITLEMENTS, "ListWaiters", OPERATORS),
    call(ENTITLEMENTS, "ListTerms", OPERATORS),
    call(ENTITLEMENTS, "StartEmergency", OPERATORS),
    call(ENTITLEMENTS, "ListNamedUsers", OPERATORS),
    call(ENTITLEMENTS, "AddNamedUser", OPERATORS),
    call(ENTITLEMENTS, "RemoveNamedUser", OPERATORS),
    call(CLUSTER_V2, "ListLicenseRoots", OPERATORS),
    call(CLUSTER_V2, "RemoveLicense", OPERATORS),
    call(CLUSTER_V2, "RotateRoot", OPERATORS),
    call(CLUSTER_V2, "ListValidity", OPERATORS),
    call(CLUSTER_V2, "Status", OPERATORS),
    call(SITE, "ListFirms", OPERATORS),
    call(SITE, "RecordPortal", OPERATORS),
    call(SITE, "SetMaintenance", OPERATORS),
    call(SITE, "GetMaintenance", OPERATORS),
    call(FREEZE, "EndFreeze", OPERATORS),
    call(PRODUCT_FREEZE, "NarrowFreeze", OPERATORS),
    call("trine.v2.Preview", "GetInstallable", OPERATORS),
    call(DIAGNOSTICS, "ListBalancers", OPERATORS),
    call(DIAGNOSTICS, "ListCrowdedAddresses", OPERATORS),
    call(DIAGNOSTICS, "GetLog", OPERATORS),
    call(BACKUPS, "GetRecovery", OPERATORS),
    call(BACKUPS, "RecordBackup", OPERATORS),
    call(BACKUPS, "GetLastBackup", OPERATORS),
    call(BACKUPS, "RestoreHistory", OPERATORS),
    call(REPORTS, "SignReport", OPERATORS),
    call(REPORTS, "ListChanges", OPERATORS),
    call(ACCOUNTS, "ListAccounts", OPERATORS),
    call(ACCOUNTS, "GetAccount", OPERATORS),
    call(ACCOUNTS, "ListAccountTokens", OPERATORS),
    call(ACCOUNTS, "SetAccountTokens", OPERATORS),
    call(ACCOUNTS, "CarryOverUse", OPERATORS),
    call(ACCOUNTS, "RemoveAccount", OPERATORS),
    call(POLICY, "GetPolicy", OPERATORS),
    call(POLICY, "ApplyPolicy", OPERATORS),
    call(POLICY, "ListReservations", OPERATORS),
    // The ledger refuses an application that `AllowLine` has not named.
    call(DEVICES, "IssueDevices", ANYONE),
    call(DEVICES, "CheckDevices", ANYONE),
    call(DEVICES, "ListDeviceQuotas", ANYONE),
    call(DEVICES, "ListDeniedDevices", ANYONE),
    call(DEVICES, "DrawDevices", ANYONE),
    call(DEVICES, "ReconcileDevices", ANYONE),
    call(DEVICE_ADMIN, "ListDevices", OPERATORS),
    call(DEVICE_ADMIN, "DenyDevices", OPERATORS),
    call(DEVICE_ADMIN, "AllowLine", OPERATORS),
    call(DEVICE_ADMIN, "SignDeviceReport", OPERATORS),
];

/// The standard gRPC services. `Check` reveals no more than the health listener does.
pub(super) const STANDARD_CALLS: &[Call] = &[
    call(HEALTH, "Check", PUBLIC),
    call(HEALTH, "Watch", ANYONE),
    call(REFLECTION, "ServerReflectionInfo", ANYONE),
    call(REFLECTION_ALPHA, "ServerReflectionInfo", ANYONE),
];

/// The REST routes. Metrics count each under the name of the equivalent gRPC call.
const ROUTES: &[(&str, Call)] = &[
    ("/v1/leases", call(REST, "Acquire", ANYONE)),
    ("/v1/leases/{id}/renew", call(REST, "Renew", ANYONE)),
    ("/v1/leases/{id}", call(REST, "Release", ANYONE)),
    ("/v1/products", call(REST, "Products", ANYONE)),
    ("/v1/products/{product}/holders", call(REST, "Holders", ANYONE)),
    ("/v1/products/{product}/consume", call(REST, "Consume", ANYONE)),
    ("/v1/reports/license-usage", call(REST, "LicenseUsage", OPERATORS)),
    ("/v1/reports/product-usage", call(REST, "ProductUsage", OPERATORS)),
    ("/v1/reports/seat-usage", call(REST, "SeatUsage", OPERATORS)),
    (rest::OPENAPI_PATH, call(REST, "OpenApi", PUBLIC)),
];

/// The calls that a viewer may make. None may change anything or return a secret. `Session` must
/// not be listed here or in `BACKUP_CALLS`, because calls within a session are not checked by role.
const VIEWER_CALLS: &[(&str, &[&str])] = &[
    (LICENSING, &["Clock"]),
    (CATALOG, &["Products", "Holders"]),
    (CREDENTIALS, &["GetRenewal", "ListExpiring"]),
    (CALLERS, &["ListRevokedNames"]),
    (JOINING, &["ListJoinCodes", "ListMachines", "GetAdmission"]),
    (CLUSTER, &["Status", "NodeStatus", "Seats", "ListLicenses", "UsagePages"]),
    (CLUSTER, &["ListTokens", "ListRevoked", "ListTrust"]),
    (CLUSTER_V2, &["Status", "ListValidity", "ListLicenseRoots"]),
    (ENTITLEMENTS, &["ListHolders", "ListWaiters", "ListTerms", "ListNamedUsers"]),
    (REPORTS, &["ListChanges"]),
    (ACCOUNTS, &["ListAccounts", "GetAccount"]),
    (BACKUPS, &["GetLastBackup"]),
    (DIAGNOSTICS, &["ListBalancers", "ListCrowdedAddresses"]),
    (POLICY, &["GetPolicy", "ListReservations"]),
    (DEVICES, &["ListDeviceQuotas"]),
    (REST, &["Products", "Holders", "LicenseUsage", "ProductUsage", "SeatUsage"]),
    (HEALTH, &["Watch"]),
];

/// The calls that a backup credential may make.
const BACKUP_CALLS: &[(&str, &[&str])] = &[
    (LICENSING, &["Clock"]),
    (CREDENTIALS, &["GetRenewal"]),
    (CLUSTER, &["Backup", "UsagePages", "Status", "NodeStatus"]),
    (CLUSTER_V2, &["Status"]),
    (BACKUPS, &["GetRecovery", "RecordBackup", "GetLastBackup"]),
];

/// The calls that an account's credential may make. Each must use only that account's data, as
/// `node/tests/e2e/test_accounts.py` checks.
const ACCOUNT_CALLS: &[(&str, &[&str])] = &[
    (LICENSING, &["Clock", "Acquire", "Renew", "Release", "Cancel", "Session"]),
    (
        LICENSING_V2,
        &["Acquire", "Renew", "Release", "Consume", "ConsumeWithProof", "Session", "ContentKey"],
    ),
    (CATALOG, &["Products", "Holders"]),
    (SOURCES, &["CheckAcquire", "ListServers"]),
    (REST, &["Acquire", "Renew", "Release", "Products", "Holders", "Consume"]),
    (HEALTH, &["Watch"]),
    (REFLECTION, &["ServerReflectionInfo"]),
    (REFLECTION_ALPHA, &["ServerReflectionInfo"]),
];

impl Call {
    /// Returns the call for a REST path, such as `/v1/leases`.
    pub(super) fn of_rest_path(path: &str) -> Option<&'static Self> {
        let matches = |route: &str| {
            let mut given = path.split('/');
            let fits = |wanted: &str| {
                given
                    .next()
                    .is_some_and(|it| it == wanted || wanted.starts_with('{') && !it.is_empty())
            };
            route.split('/').all(fits) && given.next().is_none()
        };
        ROUTES.iter().find_map(|(route, call)| matches(route).then_some(call))
    }

    pub(super) fn is_public(&self) -> bool {
        self.roles == PUBLIC
    }

    /// Returns whether the call stays open for its whole wait in the queue.
    pub(super) fn waits(&self) -> bool {
        (self.service, self.name) == (REST, "Acquire")
    }

    /// Returns the call for a gRPC path, such as `/trine.v1.Licensing/Acquire`.
    pub fn of_path(path: &str) -> Option<&'static Self> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        CALLS.iter().chain(STANDARD_CALLS).find(|call| call.service == service && call.name == name)
    }

    /// Returns the call's request size limit in bytes, which is at most `configured_max`.
    pub(crate) fn request_bytes(&self, configured_max: u32) -> u32 {
        if matches!(
            self.service,
            LICENSING | LICENSING_V2 | CATALOG | CREDENTIALS | CALLERS | JOINING | SOURCES
        ) || STANDARD_CALLS.contains(self)
        {
            configured_max.min(SEAT_REQUEST_BYTES)
        } else if self.service == DEVICES {
            configured_max.min(DEVICE_REQUEST_BYTES)
        } else {
            configured_max
        }
    }

    /// Returns the size limit of the call's protobuf message in bytes. Some services have a fixed
    /// limit, and [`Self::request_bytes`] applies only to their JSON bodies.
    pub(super) fn message_bytes(&self, configured_max: u32) -> usize {
        match self.service {
            ENROLLMENT => enroll::REQUEST_BYTES_MAX,
            BACKUPS => recovery::REQUEST_BYTES_MAX,
            DIAGNOSTICS => diagnostics::REQUEST_BYTES_MAX,
            POLICY => ledger::policy::ENCODED_BYTES_MAX,
            _ => self.request_bytes(configured_max) as usize,
        }
    }

    /// Returns whether the call is a stream that carries other calls.
    pub(crate) fn is_session(&self) -> bool {
        matches!((self.service, self.name), (LICENSING | LICENSING_V2, "Session"))
    }

    /// Returns whether a restricted role may make the call.
    pub(super) fn is_open_to(&self, role: pki::Role) -> bool {
        self.is_among(match role {
            pki::Role::Viewer => VIEWER_CALLS,
            pki::Role::Backup => BACKUP_CALLS,
            _ => &[],
        })
    }

    pub(super) fn is_open_to_accounts(&self) -> bool {
        self.is_among(ACCOUNT_CALLS)
    }

    pub(super) fn is_open_to_anonymous(&self) -> bool {
        matches!(
            (self.service, self.name),
            (LICENSING | LICENSING_V2 | SOURCES, _) | (CATALOG, "Products")
        )
    }

    fn is_among(&self, calls: &[(&str, &[&str])]) -> bool {
        calls.iter().any(|(service, names)| *service == self.service && names.contains(&self.name))
    }

    /// Returns whether `role` is among the call's roles. It is `false` for a public call.
    pub fn allows(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_a_fixed_size_limit_reports_that_limit() {
        let limit = |service| Call { service, name: "", roles: PUBLIC }.message_bytes(262_144);
        assert_eq!(
            [ENROLLMENT, BACKUPS, DIAGNOSTICS, POLICY, LICENSING, CLUSTER].map(limit),
            [32_768, 2 << 20, 1_024, 16 << 20, 32_768, 262_144]
        );
    }
}
